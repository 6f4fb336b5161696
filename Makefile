# `make` alone lists the everyday targets. Every target first brings .venv up to date by itself; it
# needs the Python of .python-version with its venv module, or uv.

# The Python that .venv is made with. Another one: make PYTHON=/path/to/python3.12 test
WANTED_PYTHON := python$(strip $(shell cat .python-version))
PYTHON ?= $(shell $(WANTED_PYTHON) -V >/dev/null 2>&1 && echo $(WANTED_PYTHON) || echo python3)
# How many test processes run at once; each has a store of its own.
JOBS ?= auto
# Given to the program behind a target: make test ARGS='-k cancel -x'
ARGS ?=

VENV := .venv
BIN := $(VENV)/bin
READY := $(VENV)/bootstrap.json
SOURCES := ddq models chaos tools examples/tour
CONDA_INSTALL := $(BIN)/uv run --quiet --isolated --no-project --with py-rattler==0.30.2 python tools/conda_install.py

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
# Container images often set it. Each process that a test starts would then compile all it imports.
unexport PYTHONDONTWRITEBYTECODE

# What is released; asked for by the targets of a release.
BRANCH ?=
VERSION ?= $(notdir $(BRANCH))
TAG ?=
# Where the links of release notes point to; empty keeps them relative.
BASE_URL ?=
# Where the image of a release goes: REGISTRY/OWNER/NAME.
IMAGE ?=
# The folder of a chaos run.
RUN ?=
# What `make nightly` draws its examples from; the same number draws the same ones.
SEED ?= $(shell date +%s)

# `make help` lists these, and `make help-all` every other target that has a description.
EVERYDAY := run demo tour test fmt lint types gen simulate chaos clean

.PHONY: help
help:
	@for target in $(EVERYDAY); do \
		awk -F ':.*## ' -v name=$$target '$$1 == name && NF > 1 {printf "  make %-12s %s\n", $$1, $$2}' $(MAKEFILE_LIST); \
	done
	@printf '\n  make %-12s %s\n' help-all 'list the other targets: more tests, benchmarks, single checks, release steps'

.PHONY: help-all
help-all: help
	@printf '\nMore tests, benchmarks and tools:\n'
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / && !index(" $(EVERYDAY) ", " " $$1 " ") {printf "  make %-20s %s\n", $$1, $$2}' $(MAKEFILE_LIST)
	@printf '\nSingle checks and release steps:\n'
	@$(MAKE) --no-print-directory help-release

.PHONY: help-release
help-release: ## list only the single checks and release steps
	@awk -F ':.*#[+] ' '/^[a-z0-9-]+:.*#[+] / {printf "  make %-20s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

# Bootstrap looks at the content of its inputs, so a touched file costs a tenth of a second. When
# PYTHON is given it is asked every time, because that is an input which has no file; when it is not,
# the Python that .venv has is good enough, else a PYTHON that was given once would be undone.
ifeq ($(origin PYTHON),file)
KEEP_PYTHON := --keep-python
else
$(READY): always
endif
$(READY): pyproject.toml hatch_build.py requirements.lock tools/bootstrap.py $(wildcard ddq/__init__.py)
	@$(PYTHON) tools/bootstrap.py $(KEEP_PYTHON)

.PHONY: always
always:

.PHONY: run
run: $(READY) ## start a local server with an embedded store on 127.0.0.1:50051
	@$(BIN)/ddq dev

.PHONY: demo
demo: $(READY) ## show a short live demo of delays, retries, cancels and a killed worker
	@$(BIN)/ddq demo

.PHONY: tour
tour: $(READY) ## step through promotion, cancellation and a failover on the real code (seconds)
	@$(BIN)/python -m examples.tour.one_task
	@echo
	@$(BIN)/python -m examples.tour.one_failover
	@printf '\nThe comments in examples/tour/one_task.py and one_failover.py explain each line.\n'

.PHONY: test
test: $(READY) ## run the quick tests; ARGS='-k cancel' selects some
	@$(BIN)/python -m pytest -n $(JOBS) --dist worksteal -m 'not slow and not root' $(ARGS)

