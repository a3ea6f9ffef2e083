# The suites that `make test-all` runs, and parts of them.
INTEROP_WORKERS ?= 2 # fewer than WORKERS, because each one runs several JVMs
CORE := tests/unit/formats tests/unit/wire tests/unit/quorum tests/golden
# The default tier, and the tests that are in the system tier only because they are slow.
WITHOUT_TOOLS := --tier default,system -m 'not system and not zookeeper' --deselect tests/integration
SANITIZED := build/sanitizers/_loops.abi3.so
RACE_CHECKED := build/races/_loops.abi3.so
THREADED := $(addprefix tests/unit/,native/test_outbox.py server/test_journal_callbacks.py \
  server/requests/test_located_fetch.py storage/journal/test_group_commit.py)
NEXT_YEAR := build/next_year.so

##@ More tests

test-all: $(READY) ## run every suite, which takes hours, and list those that failed or could not run; resumable: OXIA=PATH SUITES="interop pulsar"
	OXIA="$(OXIA)" $(BIN)/python -m tools.suites all $(SUITES)

core: $(READY) native ## the tests of formats, wire protocol and quorum logic, in half a minute
	$(PYTEST) 2 $(WITHOUT_TOOLS) $(CORE)

default-tier: $(READY) native ## run `make test`, and list the CPU time of each module, to decide what to mark `slow`
	$(PYTEST) $(DEFAULT_TIER_WORKERS) --tier default --costliest 1000

test-long: needs-test-long native ## the tests that need many CPU seconds: repeated crashes, full disks, many or large ledgers
	$(PYTEST) $(WORKERS) --tier long

test-selection: needs-test-selection native ## the long and interop tests that CI runs; see tests/support/ci_selection.py
	$(PYTEST) 3 --ci-selection tests tests/interop

test-upgrade: needs-test-upgrade native ## rolling upgrades from the previous release and rollbacks, under writers; needs the Git history
	$(BIN)/python -m pytest $(SERIAL) tests/upgrade

test-next-year: needs-test-next-year native $(NEXT_YEAR) ## the data and interfaces of all releases, with a clock that is a year ahead
	LD_PRELOAD="$(CURDIR)/$(NEXT_YEAR)" $(BIN)/python -c "import time; assert time.time() > $$(date -d '365 days' +%s)"
	LD_PRELOAD="$(CURDIR)/$(NEXT_YEAR)" timeout 60 $(BIN)/python -c "import threading; threading.Event().wait(0.01)"
	LD_PRELOAD="$(CURDIR)/$(NEXT_YEAR)" $(PYTEST) $(WORKERS) --tier default,system,long tests/released

$(NEXT_YEAR): tests/released/next_year.c
	@mkdir -p $(@D)
	cc -Wall -fPIC -shared $< -o $@ -ldl

# With the strongest address randomization, the ASan of GCC 12 crashes at random as it starts.
FIXED_ADDRESSES = $(shell setarch -R true 2>/dev/null && echo setarch -R)

test-sanitizers: needs-test-sanitizers native $(SANITIZED) test-races ## the tests of the C extension under ASan, UBSan and TSan; see tools/sanitizers.py
	$(FIXED_ADDRESSES) env LD_PRELOAD="$$(gcc -print-file-name=libasan.so) $$(gcc -print-file-name=libubsan.so)" \
	  ASAN_OPTIONS=detect_leaks=0:abort_on_error=1 UBSAN_OPTIONS=print_stacktrace=1:abort_on_error=1 \
	  PYTHONMALLOC=malloc BKCTL_SANITIZED=$(SANITIZED) \
	  $(BIN)/python -m pytest -q --capture=sys -p tools.sanitizers --tier default,system $(or $(TESTS),tests/unit)

$(SANITIZED): $(NATIVE_SOURCES) tools/make/suites.mk $(READY)
	@mkdir -p $(@D)
	CC=gcc CFLAGS="-O1 -g -fno-omit-frame-pointer -fsanitize=address,undefined -fno-sanitize-recover=all" \
	  $(BIN)/python hatch_build.py $@

test-races: needs-test-sanitizers native $(RACE_CHECKED) ## the tests of the C extension's threads under ThreadSanitizer
	$(FIXED_ADDRESSES) env LD_PRELOAD="$$(gcc -print-file-name=libtsan.so)" TSAN_OPTIONS=halt_on_error=1 \
	  PYTHONMALLOC=malloc BKCTL_SANITIZED=$(RACE_CHECKED) \
	  $(BIN)/python -m pytest -q --capture=sys -p tools.sanitizers --tier default,system $(THREADED)

$(RACE_CHECKED): $(NATIVE_SOURCES) tools/make/suites.mk $(READY)
	@mkdir -p $(@D)
	CC=gcc CFLAGS="-O1 -g -fsanitize=thread" $(BIN)/python hatch_build.py $@

# Two tests need the locked versions: grpcio-tools requires a newer grpcio, and the budgets of calls depend on
# when uvloop sends a response.
lowest: $(VENV)-lowest/.ready native ## the tests that need no tools, with the oldest dependencies that pyproject.toml allows
	$(VENV)-lowest/bin/python -m pytest $(PARALLEL) $(WORKERS) $(WITHOUT_TOOLS) \
	  -k 'not generating_again_gives_the_committed_bytes and not exceeds_its_budget'

