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

# The smoke run needs it. It compiles while the other checks wait for .venv.
toxiproxy() {
    once client_packages
    stage make chaos-tools
}

lints() {
    environment
    stage make --keep-going lint check-commits --assume-old=lint-workflows --assume-old=lint-secrets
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

# The gate has the slow tests of these folders, unless they are long.
CORE_FOLDERS='tests/models tests/scheduler tests/stateful tests/store tests/topology'

core_tests() { check_as_user make test-slow JOBS=2 LENGTH=short ARGS="--durations=10 $CORE_FOLDERS"; }

# The gate has only this one of the short searches.
MODEL=tests/stateful/test_queue.py

stateful_model() { check_as_user make test-searches JOBS=0 ARGS=$MODEL; }

stored_data_tests() { check make compat LENGTH=short ARGS=--durations=5; }

# These two play the same seeds each time, so that only a change makes a difference.
fixed_simulation() { check make simulate SEED=1 ARGS='--seeds 10'; }

process_smoke() { check make chaos-smoke CLUSTER=process SEED=1; }

# The common checks ----------------------------------------------------------------------------------

other_short_tests() {
    local folder ignored=''
    for folder in tests/docs $CORE_FOLDERS; do ignored+=" --ignore $folder"; done
    check_as_user make test-slow JOBS=2 LENGTH=short ARGS="--durations=25$ignored"
}

# Steps without timeouts can live on the CPU time that the tests beside them leave.
yield_processor() { $listing || renice -n 19 -p "$BASHPID" >/dev/null; }

# On a bare machine, the linters compile for minutes.
untimed_checks() (
    yield_processor
    check make check-levels
    check make --keep-going lint-clients lint-workflows lint-secrets
)

short_searches() { check_as_user make test-searches JOBS=0 ARGS="--durations=5 --ignore $MODEL"; }

client_tests() { check make test-clients; }

# Porcupine judges the smoke run.
second_opinion() { check make chaos-second-opinion; }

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
    check_as_user make test-slow JOBS=2 ARGS="-m 'long and not search and not root' --durations=25$chosen"
}

long_searches() { check_as_user make test-slow JOBS=2 ARGS='-m search --durations=5'; }

# A new rule of the checker can be wrong about one history in a hundred; the tests draw only 25.
random_histories() {
    local count=200
    if [ "$level" = rest ]; then count=2000; fi
    check make random-histories SEED=7100 ARGS="--count $count --jobs 2"
}

# Only the tests of the Helm chart need Helm and the validator of Kubernetes, which compile for minutes.
chart_tests() { if wants chart; then echo CHART_TESTS=yes; else echo CHART_TESTS=no; fi; }

go_tools() { check make e2e-tools "$(chart_tests)"; }

untimed_suites() (
    yield_processor
    if wants random_histories; then random_histories; fi
    if wants end_to_end_tests; then go_tools; fi
)

conformance() {
    local language arguments=()
    for language in python go ts; do
        if wants "conformance_$language"; then arguments+=(--client "ddq-$language"); fi
    done
    if wants conformance_prefetch; then arguments=(--prefetch); fi
    check make conformance ARGS="${arguments[*]}"
}

# Plays new seeds each time. A failure prints the command that replays it.
simulation() { check make simulate; }

end_to_end_tests() {
    once browser_packages
    check make e2e "$(chart_tests)" ARGS=--durations=10
}

browser_tests() {
    once browser_packages
    check make test-browser ARGS=--durations=5
}

deployment_tests() {
    once browser_packages
    check_in_containers make test-deployments ARGS=--durations=5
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

upgrade_tests() { check make compat LENGTH=long; }

django_tests() { check make test-django; }

wagtail_tests() { check make test-wagtail; }

newest_celery_tests() { check make test-celery JOBS=2; }

celery_tests() {
    local version
    for version in 5.5 5.6; do check make test-celery CELERY=$version JOBS=2; done
    newest_celery_tests
}

celery_apps_tests() { check make test-celery-apps; }

install_tests() { check make test-install; }