# LENGTH=short leaves out the tests that are marked `long`, and LENGTH=long runs only those.
LENGTH :=
MARKS_short := not long
MARKS_long := long
BY_LENGTH = $(or $(MARKS_$(LENGTH)),$(error LENGTH must be short or long, not '$(LENGTH)'))

.PHONY: test-slow
test-slow: $(READY) ## run the slow tests: own processes and clusters, long searches, the chaos harness
	@$(BIN)/python -m pytest -n $(JOBS) --dist worksteal -m 'slow and not root$(if $(LENGTH), and $(BY_LENGTH))' $(ARGS)

.PHONY: test-searches
test-searches: $(READY) #+ run the long Hypothesis searches with a tenth of their examples
	@HYPOTHESIS_PROFILE=short $(BIN)/python -m pytest -n $(JOBS) -m search $(ARGS)

.PHONY: test-docs
test-docs: $(READY) #+ check the links of the manual, and run its examples
	@$(BIN)/python -m pytest -n $(JOBS) tests/docs $(ARGS)

.PHONY: check-levels
check-levels: $(READY) #+ check that .ci/run full and .ci/run rest together run every test
	@$(BIN)/python -m tests.levels

# Only pytest runs under sudo, and writes no caches, so that the checkout stays its owner's.
SUDO = $(if $(filter 0,$(shell id -u)),,sudo)

.PHONY: test-root
test-root: $(READY) ## run the tests that need mounts, namespaces or packet filters (as root, or with sudo)
	@$(SUDO) $(BIN)/python -B -m pytest -n $(JOBS) -p no:cacheprovider -m root tests/chaos tests/node tests/app/test_frozen_worker.py $(ARGS)

.PHONY: test-clients
test-clients: $(NODE_READY) ## run the tests of the Go and TypeScript clients (needs Go and Node)
	@cd clients/go && go test -race ./...
	@cd clients/typescript && npm test --silent

.PHONY: test-install
test-install: $(READY) ## install ddq with its oldest and its newest dependencies and test both (needs the network)
	@$(BIN)/python -m pytest tests/install $(ARGS)

# These tests install other versions than the lock has, so each has its own environment.
DJANGO ?= 6.1
DJANGO_ENV := .tools/django
DJANGO_ADD := $(BIN)/uv pip install --quiet --python $(DJANGO_ENV)/bin/python
WAGTAIL_ENV := .tools/wagtail
WAGTAIL_ADD := $(BIN)/uv pip install --quiet --python $(WAGTAIL_ENV)/bin/python
$(DJANGO_ENV)/bin/python $(WAGTAIL_ENV)/bin/python: | $(READY)
	@$(BIN)/uv venv --quiet --clear --python $(BIN)/python $(@:/bin/python=)

.PHONY: django-packages
django-packages: $(READY) $(DJANGO_ENV)/bin/python
	@$(DJANGO_ADD) --constraints requirements.lock -r pyproject.toml pytest pytest-asyncio pytest-timeout
	@$(DJANGO_ADD) 'django==$(DJANGO).*' django-maintenance-tasks==0.2.1 django-tasks==0.12.0 'psycopg[binary,pool]'

.PHONY: test-django
test-django: django-packages ## test the backend for django.tasks; DJANGO=6.0 selects a version (needs the network)
	@PYTHONPATH="$(CURDIR)" $(DJANGO_ENV)/bin/python -m pytest --confcutdir tests/django_tasks tests/django_tasks $(ARGS)

# These packages go into folders that come before .venv, so that they can replace the locked Celery.
CELERY ?= 5
CELERY_ADD := $(BIN)/uv pip install --quiet --python $(BIN)/python --target
CELERY_PROGRAMS := $(CURDIR)/.tools/celery-programs

# uWSGI needs libpython, which conda-forge's Python 3.15 lacks. So uWSGI has its own Python.
# Its build holds the path of that library, so a cached build would fail in another checkout.
UWSGI_ENV := $(CURDIR)/.tools/uwsgi
.tools/uwsgi/bin/python: | $(READY)
	@$(CONDA_INSTALL) "$(UWSGI_ENV)" python=3.14 libpython=3.14

