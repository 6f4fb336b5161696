# Definitions that the scripts in this folder share.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
version=1.34
programs=$root/.tools/kubernetes-$version

say() { echo "kubernetes: $*" >&2; }
fail() { say "$@" && exit 1; }

# conda_install NAME SPEC...: install packages of conda-forge into $programs/NAME, unless they are there.
conda_install() {
    local folder=$programs/$1
    shift
    [ "$(cat "$folder/specs" 2>/dev/null)" != "$*" ] || return 0
    say "installing $* from conda-forge"
    "$root/.venv/bin/uv" run --quiet --isolated --no-project --with py-rattler==0.30.2 \
        python "$root/tools/conda_install.py" "$folder" "$@"
    echo "$*" >"$folder/specs"
}
