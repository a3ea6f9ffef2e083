# `make demo` and `make test` work on a fresh machine: they install what they need.
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
READY := $(VENV)/.ready
NATIVE := bkctl/native/_loops.abi3.so # absent if there is no compiler
NATIVE_SOURCES := $(wildcard bkctl/native/*.[ch]) bkctl/native/__init__.py hatch_build.py
INSTALL := tools/install-python.sh
# A lock file is complete. Without --no-deps, pip would resolve extras to newer versions and then reject them.
LOCKED := --no-deps --require-hashes -r
SANITIZED := build/sanitizers/_loops.abi3.so

WORKERS ?= 4 # twice the cores, because tests spend half of their time waiting for disks and processes
INTEROP_WORKERS ?= 2 # fewer, because each one runs several JVMs
PYTEST := $(BIN)/python -m pytest -q --dist loadgroup --no-loadscope-reorder -n
CORE := tests/unit/formats tests/unit/wire tests/unit/quorum tests/golden
REST := $(CORE:%=--deselect=%)
unexport PYTHONDONTWRITEBYTECODE # so that modules are compiled once, not in every worker and subprocess
unexport OXIA # so that only the targets that pass it on start a real Oxia

.PHONY: demo test test-long test-selection test-all core iproute2 native tmux shells kerberos man completions settings chromium validators interop interop-table upstream-tests pulsar sim sim-operator sim-disks sim-mutants torture faults-page changes-page measure-storage bench bench-table bench-curves check lint setup zookeeper lock docs docs-lock clean
.PHONY: help test-changed coverage coverage-missing sim-all
.DELETE_ON_ERROR:

demo: $(READY) ## start three local bookies, write a ledger, kill a bookie, then recover, re-replicate and verify
	$(BIN)/bkctl demo

help: ## list the targets and their variables
	@awk -F ':.* ## ' '/^[a-z][a-z0-9-]*:.* ## / { target = $$1; sub(/.* ## /, ""); printf "%-17s %s\n", target, $$0 }' Makefile

test: $(READY) native core zookeeper tmux shells ## the main test suite, fast tests first
	$(PYTEST) $(WORKERS) $(REST) -m "not long"

test-changed: $(READY) native zookeeper tmux shells ## the tests that import what has changed since a commit: BASE=main
	@tests=$$($(BIN)/python -m tools.changed_tests $(or $(BASE),main)) || exit; \
	  test -n "$$tests" || { echo "no test concerns the changed files" >&2; exit 0; }; \
	  $(PYTEST) $(WORKERS) -m "not long" $$tests

coverage: $(READY) native zookeeper tmux shells ## branch coverage of the main suite and its subprocesses; fastest on Python 3.14: TESTS=tests/unit/wire APPEND=1
	$(BIN)/python -m tools.branch_coverage $(if $(APPEND),--append) $(PYTEST) $(WORKERS) -m "not long" $(TESTS)

coverage-missing: $(READY) ## list the lines and branches that `make coverage` has missed: PACKAGES="storage server/gc"
	$(BIN)/coverage report $(if $(PACKAGES),$$(find $(PACKAGES:%=bkctl/%) -name '*.py'))

test-long: $(READY) native zookeeper tmux chromium validators iproute2 ## the tests that need many CPU seconds: repeated crashes, full disks, many or large ledgers
	$(PYTEST) $(WORKERS) -m long

test-selection: $(READY) native zookeeper tmux chromium validators kerberos iproute2 ## the long and interop tests that CI runs; see tests/support/ci_selection.py
	$(PYTEST) 3 --ci-selection tests tests/interop

.PHONY: test-upgrade
test-upgrade: $(READY) native zookeeper ## rolling upgrades from the previous release and rollbacks, under writers; needs the Git history
	$(BIN)/python -m pytest -q tests/upgrade

test-all: ## run every check and suite, one after the other, and continue after a failure
	$(MAKE) --keep-going --jobs=1 lint docs test test-sanitizers test-long lowest interop sim-mutants

core: $(READY) native ## the tests of formats, wire protocol and quorum logic, in half a minute
	$(PYTEST) 2 $(CORE)

lowest: $(READY) ## the fast unit and golden tests, with the oldest dependencies that pyproject.toml allows
	$(PYTHON) -m venv --clear $(VENV)-lowest
	$(BIN)/uv pip install --quiet --python $(VENV)-lowest/bin/python --resolution lowest-direct -e .
	$(BIN)/uv pip install --quiet --python $(VENV)-lowest/bin/python --group dev
	$(VENV)-lowest/bin/python -m pytest -q -n $(WORKERS) tests/unit tests/golden -m "not slow and not long and not zookeeper"

interop: $(READY) native kerberos iproute2 ## test against the released Apache BookKeeper; needs a JDK and Maven
	$(PYTEST) $(INTEROP_WORKERS) tests/interop

interop-table: $(READY) native upstream-table kerberos iproute2 ## docs/compatibility.md from the newest release and the one before it, and the expected bookie ids
	$(BIN)/python -m tests.interop.identities > tests/interop/bookie_ids.txt
	$(PYTEST) $(INTEROP_WORKERS) tests/interop
	BKCTL_INTEROP_PROFILE=previous $(PYTEST) $(INTEROP_WORKERS) tests/interop
	$(BIN)/python -m tools.pages.compatibility

.PHONY: upstream-table
upstream-table: $(READY) ## the expected failures in docs/compatibility.md from tests/upstream/expected.py
	$(BIN)/python -m tools.pages.upstream

upstream-tests: $(READY) native kerberos iproute2 ## run Apache BookKeeper's own tests against bkctl, and resume an interrupted run: CLASSES=TestFencing
	$(BIN)/python -m tests.upstream $(CLASSES)

pulsar: $(READY) ## run Pulsar brokers on bkctl bookies with injected faults, about 30 minutes for each release: RELEASES=4.2,5.0 WORLDS=v2-3/3/2,mixed
	$(BIN)/python -m tests.pulsar $(if $(RELEASES),--releases $(RELEASES)) $(if $(WORLDS),--worlds $(WORLDS))

pulsar-migration: $(READY) ## migrate a loaded Pulsar 5.0 cluster from ZooKeeper to a test double of Oxia, or to a real one: OXIA=PATH
	OXIA="$(OXIA)" $(BIN)/python -m tests.pulsar.migration

.PHONY: oxia-test oxia-executable
oxia-test: oxia-executable $(READY) native ## test against a real Oxia cluster, also with Pulsar 5.0; needs a JDK 21 and Maven: OXIA=PATH
	OXIA="$(OXIA)" $(BIN)/python -m pytest -q tests/conformance/test_metadata_tree.py -k oxia_server
	OXIA="$(OXIA)" $(BIN)/python -m pytest -q tests/real_oxia
	OXIA="$(OXIA)" $(BIN)/python -m pytest -q tests/interop/test_oxia.py
	OXIA="$(OXIA)" $(BIN)/python -m tests.pulsar.migration

oxia-executable:
	@"$(OXIA)" --version 2>/dev/null \
	  || { echo "these tests need the oxia executable; name it with: make oxia-test OXIA=PATH" >&2; exit 1; }

sim: $(READY) native ## simulate the replication protocol with injected faults: SEEDS=first:end MODE=a|b|c
	$(BIN)/python -m tests.sim --mode $(or $(MODE),a) --seeds $(or $(SEEDS),0:100000)

sim-operator: $(READY) native ## simulate random sequences of deletion, undo, restore, moves and garbage collection: SEEDS=first:end
	$(BIN)/python -m tests.sim.operator --seeds $(or $(SEEDS),0:50000)

sim-disks: $(READY) native ## simulate bit rot, bad sectors, torn pages, and failing, swapped or rolled-back volumes: SEEDS=first:end
	$(BIN)/python -m tests.sim.disks --seeds $(or $(SEEDS),0:50000)

sim-all: $(READY) native ## run all simulators with fresh seeds, and print how to replay each failure: MINUTES=10 JOBS=2
	$(BIN)/python -m tests.sim.campaign --minutes $(or $(MINUTES),10) --jobs $(or $(JOBS),2)

sim-mutants: $(READY) native ## reintroduce known defects, and check that the simulators find each of them
	$(BIN)/python -m tests.sim --mutants
	$(BIN)/python -m tests.sim.operator --mutants
	$(BIN)/python -m tests.sim.disks --mutants
	$(BIN)/python -m pytest -q tests/sim/test_scenarios.py -k finds_its_defect

native: $(NATIVE) ## compile bkctl/native with warnings as errors; does nothing without a compiler

$(NATIVE): $(NATIVE_SOURCES) | $(READY)
	@CFLAGS="-Wall -Wextra -Wconversion -Werror" $(BIN)/python hatch_build.py

# With the strongest address randomization, the ASan of GCC 12 crashes at random as it starts.
FIXED_ADDRESSES = $(shell setarch -R true 2>/dev/null && echo setarch -R)

.PHONY: test-sanitizers compiler
test-sanitizers: $(READY) compiler native $(SANITIZED) ## the tests of the C extension under ASan and UBSan; see tools/sanitizers.py
	$(FIXED_ADDRESSES) env LD_PRELOAD="$$(gcc -print-file-name=libasan.so) $$(gcc -print-file-name=libubsan.so)" \
	  ASAN_OPTIONS=detect_leaks=0:abort_on_error=1 UBSAN_OPTIONS=print_stacktrace=1:abort_on_error=1 \
	  PYTHONMALLOC=malloc BKCTL_SANITIZED=$(SANITIZED) \
	  $(BIN)/python -m pytest -q --capture=sys -p tools.sanitizers -m "not long" $(or $(TESTS),tests/unit)

$(SANITIZED): $(NATIVE_SOURCES) Makefile | $(READY) compiler
	@mkdir -p $(@D)
	CC=gcc CFLAGS="-O1 -g -fno-omit-frame-pointer -fsanitize=address,undefined -fno-sanitize-recover=all" \
	  $(BIN)/python hatch_build.py $@

compiler: $(READY) # Debian's gcc includes the libraries of the sanitizers
	@command -v gcc >/dev/null || missing="gcc libc6-dev"; \
	  test -e "$$($(BIN)/python -c 'import sysconfig; print(sysconfig.get_path("include"))')/Python.h" \
	    || missing="$$missing python3-dev"; \
	  test -z "$$missing" || tools/install-debian.sh $$missing

lint: $(READY) native ## check formatting, lint rules, types and import contracts
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	PYTHONPATH=. $(BIN)/lint-imports

check: core lint ## lint, and run the tests that need no real processes
	$(PYTEST) $(WORKERS) $(REST) -m "not slow and not long and not zookeeper"

faults-page: $(READY) ## docs/guarantees.md from the cases in tests/faults
	$(BIN)/python -m tools.pages.guarantees

changes-page: $(READY) ## docs/reference/changes.md from the table in tests/unit/cli/changing_commands.py
	$(BIN)/python -m tools.pages.changes

measure-storage: $(READY) ## measure restarts, open ledgers and churn: MINUTES=60; needs 12 GB of disk
	$(BIN)/python -m benchmarks.measurements.restarts --ledgers 10000 100000 1000000
	$(BIN)/python -m benchmarks.measurements.restarts --ledgers 10000 --entries-per-ledger 1000 --entry-bytes 1024
	$(BIN)/python -m benchmarks.measurements.open_ledgers
	$(BIN)/python -m benchmarks.measurements.crash_points
	$(BIN)/python -m benchmarks.measurements.churn --minutes $(or $(MINUTES),60)

bench: $(READY) native ## compare with Apache BookKeeper; resumable, about 75 minutes on an idle machine: BEFORE=CHECKOUT RUNS=3 BENCH="--parts pulsar"
	$(BIN)/python -m benchmarks.peers run $(or $(DIR),.cache/bench) --runs $(or $(RUNS),3) $(if $(BEFORE),--before $(BEFORE)) $(BENCH)

bench-table: $(READY) ## update docs/performance.md from what `make bench` has measured
	$(BIN)/python -m benchmarks.peers page $(or $(DIR),.cache/bench)

bench-curves: $(READY) ## plot the add rate as the work grows; half an hour on an idle machine, 60 GB of disk: DIR=.cache/bench
	$(BIN)/python -m benchmarks.peers curves $(or $(DIR),.cache/bench) --runs $(or $(RUNS),3)
	$(BIN)/python -m benchmarks.peers draw $(or $(DIR),.cache/bench)

torture: $(READY) zookeeper ## inject real faults into real processes, about 25 minutes: ROUNDS=3 MINUTES=5; needs root
	@for tool in ip nsenter setpriv mkfs.ext4 losetup; do command -v $$tool >/dev/null || missing=1; done; \
	  test -z "$$missing" || tools/install-debian.sh iproute2 util-linux e2fsprogs mount
	$(BIN)/python -m tests.torture --rounds $(or $(ROUNDS),3)
	$(BIN)/python -m tests.torture --soak $(or $(MINUTES),5)
	BKCTL_CRASH_ROUNDS=$(or $(BKCTL_CRASH_ROUNDS),50) BKCTL_ROUND_TRIP_ENTRIES=1000000 \
	  $(BIN)/python -m pytest -q -s tests/integration/test_crashes.py tests/integration/test_round_trip.py

.PHONY: deploy-systemd deploy-images deploy-k8s
install-missing = @for tool in $(1); do command -v $$tool >/dev/null || missing="$$missing $$tool"; done; \
  test -z "$$missing" || tools/install-debian.sh $$missing

deploy-systemd: $(READY) iproute2 ## follow docs/admin/deployment.md under systemd, and inject faults; needs root
	$(call install-missing,mmdebstrap)
	$(BIN)/python -m tests.deployment systemd

deploy-images: $(READY) iproute2 ## build both generated images, and run a bookie from each; needs root
	$(call install-missing,mmdebstrap buildah)
	$(BIN)/python -m tests.deployment images

deploy-k8s: $(READY) iproute2 ## apply the generated manifest to a real API server; needs root and micromamba
	$(call install-missing,curl openssl)
	$(BIN)/python -m tests.deployment k8s

.PHONY: dist dist-test cross
dist: $(VENV)-dist/.ready ## build and check the sdist and this architecture's manylinux wheel in dist/
	rm -rf dist build/dist
	$(VENV)-dist/bin/pyproject-build --outdir build/dist
	@# auditwheel fails if the wheel lacks the extension, or needs a newer C library.
	PATH="$(abspath $(VENV)-dist/bin):$$PATH" auditwheel repair --plat manylinux_2_17_$$(uname -m) -w dist build/dist/*.whl
	mv build/dist/*.tar.gz dist
	$(VENV)-dist/bin/twine check --strict dist/*

dist-test: $(READY) dist zookeeper ## install the wheel, the sdist, HEAD and the client alone in clean environments: PYTHONS="python3.11 python3.14"
	BKCTL_DIST_PYTHONS="$(PYTHONS)" $(BIN)/python -m pytest -v tests/distribution/test_install.py

cross: $(READY) ## compile the extension for ARM64 and musl, and test it with qemu-user; needs root on x86-64 Debian
	@for tool in aarch64-linux-gnu-gcc musl-gcc qemu-aarch64 mmdebstrap; do command -v $$tool >/dev/null || missing=1; done; \
	  test -z "$$missing" || tools/install-debian.sh gcc-aarch64-linux-gnu libc6-dev-arm64-cross musl-tools qemu-user mmdebstrap
	$(BIN)/python -m pytest -v -rP tests/distribution/test_cross.py

$(VENV)-dist/.ready: pyproject.toml | $(READY)
	$(PYTHON) -m venv $(VENV)-dist
	$(VENV)-dist/bin/pip install --quiet --disable-pip-version-check 'pip>=25.1'
	$(VENV)-dist/bin/pip install --quiet --disable-pip-version-check --group dist
	@touch $@

setup: $(READY) ## create .venv, and install the locked dependencies and bkctl

$(READY): pyproject.toml requirements.lock requirements-uv.lock
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' \
	  || { echo "bkctl needs Python 3.11 or newer; name it with: make PYTHON=python3.12 $(MAKECMDGOALS)" >&2; exit 1; }
	@$(PYTHON) -c 'import ensurepip' 2>/dev/null || tools/install-debian.sh python3-venv
	$(PYTHON) -m venv $(VENV)
	@$(BIN)/pip install --quiet --disable-pip-version-check $(LOCKED) requirements-uv.lock \
	  || echo "uv is not available; installing with pip, which takes longer" >&2
	$(INSTALL) $(VENV) $(LOCKED) requirements.lock
	$(INSTALL) $(VENV) --no-deps --no-build-isolation -e .
	$(BIN)/python -m compileall -q bkctl # commands start 25% faster, even if Python cannot write bytecode later
	@touch $@

zookeeper: # the conformance tests run against a real server
	@test -e /usr/share/java/zookeeper.jar || tools/install-debian.sh zookeeper

iproute2: # the tests of bookie ids create network interfaces
	@command -v ip >/dev/null || tools/install-debian.sh iproute2

tmux: # the live view is tested in a real terminal
	@command -v tmux >/dev/null || tools/install-debian.sh tmux

chromium: # the web view is tested in a real browser
	@command -v chromium >/dev/null || tools/install-debian.sh chromium

validators: $(READY) # these tools validate the output of `bkctl generate`
	@for tool in systemd-analyze:systemd promtool:prometheus docker-compose:docker-compose; do \
	  command -v $${tool%:*} >/dev/null || missing="$$missing $${tool#*:}"; done; \
	  test -z "$$missing" || tools/install-debian.sh $$missing
	@test -e .cache/kubernetes-validate || $(BIN)/pip install --quiet --disable-pip-version-check \
	  --target .cache/kubernetes-validate kubernetes-validate==1.37.0

kerberos: $(READY) # the Kerberos tests start their own KDC
	@test -x /usr/sbin/krb5kdc -a -x /usr/sbin/kadmin.local || tools/install-debian.sh krb5-kdc krb5-admin-server
	@test -e /usr/include/gssapi.h || tools/install-debian.sh libkrb5-dev
	@$(BIN)/python -c 'import gssapi' 2>/dev/null || $(BIN)/pip install --quiet --disable-pip-version-check gssapi

shells: # completions are tested in real shells, man pages with mandoc, and the docs use jq and curl
	@test -e /usr/share/bash-completion/bash_completion || missing=bash-completion; \
	  for tool in zsh fish mandoc jq curl; do command -v $$tool >/dev/null || missing="$$missing $$tool"; done; \
	  test -z "$$missing" || tools/install-debian.sh $$missing

completions: $(READY) ## generate completions/ from the command tree
	$(BIN)/bkctl completion bash > completions/bkctl.bash
	$(BIN)/bkctl completion zsh > completions/_bkctl
	$(BIN)/bkctl completion fish > completions/bkctl.fish

man: $(READY) ## generate man/ from the command tree
	rm -f man/*.1
	$(BIN)/bkctl man --to man

settings: $(READY) ## docs/reference/settings.md from the settings in the code
	$(BIN)/python -m tools.pages.settings

.PHONY: health-codes screens
screens: $(READY) ## generate the screenshots in docs/screens
	$(BIN)/python -m tools.screens

health-codes: $(READY) ## docs/reference/health-codes.md from the explanations in the code
	$(BIN)/python -m tools.pages.health_codes

lock: $(READY) ## pin the newest versions that pyproject.toml allows
	$(BIN)/uv pip compile --quiet --upgrade --universal --python-version 3.11 --generate-hashes \
	  --no-emit-index-url --no-annotate --group dev pyproject.toml -o requirements.lock
	$(BIN)/uv pip compile --quiet --upgrade --universal --python-version 3.11 --generate-hashes \
	  --no-emit-index-url --no-annotate --group installer -o requirements-uv.lock

docs: $(VENV)-docs/.ready ## the manual as a searchable site in build/site; warnings and broken links are errors
	$(VENV)-docs/bin/mkdocs build --strict

$(VENV)-docs/.ready: requirements-docs.lock | $(READY)
	$(PYTHON) -m venv --without-pip $(VENV)-docs
	$(INSTALL) $(VENV)-docs $(LOCKED) $<
	@touch $@

docs-lock: $(READY) ## pin the newest versions of the tools that build the manual
	$(BIN)/uv pip compile --quiet --upgrade --universal --python-version 3.11 --generate-hashes \
	  --no-emit-index-url --no-annotate --group docs -o requirements-docs.lock

clean: ## delete the virtual environments, the caches of the tools, and all build results
	rm -rf $(VENV) $(VENV)-dist $(VENV)-docs .mypy_cache .ruff_cache .pytest_cache .hypothesis build dist