.PHONY: celery-packages
celery-packages: $(READY) .tools/uwsgi/bin/python
	@$(BIN)/uv pip install --quiet --python "$(UWSGI_ENV)/bin/python" -r requirements.lock
	@$(BIN)/uv pip install --quiet --python "$(UWSGI_ENV)/bin/python" --no-cache uwsgi
	@echo "$(CURDIR)" > "$$("$(UWSGI_ENV)/bin/python" -c 'import site; print(site.getsitepackages()[0])')/ddq.pth"
	@$(CELERY_ADD) "$(CELERY_PROGRAMS)" --constraints requirements.lock gevent eventlet gunicorn flower
	@printf '#!/bin/sh\nexec "%s/bin/uwsgi" "$$@" --virtualenv "%s"\n' "$(UWSGI_ENV)" "$(UWSGI_ENV)" \
		| install /dev/stdin "$(CELERY_PROGRAMS)/bin/uwsgi"

.PHONY: test-celery
test-celery: celery-packages #+ test Celery's transport, also with gevent, web servers and Flower; CELERY=5.5 selects a version (needs the network)
	@$(CELERY_ADD) .tools/celery-$(CELERY) --upgrade 'celery==$(CELERY).*'
	@PATH="$(CELERY_PROGRAMS)/bin:$$PATH" PYTHONPATH="$(CURDIR)/.tools/celery-$(CELERY):$(CELERY_PROGRAMS)" \
		$(BIN)/python -m pytest -n $(JOBS) tests/celery_broker tests/celery_ecosystem $(ARGS)

.PHONY: test-celery-differential
test-celery-differential: celery-packages #+ compare Celery's losses on Redis and on ddq under new random faults; SEED= and POOL= repeat a run (needs the network)
	@DIFFERENTIAL_SEED="$(SEED)" DIFFERENTIAL_POOL="$(POOL)" PYTHONPATH="$(CELERY_PROGRAMS)" \
		$(BIN)/python -m pytest -n $(JOBS) tests/celery_ecosystem/test_differential.py $(ARGS)

.PHONY: test-celery-apps
test-celery-apps: $(READY) #+ run Weblate, pretalx and Indico on Celery's transport (needs PostgreSQL and the network)
	@$(BIN)/python -m pytest tests/celery_apps $(ARGS)

.PHONY: test-celery-upstream
test-celery-upstream: $(READY) #+ compare Celery's own integration tests on Redis and on ddq (needs the network)
	@$(BIN)/python -m tests.celery_ecosystem.upstream $(ARGS)

.PHONY: test-wagtail
test-wagtail: $(READY) $(WAGTAIL_ENV)/bin/python ## run Wagtail with the first setting of docs/DJANGO.md (needs the network)
	@$(WAGTAIL_ADD) --constraints requirements.lock -r pyproject.toml pytest pytest-asyncio pytest-timeout
	@$(WAGTAIL_ADD) 'django==$(DJANGO).*' wagtail==8.1.1 modelsearch==1.3.2 django-tasks==0.12.0
	@PYTHONPATH="$(CURDIR)" $(WAGTAIL_ENV)/bin/python -m pytest --confcutdir tests/wagtail tests/wagtail $(ARGS)

.PHONY: compat
compat: $(READY) ## test recorded data, the public API and the upgrade from the last release (needs the git history)
	@$(BIN)/python -m pytest tests/compat $(if $(LENGTH),-m '$(BY_LENGTH)') $(ARGS)

# Another server than the wheel's, for make test-store.
SERVER ?=

.PHONY: test-store
test-store: $(READY) ## run the store tests and a short chaos run against SERVER=/path/to/redis-server
	@[ -x "$(SERVER)" ] || { echo "give SERVER=/path/to/valkey-server or redis-server" >&2; exit 2; }
	@$(SERVER) --version
	@STORE_SERVER=$(SERVER) $(BIN)/python -m pytest -n $(JOBS) tests/store tests/topology tests/node/terms/test_commands.py $(ARGS)
	@STORE_SERVER=$(SERVER) $(CHAOS) smoke --cluster process

