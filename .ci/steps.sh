# The steps of .ci/run. Each calls Make targets, and first prepares what they need.

# Preparations ---------------------------------------------------------------------------------------

build_environment() {
    # With the same Python, the ordinary user needs no second build.
    local python=()
    if [ "$(id -u)" -eq 0 ] && [ ! -e .venv ]; then python=(PYTHON="${PYTHON:-$(find_python)}"); fi
    stage make "${python[@]}" .venv/bootstrap.json
}

build_user() {
    [ "$(id -u)" -eq 0 ] || return 0
    environment
    copy_for_user
    stage as_user make PYTHON="$(find_python)" .venv/bootstrap.json
}

environment() { once build_environment; }

prepare_user() { once build_user; }

install_packages() {
    once client_packages
    once test_packages
}

system_packages() {
    install_packages
    once browser_packages
}

# Run a stage that needs .venv and the system's packages.
check() {
    environment
    install_packages
    stage "$@"
}

check_as_user() {
    prepare_user
    check as_user "$@"
}

try_engine() { start_engine || say "the stages that need containers will fail"; }

# The first call must not run beside another step, since only the main shell stops the engine.
engine() { once try_engine; }

check_in_containers() {
    engine
    check "$@"
}

# The first checks -----------------------------------------------------------------------------------

client_lints() {
    once client_packages
    stage make lint-clients
}

lints() {
    environment
    stage make --keep-going lint check-commits --assume-old=lint-workflows --assume-old=lint-secrets
}

# On a bare machine, these two linters compile for minutes. The other checks do not wait for them.
go_tool_lints() {
    once client_packages
    stage make --keep-going lint-workflows lint-secrets
}

types() {
    environment
    stage make types
}

docs_tests() {
    prepare_user
    stage as_user make test-docs JOBS=0
}

# The gate -------------------------------------------------------------------------------------------

quick_tests() { check_as_user make test JOBS=2 ARGS=--durations=10; }

short_tests() { check_as_user make test-slow JOBS=2 LENGTH=short ARGS='--ignore tests/docs --durations=25'; }

short_searches() { check_as_user make test-searches JOBS=0 ARGS=--durations=5; }

# These have no timeouts, so they can live on the CPU time that the slow tests leave.
untimed_gate() (
    $listing || renice -n 19 -p "$BASHPID" >/dev/null
    check make check-levels
    # Builds Toxiproxy and Porcupine for the smoke run.
    check make chaos-tools
)

short_version_tests() { check make compat LENGTH=short ARGS="--durations=10 -k 'not test_the_old_tests_pass'"; }

# Run the previous release's tests of the suites that an expression for `pytest -k` selects.
old_suites() {
    local which=changed
    if $full; then which=all; fi
    check make compat OLD_TESTS=$which ARGS="-k 'test_the_old_tests_pass and $1'"
}

# The other two suites need more packages, and run in django_tests and celery_tests.
old_tests() { old_suites 'not django and not celery'; }

client_tests() { check make test-clients; }

pure_tests() {
    if $full; then check_as_user make test-pure JOBS=0; else check_as_user make test-pure-codecs JOBS=0; fi
}

# The same schedule each time, so that only a change makes a difference; nightly runs draw new ones.
process_smoke() {
    check make chaos-smoke CLUSTER=process SEED=1
    check make chaos-second-opinion
}

# The suites that paths.sh selects -------------------------------------------------------------------

# The folders of each group of long tests. The group long_library has all other folders.
declare -A LONG_FOLDERS=(
    [long_store]='tests/bugs tests/models tests/scheduler tests/stateful tests/store tests/topology'
    [long_node]='tests/node'
    [long_harness]='tests/chaos tests/release'
)

long_tests() {
    local group folder chosen='' ignored=''
    for group in long_store long_node long_harness; do
        for folder in ${LONG_FOLDERS[$group]}; do
            if wants $group; then chosen+=" $folder"; else ignored+=" --ignore $folder"; fi
        done
    done
    if wants long_library; then chosen=$ignored; fi
    check_as_user make test-slow JOBS=2 LENGTH=long ARGS="--durations=25$chosen"
}

# A new rule of the checker can be wrong about one history in a hundred; the tests draw only 25.
random_histories() {
    local count=200
    if $full; then count=2000; fi
    check make random-histories SEED=7100 ARGS="--count $count --jobs 2"
}

# Only the tests of the Helm chart need Helm and the validator of Kubernetes, which compile for minutes.
chart_tests() { if wants chart; then echo CHART_TESTS=yes; else echo CHART_TESTS=no; fi; }

go_tools() { check make e2e-tools "$(chart_tests)"; }

untimed_suites() (
    $listing || renice -n 19 -p "$BASHPID" >/dev/null
    if wants random_histories; then random_histories; fi
    if wants end_to_end_tests; then go_tools; fi
)

conformance() {
    local language arguments=()
    for language in python go ts; do
        if wants "conformance_$language"; then arguments+=(--client "ddq-$language"); fi
    done
    if $full; then arguments=(--prefetch); fi
    check make conformance ARGS="${arguments[*]}"
}

# Plays new seeds each time. A failure prints the command that replays it.
simulation() { check make simulate; }

end_to_end_tests() {
    once browser_packages
    check make e2e "$(chart_tests)" ARGS=--durations=10
}

container_tests() {
    once browser_packages
    check_in_containers make test-docker "$(chart_tests)" ARGS=--durations=10
}

container_smoke() { check_in_containers make chaos-smoke CLUSTER=docker SEED=1; }

kubernetes_tests() { check_in_containers make test-kubernetes; }

storm() { check_in_containers make chaos SEED=1; }

failover_tests() { check make failover; }

root_tests() { check make test-root JOBS=0; }

# The tests that upgrade a running deployment from an older release.
UPGRADES='chaos_upgrade or data_nodes or format_upgrade or release_upgrade or mixed_guards or test_terms'

upgrade_tests() { check make compat LENGTH=long ARGS="--durations=10 -k '$UPGRADES'"; }

long_version_tests() { check make compat LENGTH=long ARGS="--durations=10 -k 'not ($UPGRADES)'"; }

django_tests() {
    check make test-django
    old_suites django
}

wagtail_tests() { check make test-wagtail; }

celery_tests() {
    local version
    for version in 5.5 5.6 5; do check make test-celery CELERY=$version JOBS=2; done
    old_suites celery
}

celery_apps_tests() { check make test-celery-apps; }

install_tests() { check make test-install; }

# Steps that no level uses ---------------------------------------------------------------------------

slow_tests() { check_as_user make test-slow JOBS=2 ARGS=--durations=25; }

version_tests() { check make compat ARGS="--durations=10 -k 'not test_the_old_tests_pass'"; }

chaos_smoke() {
    if has_engine; then
        container_smoke
        check make chaos-second-opinion
    else
        process_smoke
    fi
}

static_checks() { two_at_a_time client_lints lints types go_tool_lints; }

untimed_checks() {
    static_checks
    random_histories
    go_tools
}

images() { check_in_containers make image; }

builds() { if has_engine; then images; else environment; fi; }

first_tests() { quick_tests; }

install_what_is_missing() { system_packages; }
