# Prepares a bare Debian machine for .ci/run: packages, an ordinary user and a container engine.

as_root() {
    if [ "$(id -u)" -eq 0 ]; then "$@"; else sudo --non-interactive "$@"; fi
}

apt_install() {
    if [ ! -e "$scratch/packages_listed" ]; then
        as_root apt-get update -qq
        touch "$scratch/packages_listed"
    fi
    say "installing $*"
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install --yes -qq --no-install-recommends "$@" >/dev/null
}

# Install the packages of the programs that are missing. Each argument is PROGRAM or PROGRAM:PACKAGE.
need() {
    local each missing=()
    for each in "$@"; do
        PATH=$PATH:/usr/sbin command -v "${each%:*}" >/dev/null || missing+=("${each#*:}")
    done
    [ "${#missing[@]}" -eq 0 ] || apt_install "${missing[@]}"
}

go_is_new_enough() {
    # 1.21 is the first that fetches the toolchain a module asks for; tools/go/go.mod asks for more.
    local minor
    minor=$(go version 2>/dev/null | sed -n 's/^go version go1\.\([0-9]*\).*/\1/p')
    [ -n "$minor" ] && [ "$minor" -ge 21 ]
}

install_go() {
    local release
    release=$(. /etc/os-release && echo "${VERSION_CODENAME:-}")
    if [ "$release" = bookworm ]; then
        # Debian 12 itself has Go 1.19, its backports have one that is new enough. The same mirror
        # serves both.
        apt_install ca-certificates
        local mirror
        mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' "Codename: $release" | sed -n 1p)
        echo "deb $mirror $release-backports main" | as_root tee /etc/apt/sources.list.d/ddq-backports.list >/dev/null
        rm "$scratch/packages_listed"
        apt_install --target-release "$release-backports" golang-go
    else
        apt_install golang-go
    fi
}

# Debian's Python and Node are too old. Those from conda-forge are installed here.
NEWER=/opt/ddq-ci
PATH=$NEWER/bin:$PATH
USER_PATH=$NEWER/bin:/usr/local/bin:/usr/bin:/usr/sbin
WANTED_PYTHON=python$(<.python-version)

# Install a package from conda-forge, and put some of its programs on the PATH: SPEC PROGRAM...
conda_install() {
    local program folder=$NEWER/$1 installer=$scratch/installer
    apt_install python3-venv
    say "installing $1 from conda-forge"
    /usr/bin/python3 -m venv "$installer"
    "$installer/bin/pip" install --quiet py-rattler==0.30.2
    # Root's cache is closed to other users, and links into it would be too.
    as_root env RATTLER_CACHE_DIR="$NEWER/cache" "$installer/bin/python" tools/conda_install.py "$folder" "$1"
    as_root mkdir -p "$NEWER/bin"
    for program in "${@:2}"; do as_root ln --symbolic --force "$folder/bin/$program" "$NEWER/bin"; done
    hash -r
}

# Print the path of the wanted Python. Root's own may be in a home that the ordinary user cannot read.
find_python() (
    if [ "$(id -u)" -eq 0 ]; then PATH=$USER_PATH; fi
    "$WANTED_PYTHON" -c 'import ensurepip, venv' 2>/dev/null && command -v "$WANTED_PYTHON"
)

# The packages come in groups, so that a lint failure does not wait for a browser's installation.
python_packages() {
    need make git python3
    local missing=()
    [ -e /etc/ssl/certs/ca-certificates.crt ] || missing+=(ca-certificates)
    # The tests of power losses compile a library, and so does a dependency that has no wheel.
    command -v cc >/dev/null || missing+=(gcc libc6-dev)
    [ "${#missing[@]}" -eq 0 ] || apt_install "${missing[@]}"
    find_python >/dev/null || conda_install "python=$(<.python-version)" "$WANTED_PYTHON"
    [ "$(git rev-parse --is-shallow-repository)" = false ] || stage git fetch --quiet --unshallow
}