.PHONY: nightly
nightly: $(READY) ## run the property tests with many more random examples; SEED= repeats a run
	@mkdir -p artifacts
	@echo "seed: $(SEED)" | tee artifacts/nightly.log
	@HYPOTHESIS_PROFILE=nightly FIRST_SEED=$(SEED) $(BIN)/python -m pytest -n $(JOBS) --timeout 3600 \
		--hypothesis-profile=nightly --hypothesis-seed=$(SEED) $(ARGS) 2>&1 | tee -a artifacts/nightly.log

MINUTES ?= 60
# The fraction of MINUTES to use. The nightly workflow takes it from the repository variable of this name.
NIGHTLY_SCALE ?= 1
# AS_ROOT=1 runs the jobs under sudo. Without root, the job `compare` leaves out the partition.
NIGHTLY_SUDO = $(and $(AS_ROOT),$(SUDO),$(SUDO) --preserve-env env "PATH=$$PATH")

.PHONY: nightly-jobs
nightly-jobs: $(READY) ## run the nightly CI jobs within MINUTES=60; ARGS='chaos tests' selects jobs
	@$(NIGHTLY_SUDO) $(BIN)/python -m tools.nightly --minutes $(MINUTES) --scale $(NIGHTLY_SCALE) --seed $(SEED) \
		$(if $(CLUSTER),--cluster $(CLUSTER)) $(ARGS)

# What only a few targets need is not in the lock, and installed when they are called.
ADD := $(BIN)/uv pip install --quiet --python $(BIN)/python

# CHART_TESTS=no leaves out the tests of the Helm chart, whose tools take minutes to compile.
CHART_TESTS ?= yes
CHART_TOOLS = $(if $(filter no,$(CHART_TESTS)),,helm kubernetes)

# Built before and not inside a test, whose time is limited.
.PHONY: e2e-tools
e2e-tools:
	@for tool in git-chglog grpcurl server linearizability $(CHART_TOOLS); do tools/gotool.sh $$tool >/dev/null; done

.PHONY: e2e
e2e: $(READY) e2e-tools ## run the end-to-end tests, which need Go, Node, PostgreSQL, Prometheus and Chromium with its driver
	@$(BIN)/python -c 'import kubernetes_validate' 2>/dev/null || $(ADD) 'kubernetes-validate>=1.37'
	@$(BIN)/python -m pytest tests/e2e $(if $(CHART_TOOLS),,--ignore tests/e2e/test_helm.py) $(ARGS)

.PHONY: test-browser
test-browser: $(READY) #+ run only the console's main tests of make e2e (needs Chromium with its driver)
	@$(BIN)/python -m pytest tests/e2e/test_console.py $(ARGS)

.PHONY: conformance
conformance: $(READY) ## check the Python, Go and TypeScript clients, or DRIVER='command', under faults
	@$(BIN)/python -m tests.conformance $(if $(DRIVER),--client "$$DRIVER") $(ARGS)

.PHONY: image
image: ## build the container images ddq:local and ddq-chaos:local (needs Docker)
	@tools/image.sh

.PHONY: sbom
sbom: $(READY) #+ write the bill of materials of the image ddq:local to artifacts/image.cdx.json (needs Docker)
	@tools/sbom.sh

.PHONY: image-publish
image-publish: $(READY) #+ build and push the image IMAGE:VERSION (for the release workflow only)
	@tools/publish_image.sh "$(IMAGE)" "$(VERSION)"

# From conda-forge, for a Docker without the plugin. Debian 12 has only Compose 1.
COMPOSE := .tools/compose/bin/docker-compose
$(COMPOSE): | $(READY)
	@$(CONDA_INSTALL) .tools/compose 'docker-compose=5.5'
	@$@ version

.PHONY: compose
compose: $(READY)
	@docker compose version >/dev/null 2>&1 || $(MAKE) --no-print-directory --silent $(COMPOSE)

