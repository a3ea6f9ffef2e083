# `make demo` and `make test` need only Python and make, and install nothing outside the checkout.
# PYTHON=python3.14 selects the interpreter of .venv.
VENV := .venv
BIN := $(VENV)/bin
READY := $(VENV)/.ready
NATIVE := bkctl/native/_loops.abi3.so # absent if there is no compiler
NATIVE_SOURCES := $(wildcard bkctl/native/*.[ch]) bkctl/native/__init__.py hatch_build.py
INSTALL := tools/install-python.sh
# A lock file is complete. Without --no-deps, pip would resolve extras to newer versions and then reject them.
LOCKED := --no-deps --require-hashes -r
LINTED := build/lint/_loops.abi3.so
SANITIZED := build/sanitizers/_loops.abi3.so
NEXT_YEAR := build/next_year.so

# The default tier has one worker for each core, because its tests rarely wait, and every worker collects all of them.
DEFAULT_TIER_WORKERS := $(or $(WORKERS),logical --maxprocesses 4)
WORKERS ?= 4 # twice the cores, because tests spend half of their time waiting for disks and processes
INTEROP_WORKERS ?= 2 # fewer, because each one runs several JVMs
PARALLEL := -q $(if $(STRICT),--strict-tiers) --dist loadgroup --no-loadscope-reorder -n
PYTEST := $(BIN)/python -m pytest $(PARALLEL)
TIER ?= default,system
TIER_TOOLS := $(patsubst %,needs-test-%,$(findstring system,$(TIER)) $(findstring long,$(TIER)))
CORE := tests/unit/formats tests/unit/wire tests/unit/quorum tests/golden
export UV_CACHE_DIR ?= $(CURDIR)/.cache/uv
export PIP_CACHE_DIR ?= $(CURDIR)/.cache/pip
unexport PYTHONDONTWRITEBYTECODE # so that modules are compiled once, not in every worker and subprocess
unexport OXIA # so that only the targets that pass it on start a real Oxia

TOOL_TARGETS := chromium compiler iproute2 kerberos maven shells ssh tmux validators zookeeper
.PHONY: FORCE $(TOOL_TARGETS) $(shell sed -n 's/^\([a-z][a-z0-9-]*\):.*/\1/p' Makefile)
.DELETE_ON_ERROR:
.NOTPARALLEL: # so that a missing compiler is installed before `native` runs

demo: $(READY) ## start three local bookies, write a ledger, kill a bookie, then recover, re-replicate and verify
	$(BIN)/bkctl demo

help: ## list the targets and their variables
	@awk -F ':.* ## ' '/^[a-z][a-z0-9-]*:.* ## / { target = $$1; sub(/.* ## /, ""); printf "%-17s %s\n", target, $$0 }' Makefile

test: ON_COMPILER_ERROR := || echo "warning: the C extension cannot be compiled, so the tests run without it" >&2
test: $(READY) native ## the default tier of tests, which needs only Python and make
	$(PYTEST) $(DEFAULT_TIER_WORKERS) --tier default

default-tier: $(READY) native ## select the tests of `make test` again by their value for their CPU time, in about 40 minutes: RESUME=1
	$(BIN)/python -m tools.default_tier $(if $(RESUME),--resume) $(PYTEST) $(WORKERS) --tier default --no-budget

test-system: needs-test-system native ## the system tier: ZooKeeper, terminals, shells, expensive tests, sweeps and the manual's examples
	$(PYTEST) $(WORKERS) --tier system

test-changed: $(READY) $(TIER_TOOLS) native ## the tests that import what has changed since a commit: BASE=main TIER=default,system
	@tests=$$($(BIN)/python -m tools.changed_tests $(or $(BASE),main)) || exit; \
	  test -n "$$tests" || { echo "no test concerns the changed files" >&2; exit 0; }; \
	  $(PYTEST) $(WORKERS) --tier $(TIER) --no-budget $$tests

coverage: $(READY) $(TIER_TOOLS) native ## branch coverage of the tests and their subprocesses; fastest on Python 3.14: TIER=default,system TESTS=tests/unit/wire APPEND=1
	$(BIN)/python -m tools.branch_coverage $(if $(APPEND),--append) $(PYTEST) $(WORKERS) --tier $(TIER) $(TESTS)

coverage-missing: $(READY) ## list the lines and branches that `make coverage` has missed: PACKAGES="storage server/gc"
	$(BIN)/coverage report $(if $(PACKAGES),$$(find $(PACKAGES:%=bkctl/%) -name '*.py'))

test-long: needs-test-long native ## the tests that need many CPU seconds: repeated crashes, full disks, many or large ledgers
	$(PYTEST) $(WORKERS) --tier long

test-selection: needs-test-selection native ## the long and interop tests that CI runs; see tests/support/ci_selection.py
	$(PYTEST) 3 --ci-selection tests tests/interop

test-upgrade: needs-test-upgrade native ## rolling upgrades from the previous release and rollbacks, under writers; needs the Git history
	$(BIN)/python -m pytest -q tests/upgrade

test-next-year: needs-test-next-year native $(NEXT_YEAR) ## the data and interfaces of all releases, with a clock that is a year ahead
	LD_PRELOAD="$(CURDIR)/$(NEXT_YEAR)" $(BIN)/python -c "import time; assert time.time() > $$(date -d '365 days' +%s)"
	LD_PRELOAD="$(CURDIR)/$(NEXT_YEAR)" $(PYTEST) $(WORKERS) --tier default,system,long tests/released

$(NEXT_YEAR): tests/released/next_year.c
	@mkdir -p $(@D)
	cc -Wall -fPIC -shared $< -o $@ -ldl

test-all: $(READY) ## run every suite, which takes hours, and list those that failed or could not run; resumable: OXIA=PATH SUITES="interop pulsar"
	OXIA="$(OXIA)" $(BIN)/python -m tools.suites all $(SUITES)

ci: $(READY) ## the checks of every commit, which .ci/run starts
	STRICT=1 $(BIN)/python -m tools.suites ci

core: $(READY) native ## the tests of formats, wire protocol and quorum logic, in half a minute
	$(PYTEST) 2 --tier default --no-budget $(CORE)

lowest: $(VENV)-lowest/.ready native ## the default tier and its deferred tests, with the oldest dependencies that pyproject.toml allows
	$(VENV)-lowest/bin/python -m pytest $(PARALLEL) $(WORKERS) --tier default --no-budget \
	  -k 'not generating_again_gives_the_committed_bytes' # these need grpcio-tools, which needs a newer grpcio

lowest-short: needs-lowest-short $(VENV)-lowest/.ready native ## a few tests of each dependency in its oldest version; see tools/lowest_selection.py
	tests=$$($(BIN)/python -m tools.lowest_selection) && $(VENV)-lowest/bin/python -m pytest -q $$tests

# Where an old release has no wheel for this Python, the oldest one with a wheel is used. pure-sasl has no wheels.
$(VENV)-lowest/.ready: tools/indirect_pins.py $(READY)
	$(BIN)/python -m venv --clear --without-pip $(@D)
	$(BIN)/python -m tools.indirect_pins > $(@D)/constraints.txt
	$(INSTALL) $(@D) --resolution lowest-direct --only-binary :all: --no-binary pure-sasl \
	  -c $(@D)/constraints.txt -r pyproject.toml --group test
	BKCTL_NATIVE=0 $(INSTALL) $(@D) --no-deps --no-build-isolation -e .
	@touch $@

interop: needs-interop native ## test against the released Apache BookKeeper; needs a JDK and Maven
	$(PYTEST) $(INTEROP_WORKERS) tests/interop

interop-table: needs-interop native upstream-table ## docs/compatibility.md from the newest release and the one before it, and the expected bookie ids
	$(BIN)/python -m tests.interop.identities > tests/interop/bookie_ids.txt
	$(PYTEST) $(INTEROP_WORKERS) tests/interop
	BKCTL_INTEROP_PROFILE=previous $(PYTEST) $(INTEROP_WORKERS) tests/interop
	$(BIN)/python -m tools.pages.compatibility

upstream-table: $(READY) ## the expected failures in docs/compatibility.md from tests/upstream/expected.py
	$(BIN)/python -m tools.pages.upstream

upstream-tests: needs-upstream-tests native ## run Apache BookKeeper's own tests against bkctl, and resume an interrupted run: CLASSES=TestFencing
	$(BIN)/python -m tests.upstream $(CLASSES)

pulsar: $(if $(RELEASES),maven,needs-pulsar) ## run Pulsar brokers on bkctl bookies with injected faults, about 30 minutes for each release: RELEASES=4.2,5.0 WORLDS=v2-3/3/2,mixed
	$(BIN)/python -m tests.pulsar $(if $(RELEASES),--releases $(RELEASES)) $(if $(WORLDS),--worlds $(WORLDS))

pulsar-constrained: needs-pulsar-constrained native ## run Pulsar on bookies with 512 MiB and slow volumes, through a backlog, retention and a lost bookie; needs two idle cores: LEDGERS=cloud RATE=2500
	$(BIN)/python -m tests.pulsar.constrained $(if $(LEDGERS),--ledgers $(LEDGERS)) $(if $(RATE),--rate $(RATE))

availability: needs-availability native ## compare availability with Apache's bookies under the same faults; resumable: ROWS='takeover,*zk-pause' AGAIN=1
	$(BIN)/python -m tests.availability $(if $(ROWS),--rows '$(ROWS)') $(if $(AGAIN),--again)

pulsar-migration: needs-pulsar-migration ## migrate a loaded Pulsar 5.0 cluster from ZooKeeper to a test double of Oxia, or to a real one: OXIA=PATH
	OXIA="$(OXIA)" $(BIN)/python -m tests.pulsar.migration

oxia-test: needs-oxia-test native ## test against a real Oxia cluster, also with Pulsar 5.0; needs a JDK 21 and Maven: OXIA=PATH
	OXIA="$(OXIA)" $(BIN)/python -m pytest -q tests/conformance/test_metadata_tree.py -k oxia_server
	OXIA="$(OXIA)" $(BIN)/python -m pytest -q tests/real_oxia
	OXIA="$(OXIA)" $(BIN)/python -m pytest -q tests/interop/test_oxia.py
	OXIA="$(OXIA)" $(BIN)/python -m tests.pulsar.migration

oxia-executable: needs-oxia-test

sim: $(READY) native ## simulate the replication protocol with injected faults: SEEDS=first:end MODE=a|b|c
	$(BIN)/python -m tests.sim --mode $(or $(MODE),a) --seeds $(or $(SEEDS),0:100000)

sim-operator: $(READY) native ## simulate random sequences of deletion, undo, restore, moves and garbage collection: SEEDS=first:end
	$(BIN)/python -m tests.sim.operator --seeds $(or $(SEEDS),0:50000)

sim-disks: $(READY) native ## simulate bit rot, bad sectors, torn pages, and failing, swapped or rolled-back volumes: SEEDS=first:end
	$(BIN)/python -m tests.sim.disks --seeds $(or $(SEEDS),0:50000)

sim-space: $(READY) native ## simulate repairs, decommissions and rebalances on unequal, finite disks: SEEDS=first:end
	$(BIN)/python -m tests.sim.space --seeds $(or $(SEEDS),0:1000)

sim-all: $(READY) native ## run all simulators with fresh seeds, and print how to replay each failure: MINUTES=10 JOBS=2
	$(BIN)/python -m tests.sim.campaign --minutes $(or $(MINUTES),10) --jobs $(or $(JOBS),2)

sim-mutants: $(READY) native ## reintroduce known defects, and check that the simulators find each of them
	$(BIN)/python -m tests.sim --mutants
	$(BIN)/python -m tests.sim.operator --mutants
	$(BIN)/python -m tests.sim.disks --mutants
	$(BIN)/python -m tests.sim.space --mutants
	$(PYTEST) $(WORKERS) --tier mutants tests/sim

crash-points: $(READY) native ## cut a bookie's power at every disk operation, and count these points
	$(PYTEST) $(WORKERS) --tier default,system,long tests/sim/test_power_loss.py
	$(BIN)/python -m benchmarks.measurements.crash_points

native: $(NATIVE) ## compile bkctl/native; does nothing without a compiler

$(NATIVE): $(NATIVE_SOURCES) | $(READY)
	@$(BIN)/python hatch_build.py $(ON_COMPILER_ERROR)

# With the strongest address randomization, the ASan of GCC 12 crashes at random as it starts.
FIXED_ADDRESSES = $(shell setarch -R true 2>/dev/null && echo setarch -R)

test-sanitizers: needs-test-sanitizers native $(SANITIZED) ## the tests of the C extension under ASan and UBSan; see tools/sanitizers.py
	$(FIXED_ADDRESSES) env LD_PRELOAD="$$(gcc -print-file-name=libasan.so) $$(gcc -print-file-name=libubsan.so)" \
	  ASAN_OPTIONS=detect_leaks=0:abort_on_error=1 UBSAN_OPTIONS=print_stacktrace=1:abort_on_error=1 \
	  PYTHONMALLOC=malloc BKCTL_SANITIZED=$(SANITIZED) \
	  $(BIN)/python -m pytest -q --capture=sys -p tools.sanitizers --tier default,system $(or $(TESTS),tests/unit)

$(SANITIZED): $(NATIVE_SOURCES) Makefile $(READY)
	@mkdir -p $(@D)
	CC=gcc CFLAGS="-O1 -g -fno-omit-frame-pointer -fsanitize=address,undefined -fno-sanitize-recover=all" \
	  $(BIN)/python hatch_build.py $@

$(LINTED): $(NATIVE_SOURCES) Makefile $(READY)
	@mkdir -p $(@D)
	CFLAGS="-Wall -Wextra -Wconversion -Werror" $(BIN)/python hatch_build.py $@

lint: needs-lint native $(LINTED) ## check compiler warnings, formatting, lint rules, types, import contracts, prose and generated pages
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	PYTHONPATH=. $(BIN)/lint-imports
	$(BIN)/python -m pytest -q --tier lint tests/lint

check: lint test ## lint, and run the default tier

faults-page: $(READY) ## docs/guarantees.md from the cases in tests/faults
	$(BIN)/python -m tools.pages.guarantees

changes-page: $(READY) ## docs/reference/changes.md from the records in tests/commands
	$(BIN)/python -m tools.pages.changes

measure-storage: $(READY) ## measure restarts, open ledgers and churn: MINUTES=60; needs 12 GB of disk
	$(BIN)/python -m benchmarks.measurements.restarts --ledgers 10000 100000 1000000
	$(BIN)/python -m benchmarks.measurements.restarts --ledgers 10000 --entries-per-ledger 1000 --entry-bytes 1024
	$(BIN)/python -m benchmarks.measurements.open_ledgers
	$(BIN)/python -m benchmarks.measurements.crash_points
	$(BIN)/python -m benchmarks.measurements.churn --minutes $(or $(MINUTES),60)

bench: maven native ## compare with Apache BookKeeper; resumable, about 65 minutes on an idle machine: BEFORE=CHECKOUT RUNS=3 BENCH="--parts pulsar"
	$(BIN)/python -m benchmarks.peers run $(or $(DIR),.cache/bench) --runs $(or $(RUNS),3) $(if $(BEFORE),--before $(BEFORE)) $(BENCH)

bench-full-volume: maven native ## the share of a small volume that bkctl's and Apache's bookie keep as live data; 11 minutes on an idle machine, needs root
	$(BIN)/python -m benchmarks.peers.full_volume

bench-volumes: maven native ## compare with Apache BookKeeper on slow volumes; about 30 minutes on an idle machine, needs root: BENCH="--setups hdd"
	$(BIN)/python -m benchmarks.peers.volumes run $(or $(DIR),.cache/bench-volumes) $(BENCH)

bench-table: $(READY) ## update docs/performance.md from what `make bench` has measured
	$(BIN)/python -m benchmarks.peers page $(or $(DIR),.cache/bench)

bench-curves: $(READY) ## plot the add rate as the work grows; half an hour on an idle machine, 60 GB of disk: DIR=.cache/bench
	$(BIN)/python -m benchmarks.peers curves $(or $(DIR),.cache/bench) --runs $(or $(RUNS),3)
	$(BIN)/python -m benchmarks.peers draw $(or $(DIR),.cache/bench)

torture: needs-torture ## inject real faults into real processes, about 25 minutes: ROUNDS=3 MINUTES=5; needs root
	$(BIN)/python -m tests.torture --rounds $(or $(ROUNDS),3)
	$(BIN)/python -m tests.torture --soak $(or $(MINUTES),5)
	BKCTL_CRASH_ROUNDS=$(or $(BKCTL_CRASH_ROUNDS),50) BKCTL_ROUND_TRIP_ENTRIES=1000000 \
	  $(BIN)/python -m pytest -q -s tests/integration/test_crashes.py tests/integration/test_round_trip.py

deploy-systemd: needs-deploy-systemd ## follow docs/admin/deployment.md under systemd, and inject faults; needs root
	$(BIN)/python -m tests.deployment systemd

deploy-images: needs-deploy-images ## build both generated images, and run a bookie from each; needs root
	$(BIN)/python -m tests.deployment images

deploy-k8s: needs-deploy-k8s ## apply the generated manifest to a real API server; needs root and micromamba
	$(BIN)/python -m tests.deployment k8s

dist: needs-dist $(VENV)-dist/.ready ## build and check the sdist and this architecture's manylinux wheel in dist/
	rm -rf dist build/dist
	$(VENV)-dist/bin/pyproject-build --outdir build/dist
	@# auditwheel fails if the wheel lacks the extension, or needs a newer C library.
	PATH="$$PWD/$(VENV)-dist/bin:$$PATH" auditwheel repair --plat manylinux_2_17_$$(uname -m) -w dist build/dist/*.whl
	mv build/dist/*.tar.gz dist
	$(VENV)-dist/bin/twine check --strict dist/*

dist-test: needs-dist-test dist ## install the wheel, the sdist, HEAD and the client alone in clean environments: PYTHONS="python3.11 python3.14"
	BKCTL_DIST_PYTHONS="$(PYTHONS)" $(BIN)/python -m pytest -v tests/distribution/test_install.py

cross: needs-cross ## compile the extension for ARM64 and musl, and test it with qemu-user; needs root on x86-64 Debian
	$(BIN)/python -m pytest -v -rP tests/distribution/test_cross.py

$(VENV)-dist/.ready: $(READY)
	$(BIN)/python -m venv --clear $(VENV)-dist
	$(VENV)-dist/bin/pip install --quiet --disable-pip-version-check 'pip>=25.1'
	$(VENV)-dist/bin/pip install --quiet --disable-pip-version-check --group dist
	@touch $@

setup: $(READY) ## create .venv, and install the locked dependencies and bkctl

$(READY): pyproject.toml requirements.lock requirements-uv.lock $(shell tools/venv.sh check "$(PYTHON)" || echo FORCE)
	@tools/venv.sh prepare "$(PYTHON)"
	@$(INSTALL) $(VENV) $(LOCKED) requirements-uv.lock \
	  || { test $$? != 127 && echo "uv is not available; installing without it, which takes longer" >&2; }
	$(INSTALL) $(VENV) $(LOCKED) requirements.lock
	$(INSTALL) $(VENV) --no-deps --no-build-isolation -e .
	$(BIN)/python -m compileall -q bkctl # commands start 25% faster, even if Python cannot write bytecode later
	@touch $@

# Installs the tools that tools/prerequisites.py lists for a target, or names all missing ones and fails.
needs-%: $(READY) FORCE
	@OXIA="$(OXIA)" $(BIN)/python -m tools.install $*

$(TOOL_TARGETS): %: needs-%

completions: $(READY) ## generate completions/ from the command tree
	$(BIN)/bkctl completion bash > completions/bkctl.bash
	$(BIN)/bkctl completion zsh > completions/_bkctl
	$(BIN)/bkctl completion fish > completions/bkctl.fish

man: $(READY) ## generate man/ from the command tree
	rm -f man/*.1
	$(BIN)/bkctl man --to man

settings: $(READY) ## docs/reference/settings.md from the settings in the code
	$(BIN)/python -m tools.pages.settings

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

$(VENV)-docs/.ready: requirements-docs.lock $(READY)
	$(BIN)/python -m venv --clear --without-pip $(VENV)-docs
	$(INSTALL) $(VENV)-docs $(LOCKED) $<
	@touch $@

docs-lock: $(READY) ## pin the newest versions of the tools that build the manual
	$(BIN)/uv pip compile --quiet --upgrade --universal --python-version 3.11 --generate-hashes \
	  --no-emit-index-url --no-annotate --group docs -o requirements-docs.lock

clean: ## delete the virtual environments, the caches of the tools, and all build results
	rm -rf $(VENV) $(VENV)-dist $(VENV)-docs $(VENV)-lowest .cache/pip .cache/uv \
	  .import_linter_cache .mypy_cache .ruff_cache .pytest_cache .hypothesis build dist