client_packages() {
    go_is_new_enough || install_go
    node -e 'process.exit(+(parseInt(process.versions.node) < 26))' 2>/dev/null || conda_install nodejs=26 node npm npx
}

test_packages() {
    # The outbox's database. Debian keeps the server's programs off the PATH.
    compgen -G '/usr/lib/postgresql/*/bin/pg_ctl' >/dev/null || apt_install postgresql
    # openssl makes the certificates of the deployments. The wheel's store has no TLS, so the tests of
    # TLS need redis-server. The runbooks on IPv6 need ip, and partitions of local processes iptables.
    need openssl redis-server ip:iproute2 iptables
}

# The alerts and the dashboard are checked by Prometheus itself; promtool is in the same package.
browser_packages() { need chromium chromedriver:chromium-driver promtool:prometheus; }

# Root runs the tests as nobody, in a copy of the checkout: they must pass without privileges.
copy_for_user() {
    git clone --quiet --no-hardlinks --no-checkout . "$scratch/ddq"
    git ls-files -z --cached --others --exclude-standard |
        tar --create --null --ignore-failed-read --files-from - | tar --extract --directory "$scratch/ddq"
    git -C "$scratch/ddq" reset --quiet
    copy_environment
    mkdir "$scratch/home"
    chown -R nobody: "$scratch/ddq" "$scratch/home"
}

# A second build would take as long as the first. tools/bootstrap.py still rebuilds the copy if it has
# another Python than the ordinary user.
copy_environment() {
    [ -e .venv/bootstrap.json ] || return 0
    cp --archive .venv/ "$scratch/ddq"
    # These files name the checkout.
    python3 - "$(pwd -P)" "$scratch/ddq" <<'END'
import sys
from pathlib import Path

for pattern, form in (("bin/*", "{}/.venv"), ("lib/*/*/*ddq.pth", "{}"), ("bootstrap.json", '"{}"')):
    old, new = (form.format(folder).encode() for folder in sys.argv[1:])
    for file in Path(sys.argv[2], ".venv").glob(pattern):
        if file.is_file() and not file.is_symlink() and old in (content := file.read_bytes()):
            file.write_bytes(content.replace(old, new))
END
}

as_user() {
    if [ "$(id -u)" -ne 0 ]; then
        "$@"
        return
    fi
    # The rest of the environment stays: it names certificates, proxies and package indexes.
    env --chdir "$scratch/ddq" -u TMPDIR -u PYTHON -u XDG_CACHE_HOME -u XDG_CONFIG_HOME -u XDG_RUNTIME_DIR \
        HOME="$scratch/home" USER=nobody LOGNAME=nobody PATH="$USER_PATH" \
        setpriv --reuid nobody --regid nogroup --clear-groups "$@"
}

# Start a container engine for the time of this script, unless one answers already. Fail if none can
# run here.
engine_pid=
start_engine() {
    ! docker version >/dev/null 2>&1 || return 0
    need dockerd:docker.io iptables mmdebstrap || return 1
    ! docker version >/dev/null 2>&1 || return 0
    mkdir -p artifacts
    say "starting dockerd"
    # With exec, so that the id is that of the daemon, or of the sudo that passes signals on to it.
    (if [ "$(id -u)" -eq 0 ]; then exec dockerd; else exec sudo --non-interactive dockerd; fi) \
        >artifacts/dockerd.log 2>&1 &
    engine_pid=$!
    local deadline=$((SECONDS + 60))
    until as_root docker version >/dev/null 2>&1; do
        if ! as_root kill -0 "$engine_pid" 2>/dev/null || [ "$SECONDS" -ge "$deadline" ]; then
            say "no container engine runs here: $(tail -n 1 artifacts/dockerd.log)"
            return 1
        fi
        sleep 0.5
    done
    # Reached as root where that is not who runs this; then there is none for the tests.
    docker version >/dev/null 2>&1
}
stop_engine() {
    if [ -n "$engine_pid" ]; then
        say "stopping dockerd"
        as_root kill "$engine_pid" 2>/dev/null || true
        wait "$engine_pid" 2>/dev/null || true
        engine_pid=
    fi
}