.PHONY: test-deployments
test-deployments: $(READY) compose #+ test only one Compose deployment of each topology (needs Docker)
	@tools/image.sh ddq=ddq:local
	@$(BIN)/python -m pytest tests/docker/test_compose.py $(ARGS)

.PHONY: test-docker
test-docker: $(READY) image compose ## test the cluster and the deployments in containers (needs Docker)
	@$(if $(CHART_TOOLS),tools/gotool.sh helm >/dev/null)
	@$(BIN)/python -m pytest tests/docker $(if $(CHART_TOOLS),,--ignore tests/docker/test_chart.py) $(ARGS)

.PHONY: test-kubernetes
test-kubernetes: $(READY) ## test the Helm chart under faults in a temporary cluster (needs Docker, and Go or root)
	@tools/image.sh ddq=ddq:local
	@$(BIN)/python -m tests.docker.last_release
	@IMAGES='ddq:local ddq:last-release' tools/kubernetes/with_cluster.sh $(BIN)/python -m pytest tests/kubernetes $(ARGS)

.PHONY: bugs
bugs: $(READY) ## insert each known bug into the code and check that a test catches it (minutes)
	@$(BIN)/python -m tests.bugs $(ARGS)

.PHONY: counterexamples
counterexamples: $(READY) #+ print the shortest simulated runs that break a guarantee without the replication barrier
	@$(BIN)/python -m tests.stateful.counterexamples $(ARGS)

.PHONY: terms-model
terms-model: $(READY) #+ search an untimed model of terms for a lost write; ARGS=--help lists the options
	@$(BIN)/python -m models.terms $(ARGS)

.PHONY: branches
branches: $(READY) #+ list the code branches that the stateful tests never reach, with the reason for each
	@$(BIN)/python -m tests.stateful.branches $(ARGS)

.PHONY: random-histories
random-histories: $(READY) #+ test the chaos checker on random correct and faulty histories; SEED= repeats a run
	@$(BIN)/python -m tests.chaos.random_histories --seed $(SEED) $(ARGS)

.PHONY: fuzz
fuzz: $(READY) ## send a million malformed requests to a local server (20 minutes; ARGS='--requests 50000')
	@$(BIN)/python -m tests.fuzz $(ARGS)

.PHONY: fuzz-decoders
fuzz-decoders: $(READY) ## fuzz the decoders of untrusted bytes with atheris (ARGS='-runs=2000000')
	@$(BIN)/python -c 'import atheris' 2>/dev/null || $(BIN)/python -m pip install --quiet 'atheris>=3'
	@$(BIN)/python -m tests.fuzz.guided $(ARGS)

.PHONY: bench
bench: $(READY) ## benchmark ddq and other queues, three runs each (an hour; ARGS=--list shows the workloads)
	@$(BIN)/python -m tests.bench $(ARGS)

.PHONY: bench-quick
bench-quick: $(READY) ## run a short benchmark of ddq and a few other queues (under three minutes)
	@$(BIN)/python -m tests.bench --quick $(ARGS)

.PHONY: bench-alone
bench-alone: $(READY) ## benchmark only ddq: Go client, shards, durability, rates, overload, pending tasks
	@$(BIN)/python -m tests.bench --alone --out artifacts/bench-alone $(ARGS)

.PHONY: bench-overload
bench-overload: $(READY) ## measure a server under two minutes of single calls at three times its sustainable rate
	@$(BIN)/python -m tests.bench --alone --systems ddq --workloads overload-3-unary \
		--overload-s 120 --repetitions 1 --out artifacts/bench-overload $(ARGS)

.PHONY: profile
profile: $(READY) ## write flame graphs of a server, a client and a worker under load (needs py-spy)
	@$(BIN)/python -m tests.bench.profile $(ARGS)

.PHONY: bench-lateness
bench-lateness: $(READY) ## measure how long after their due time tasks are delivered
	@$(BIN)/python -m tests.bench.lateness $(ARGS)