lowest-short: needs-lowest-short $(VENV)-lowest/.ready native ## a few tests of each dependency in its oldest version; see tools/lowest_selection.py
	tests=$$($(BIN)/python -m tools.lowest_selection) && $(VENV)-lowest/bin/python -m pytest $(SERIAL) $$tests

# Where an old release has no wheel for this Python, the oldest one with a wheel is used. pure-sasl has no wheels.
$(VENV)-lowest/.ready: tools/indirect_pins.py $(READY)
	$(BIN)/python -m venv --clear --without-pip $(@D)
	$(BIN)/python -m tools.indirect_pins > $(@D)/constraints.txt
	$(INSTALL) $(@D) --resolution lowest-direct --only-binary :all: --no-binary pure-sasl \
	  -c $(@D)/constraints.txt -r pyproject.toml --group test
	BKCTL_NATIVE=0 $(INSTALL) $(@D) --no-deps --no-build-isolation -e .
	@touch $@

coverage: $(READY) $(TIER_TOOLS) native ## branch coverage of the tests and their subprocesses: TIER=default,system TESTS=tests/unit/wire APPEND=1
	$(BIN)/python -m tools.branch_coverage $(if $(APPEND),--append) $(PYTEST) $(WORKERS) --tier $(TIER) $(TESTS)

coverage-missing: $(READY) ## list the lines and branches that `make coverage` has missed: PACKAGES="storage server/gc"
	$(BIN)/coverage report $(if $(PACKAGES),$$(find $(PACKAGES:%=bkctl/%) -name '*.py'))

##@ Simulators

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
	$(PYTEST) $(WORKERS) --tier mutants tests/sim tests/unit/server/gc tests/unit/storage/gc

crash-points: $(READY) native ## cut a bookie's power at every disk operation, and count these points
	$(PYTEST) $(WORKERS) --tier default,system,long \
	  tests/sim/test_power_loss.py tests/sim/test_flush_steps.py tests/sim/test_holes.py
	$(BIN)/python -m benchmarks.measurements.crash_points

##@ Tests with Apache BookKeeper, Pulsar and Oxia

interop: needs-interop native ## test against the released Apache BookKeeper; needs a JDK and Maven
	$(PYTEST) $(INTEROP_WORKERS) tests/interop

upstream-tests: needs-upstream-tests native ## run Apache BookKeeper's own tests against bkctl, and resume an interrupted run: CLASSES=TestFencing
	$(BIN)/python -m tests.upstream $(CLASSES)

availability: needs-availability native ## compare availability with Apache's bookies under the same faults; resumable: ROWS='takeover,*zk-pause' AGAIN=1
	$(BIN)/python -m tests.availability $(if $(ROWS),--rows '$(ROWS)') $(if $(AGAIN),--again)

pulsar: $(if $(RELEASES),maven,needs-pulsar) ## run Pulsar brokers on bkctl bookies with injected faults, about 30 minutes for each release: RELEASES=4.2,5.0 WORLDS=v2-3/3/2,mixed
	$(BIN)/python -m tests.pulsar $(if $(RELEASES),--releases $(RELEASES)) $(if $(WORLDS),--worlds $(WORLDS))

pulsar-constrained: needs-pulsar-constrained native ## run Pulsar on bookies with 512 MiB and slow volumes, through a backlog, retention and a lost bookie; needs two idle cores: LEDGERS=cloud RATE=2500
	$(BIN)/python -m tests.pulsar.constrained $(if $(LEDGERS),--ledgers $(LEDGERS)) $(if $(RATE),--rate $(RATE))

pulsar-migration: needs-pulsar-migration ## migrate a loaded Pulsar 5.0 cluster from ZooKeeper to a test double of Oxia, or to a real one: OXIA=PATH
	OXIA="$(OXIA)" $(BIN)/python -m tests.pulsar.migration

oxia-test: needs-oxia-test native ## test against a real Oxia cluster, also with Pulsar 5.0; needs a JDK and Maven: OXIA=PATH
	OXIA="$(OXIA)" $(BIN)/python -m pytest $(SERIAL) tests/conformance/test_metadata_tree.py -k oxia_server
	OXIA="$(OXIA)" $(BIN)/python -m pytest $(SERIAL) tests/real_oxia
	OXIA="$(OXIA)" $(BIN)/python -m pytest $(SERIAL) tests/interop/test_oxia.py
	OXIA="$(OXIA)" $(BIN)/python -m tests.pulsar.migration

oxia-executable: needs-oxia-test

##@ Tests that need root

torture: needs-torture ## inject real faults into real processes, about 25 minutes: ROUNDS=3 MINUTES=5; needs root
	$(BIN)/python -m tests.torture --rounds $(or $(ROUNDS),3)
	$(BIN)/python -m tests.torture --soak $(or $(MINUTES),5)
	BKCTL_CRASH_ROUNDS=$(or $(BKCTL_CRASH_ROUNDS),50) BKCTL_ROUND_TRIP_ENTRIES=1000000 \
	  $(BIN)/python -m pytest $(SERIAL) -s tests/integration/test_crashes.py tests/integration/test_round_trip.py

deploy-systemd: needs-deploy-systemd binary ## follow docs/admin/deployment.md under systemd, and inject faults; needs root
	$(BIN)/python -m tests.deployment systemd

deploy-images: needs-deploy-images ## build both generated images, and run a bookie from each; needs root and micromamba
	$(BIN)/python -m tests.deployment images

deploy-k8s: needs-deploy-k8s ## apply the generated manifest to a real API server; needs root and micromamba
	$(BIN)/python -m tests.deployment k8s
