# The suites of each level. A suite is a step of steps.sh, or one of these parts of a step: long_library,
# long_store, long_node, long_harness, conformance_LANGUAGE, conformance_prefetch and chart.

# `.ci/run full` must end within 80 minutes on two cores of 2 GHz.
FULL_SUITES='long_library long_store long_node random_histories conformance_python conformance_go conformance_ts
    simulation deployment_tests newest_celery_tests install_tests root_tests django_tests upgrade_tests browser_tests'
REST_SUITES='long_harness long_searches random_histories conformance_prefetch container_smoke storm failover_tests
    kubernetes_tests container_tests end_to_end_tests chart celery_tests celery_apps_tests wagtail_tests'

# Print the suites that `.ci/run since` adds for a path: `none` if it needs none, and nothing if no rule
# knows the path. Every rule that matches counts, and `*` also matches a slash.
suites_of() {
    local conformance='conformance_python conformance_go conformance_ts'
    local long='long_library long_store long_node long_harness long_searches'
    case $1 in
        # The package
        ddq/store/* | ddq/node/* | ddq/scheduler/*) echo simulation storm root_tests ;;&
        ddq/store/* | ddq/node/* | ddq/scheduler/* | ddq/server/* | ddq/cli/* | ddq/config.py | ddq/base/config_loader.py | \
            ddq/client/* | ddq/worker/* | ddq/v1/* | proto/*)
            echo upgrade_tests ;;&
        ddq/store/* | ddq/node/* | ddq/scheduler/* | ddq/server/* | ddq/access/* | ddq/v1/* | proto/* | \
            ddq/client/* | ddq/worker/* | ddq/cli/* | ddq/processes/* | ddq/telemetry/* | \
            ddq/ops/backup/* | ddq/ops/checks/* | ddq/ops/diagnosis/* | ddq/ops/tables.py)
            echo "$long" end_to_end_tests ;;&
        ddq/server/* | ddq/access/* | ddq/v1/* | proto/*) echo "$conformance" ;;&
        ddq/client/* | ddq/worker/*) echo conformance_python ;;&
        ddq/app/* | ddq/outbox/* | ddq/deferred/* | ddq/django_tasks/* | ddq/testing/*)
            echo long_library long_harness long_searches end_to_end_tests django_tests wagtail_tests ;;&
        ddq/client/* | ddq/worker/* | ddq/cli/* | ddq/processes/*) echo django_tests ;;&
        ddq/app/* | ddq/worker/* | ddq/processes/*) echo root_tests ;;&
        ddq/ops/console/* | ddq/ops/demo/*) echo long_library end_to_end_tests ;;&
        ddq/ops/backup/*) echo upgrade_tests ;;&
        ddq/celery/*) echo long_library celery_tests celery_apps_tests ;;&
        ddq/outbox/* | ddq/worker/integrations/lost_writes.py) echo install_tests ;;&

        # Other languages and examples
        clients/go/*) echo conformance_go end_to_end_tests ;;&
        clients/typescript/*) echo conformance_ts end_to_end_tests ;;&
        examples/*) echo end_to_end_tests ;;&

        # Deployments. The chaos clusters and the runbooks read their settings.
        deploy/* | Dockerfile | tools/*image.sh)
            echo "$long" container_tests container_smoke end_to_end_tests ;;&
        deploy/helm/* | deploy/compose/prepare.sh | tools/chart.py | tools/kubernetes/* | tools/go/helm/* | tools/go/k*)
            echo container_tests chart end_to_end_tests kubernetes_tests ;;&

        # The specification and the harness. Other tests use the checker and the clusters too.
        models/* | chaos/*) echo "$long" random_histories end_to_end_tests ;;&
        chaos/*) echo root_tests simulation storm ;;&
        chaos/clusters/* | chaos/eventually.py | chaos/log_notes.py | chaos/faults/* | chaos/systems/* | chaos/runner/*)
            echo upgrade_tests container_tests container_smoke ;;&
        chaos/application/* | chaos/clusters/* | chaos/eventually.py | chaos/history/* | chaos/systems/*)
            echo "$conformance" ;;&

        # Pages whose commands or data are tested outside the gate
        docs/RUNBOOKS.md | docs/DEPLOY.md) echo long_node root_tests ;;&
        docs/reference/settings.md) echo long_store long_node ;;&
        docs/comparison.json) echo long_harness ;;&
        docs/TUTORIAL.md) echo container_tests ;;&
        docs/CLIENTS.md | docs/PYTHON.md | docs/DJANGO.md) echo end_to_end_tests ;;&
        docs/CELERY.md) echo long_library ;;&
        docs/DJANGO.md) echo django_tests wagtail_tests ;;&

        # Tests. A module of tests/ or tools/ counts as changed if it imports a changed module of these.
        tests/access/* | tests/app/* | tests/cli/* | tests/client/* | tests/console/* | tests/outbox/* | \
            tests/service/* | tests/unit/* | tests/worker/* | tests/bench/* | tests/fuzz/*)
            echo long_library ;;&
        tests/bugs/* | tests/models/* | tests/scheduler/* | tests/stateful/* | tests/store/* | tests/topology/*)
            echo long_store ;;&
        tests/node/*) echo long_node root_tests ;;&
        tests/app/* | tests/node/* | tests/outbox/* | tests/stateful/*) echo long_searches ;;&
        tests/app/test_frozen_worker.py) echo root_tests ;;&
        tests/chaos/*) echo long_harness root_tests random_histories ;;&
        tests/release/*) echo long_harness ;;&
        tests/compat/*) echo upgrade_tests ;;&
        tests/celery_broker/* | tests/celery_ecosystem/*) echo long_library celery_tests ;;&
        tests/celery_apps/*) echo celery_apps_tests ;;&
        tests/conformance/*) echo "$conformance" ;;&
        tests/django_tasks/*) echo django_tests ;;&
        tests/docker/*) echo container_tests chart ;;&
        tests/e2e/*) echo end_to_end_tests ;;&
        tests/e2e/test_helm.py) echo chart ;;&
        tests/failover/*) echo failover_tests ;;&
        tests/install/*) echo install_tests ;;&
        tests/kubernetes/*) echo kubernetes_tests ;;&
        tests/wagtail/*) echo wagtail_tests ;;&
        tests/slow.txt | tests/long.txt) echo "$long" ;;&

        # The release tools
        .chglog/* | tools/changelog.py | tools/release_*.py) echo end_to_end_tests ;;&
        tools/alerts.py | tools/audit.py | tools/check_*.py | tools/dashboard.py | tools/doc*.py | tools/nightly*.py | \
            tools/report_failure.py | .github/* | .editorconfig | .gitleaks.toml | \
            docs/* | CHANGELOG.md | CONTRIBUTING.md | DEVELOPMENT_LOG.md | README.md | LICENSE | tests/docs/*)
            echo none ;;&
    esac
    # ddq/base and the modules at the top, such as the settings and the errors, serve all parts.
    if [[ $1 =~ ^ddq/(base/)?[^/]+\.pyi?$ ]]; then
        echo "$long" end_to_end_tests django_tests conformance_python
    fi
}

# Print the modules of tests/ and tools/ that have changed, or import a changed one, directly or not.
importers() {
    local found=$scratch/found count=0
    sed --null-data -n -E '\#^(tests|tools)/[[:alnum:]_/]+\.py$#p' "$scratch/changed" | tr '\0' '\n' |
        sort --unique >"$found"
    while [ "$(wc -l <"$found")" -gt "$count" ]; do
        count=$(wc -l <"$found")
        # The patterns for a/b.py find "a.b", and "from a import b" or the start of a longer list.
        sed -E 's#(.*)/(.*)\.py#\1.\2\\b\nfrom \1 import (.*\\b\2\\b|\\($)#; s#/#.#g' "$found" >"$scratch/patterns"
        grep -r -l -E --include='*.py' -f "$scratch/patterns" tests tools >>"$found" || [ $? -eq 1 ]
        sort --unique --output="$found" "$found"
    done
    tr '\n' '\0' <"$found"
}

# Select suites, and note the first reason for each: REASON SUITE...
add_suites() {
    local suite
    for suite in "${@:2}"; do selected[$suite]=${selected[$suite]:-$1}; done
}

# Select the suites of the files that differ from a commit, whether or not the change is committed.
select_suites() {
    local base=$1 path suites suite
    # Without renames, both the old and the new path of a moved file count.
    git diff --name-only --no-renames -z "$base" -- >"$scratch/changed"
    git ls-files --others --exclude-standard -z >>"$scratch/changed"
    importers >"$scratch/importers"
    while IFS= read -r -d '' path; do
        suites=$(suites_of "$path")
        if [ -z "$suites" ]; then
            say "no rule of .ci/paths.sh knows $path, so it selects the suites of a full run"
            suites=$FULL_SUITES
        fi
        add_suites "$path" $suites
    done < <(cat "$scratch/changed" "$scratch/importers")
    unset 'selected[none]'
    for suite in "${!selected[@]}"; do echo "ci: ${selected[$suite]} selects $suite"; done | sort >&2
    [ "${#selected[@]}" -gt 0 ] || say "the changes since $base select no suite"
}