.PHONY: bench-idle
bench-idle: $(READY) ## measure the resource use of a nearly idle scheduler
	@$(BIN)/python -m tests.bench.idle $(ARGS)

.PHONY: bench-scripts
bench-scripts: $(READY) ## measure the store's CPU time per task for each Lua script
	@$(BIN)/python -m tests.bench.scripts $(ARGS)

.PHONY: bench-migration
bench-migration: $(READY) ## measure how long the migration of a shard from format 1 takes
	@$(BIN)/python -m tests.bench.migration $(ARGS)

.PHONY: bench-liveness
bench-liveness: $(READY) ## measure delivery lateness while other work loads the queue
	@$(BIN)/python -m tests.bench.liveness $(ARGS)

.PHONY: bench-host-loss
bench-host-loss: $(READY) ## measure how soon quorum writes resume after the master's host is lost, 20 times (5 minutes)
	@$(BIN)/python -m tests.bench.host_loss --seed $(SEED) $(ARGS)

# What is left empty is chosen by the program; it says what it chose.
SCENARIO ?=
DURATION ?=
RATE ?=
DURABILITY ?=
FSYNC ?=
CLUSTER ?=
RUN ?=
# SEED has a default of its own, for `make nightly`: here only one that was given counts.
CHAOS_SEED = $(if $(filter command environment,$(firstword $(origin SEED))),$(SEED))
CHAOS = $(BIN)/python -m chaos
CHAOS_FLAGS = $(if $(CHAOS_SEED),--seed $(CHAOS_SEED)) $(if $(RATE),--rate $(RATE)) \
	$(if $(CLUSTER),--cluster $(CLUSTER)) $(if $(DURABILITY),--durability $(DURABILITY)) \
	$(if $(FSYNC),--fsync) $(ARGS)

# Containers run what is built in, so it is built first: always the code of this folder. Without
# CLUSTER the program takes containers where an engine answers, and says what is missing where not.
# Local processes need Toxiproxy, which Go builds; without it the program names the faults that it lacks.
# Nothing is built that this machine cannot use, so that the program says so within seconds.
REACHES_CONTAINERS := $(BIN)/python -m chaos.clusters.docker
.PHONY: chaos-image
chaos-image: $(READY)
ifeq ($(CLUSTER),docker)
	@! $(REACHES_CONTAINERS) || tools/image.sh chaos=ddq-chaos:local
else ifeq ($(CLUSTER),)
	@! $(REACHES_CONTAINERS) || tools/image.sh --if-engine chaos=ddq-chaos:local || true
endif
ifneq ($(CLUSTER),docker)
	@[ "$$(uname)" != Linux ] || ! command -v go >/dev/null || tools/gotool.sh server >/dev/null || true
endif

.PHONY: chaos-tools
chaos-tools:
	@tools/gotool.sh server >/dev/null

.PHONY: simulate
simulate: $(READY) ## run the whole system under faults in virtual time (a minute; SEED= replays one run)
	@$(CHAOS) simulate $(if $(CHAOS_SEED),--seed $(CHAOS_SEED)) \
		$(if $(DURABILITY),--durability $(DURABILITY)) $(ARGS)

# The rule for chaos-% would build an image, and pass CLUSTER.
chaos-simulate: simulate ;

.PHONY: chaos
chaos: $(READY) chaos-image ## inject faults into a test cluster and check the guarantees (6 minutes; SCENARIO= runs one)
	@$(CHAOS) $(if $(SCENARIO),run $(SCENARIO) $(if $(DURATION),--duration $(DURATION)),short) \
		$(CHAOS_FLAGS)

# The other commands of the harness by their names: make chaos-smoke, chaos-rolling, chaos-upgrade …
.PHONY: chaos-help
chaos-help: $(READY) ## list the other chaos commands; run one as make chaos-COMMAND, such as chaos-full or chaos-upgrade
	@$(CHAOS) --help

# These need neither an image nor a cluster.
.PHONY: chaos-check chaos-bench chaos-drills chaos-second-opinion
chaos-check: $(READY)
	@$(CHAOS) check $(RUN) $(ARGS)

chaos-bench: $(READY)
	@$(CHAOS) bench $(ARGS)

chaos-drills: $(READY)
	@$(CHAOS) drills $(ARGS)

chaos-second-opinion: $(READY)
	@$(CHAOS) second-opinion $(RUN) $(ARGS)

.PHONY: chaos-compare
chaos-compare: $(READY) ## run ddq, asynq, BullMQ, Celery and Docket through the same failovers; SYSTEM= selects one
	@$(CHAOS) compare $(if $(SYSTEM),--system "$$SYSTEM") $(if $(CHAOS_SEED),--seed $(CHAOS_SEED)) \
		$(if $(RATE),--rate $(RATE)) $(ARGS)

# Every command takes SEED and CLUSTER. A saved run has its own seed, and a matrix draws nothing.
CHAOS_UNSEEDED := replay shrink matrix durability-matrix
$(CHAOS_UNSEEDED:%=chaos-%): CHAOS_SEED =
CHAOS_COMMAND = $(CHAOS) $* $(RUN) $(if $(SCENARIO),$(if $(filter run,$*),,--scenario) $(SCENARIO)) \
	$(CHAOS_FLAGS)

# These always use local processes, and need neither an image nor Toxiproxy.
CHAOS_LOCAL := outbox rolling upgrade migrate latency failures durability-matrix
$(CHAOS_LOCAL:%=chaos-%): chaos-%: $(READY)
	@$(CHAOS_COMMAND)

# Local processes too, with Toxiproxy.
.PHONY: chaos-coverage
chaos-coverage: $(READY) ## list the functions and Lua scripts that the runs of make chaos-full never execute
	@tools/gotool.sh server >/dev/null || true
	@$(CHAOS) coverage $(if $(SCENARIO),--scenario $(SCENARIO)) $(CHAOS_FLAGS)

chaos-%: $(READY) chaos-image
	@$(CHAOS_COMMAND)

.PHONY: failover
failover: $(READY) ## test failovers of the store, servers and schedulers under traffic (minutes)
	@$(BIN)/python -m pytest tests/failover $(ARGS)

.PHONY: durability-matrix
durability-matrix: $(READY) ## measure the writes lost at each durability level under each fault (hours; resumable)
	@$(CHAOS) durability-matrix $(ARGS)

.PHONY: fmt
fmt: $(READY) ## format the code and sort its imports
	@$(BIN)/ruff check --quiet --select I --fix .
	@$(BIN)/ruff format .

.PHONY: lint
lint: lint-python lint-proto lint-workflows lint-documents lint-secrets ## check formatting, style, protos, workflows, docs and secrets; changes no file

.PHONY: lint-python
lint-python: $(READY) #+ check Python formatting, style and import layers
	@$(BIN)/ruff format --check --quiet .
	@$(BIN)/ruff check --quiet .
	@$(BIN)/lint-imports --no-logo >.import-linter.log || { cat .import-linter.log; exit 1; }
	@rm -f .import-linter.log

.PHONY: lint-proto
lint-proto: $(READY) #+ lint the protos, and check that the generated code is current and the API stays compatible
	@$(BIN)/buf lint proto
	@$(BIN)/python -m tools.gen --check
	@$(BIN)/python -m tools.proto_breaking

.PHONY: lint-clients
lint-clients: $(NODE_READY) #+ run gofmt, go vet, tsc --strict and Biome on the clients (needs Go and Node)
	@"$$(cd clients/go && go env GOROOT)/bin/gofmt" -l clients/go examples/go chaos/systems/drivers \
		| awk '{print $$0 " is not formatted; run: gofmt -w " $$0} END {exit NR > 0}'
	@cd clients/go && go vet ./...
	@cd examples/go && go vet ./...
	@cd clients/typescript && npm run --silent lint

.PHONY: lint-workflows
lint-workflows: #+ check .github/workflows (needs Go)
	@tool=$$(tools/gotool.sh actionlint); "$$tool"

.PHONY: lint-documents
lint-documents: $(READY) #+ check the ADRs, their index and links, and that the generated pages are current
	@$(BIN)/python -m tools.release_readiness --documents
	@$(BIN)/python -m tools.docs --check

.PHONY: lint-secrets
lint-secrets: #+ look for passwords, tokens and keys in the files of the project (needs Go)
	@tool=$$(tools/gotool.sh gitleaks); "$$tool" dir . --no-banner --redact --verbose --log-level warn

.PHONY: lint-secrets-history
lint-secrets-history: #+ look for passwords, tokens and keys in every commit (needs Go)
	@tool=$$(tools/gotool.sh gitleaks); "$$tool" git . --no-banner --redact --verbose --log-level warn

.PHONY: audit
audit: $(READY) ## check the locked packages for known vulnerabilities (needs the network)
	@$(BIN)/python -m tools.audit

.PHONY: types
types: $(READY) ## check the types of the source (mypy --strict)
	@$(BIN)/mypy $(SOURCES)

.PHONY: gen
gen: $(READY) ## regenerate the protobuf code, the reference pages and the snapshot of the API
	@$(BIN)/python -m tools.gen
	@$(BIN)/python -m tools.docs
	@$(BIN)/python -m tests.compat.public_api

.PHONY: lock
lock: $(READY) #+ resolve the dependencies and write requirements.lock
	@$(BIN)/python -m tools.lock

.PHONY: wheel
wheel: $(READY) #+ build the wheels and the sdist into dist/, then install and test the wheel
	@$(BIN)/python -m tools.check_wheel

.PHONY: changelog
changelog: $(READY) #+ write VERSION's section of CHANGELOG.md from the commits (needs Go)
	@$(BIN)/python -m tools.changelog "$(VERSION)" $(ARGS)

.PHONY: changelog-check
changelog-check: $(READY) #+ check that CHANGELOG.md is what `make changelog` writes (needs Go)
	@$(BIN)/python -m tools.changelog "$(VERSION)" --check

.PHONY: changelog-preview
changelog-preview: $(READY) #+ write VERSION's changelog section to artifacts/ instead of CHANGELOG.md (needs Go)
	@mkdir -p artifacts
	@$(BIN)/python -m tools.changelog "$(VERSION)" --preview | tee artifacts/changelog-preview.md

.PHONY: release-readiness
release-readiness: $(READY) #+ check that a release branch is ready, such as BRANCH=release/v1.2.0
	@$(BIN)/python -m tools.release_readiness --branch "$(BRANCH)"

.PHONY: release-notes
release-notes: $(READY) #+ print the release notes of VERSION, with its ADRs
	@$(BIN)/python -m tools.release_notes "$(VERSION)" --base-url "$(BASE_URL)"

.PHONY: release-notes-file
release-notes-file: $(READY)
	@mkdir -p artifacts
	@$(BIN)/python -m tools.release_notes "$(VERSION)" --base-url "$(BASE_URL)" \
		>artifacts/release-notes.md

.PHONY: check-commits
check-commits: $(READY) #+ check that the commits since the last release are Conventional Commits
	@$(BIN)/python -m tools.check_commits $(ARGS)

.PHONY: check-pr-body
check-pr-body: $(READY) #+ check that the pull request description on stdin names an existing ADR
	@$(BIN)/python -m tools.check_pr_body

.PHONY: check-tag
check-tag: $(READY) #+ check that the Git tag TAG may be published as a release
	@$(BIN)/python -m tools.check_tag "$(TAG)"

.PHONY: publish
publish: $(READY) #+ upload dist/ to the package index (for the release workflow only)
	@$(BIN)/uv publish --trusted-publishing always dist/*

.PHONY: clean
clean: ## remove .venv, build output, caches and artifacts/
	@rm -rf $(VENV) .venv.lock .tools build dist artifacts .pytest_cache .mypy_cache .ruff_cache .import_linter_cache
	@rm -rf clients/typescript/{node_modules,dist,build}
	@find . -name __pycache__ -type d -prune -not -path './.git/*' -exec rm -rf {} +
