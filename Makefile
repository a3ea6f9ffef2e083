# `make demo` and `make test` need only Python and make, and install nothing outside the checkout.
# PYTHON=FILE selects the interpreter of .venv.
#
# This file has the everyday targets, which `make help` lists. All others are in tools/make.
# A comment after ## is a target's help, and ##@ begins a group in `make help-all`.
VENV := .venv
BIN := $(VENV)/bin
READY := $(VENV)/.ready
NATIVE := bkctl/native/_loops.abi3.so # absent if there is no compiler
NATIVE_SOURCES := $(wildcard bkctl/native/*.[ch]) bkctl/native/__init__.py hatch_build.py
LINTED := build/lint/_loops.abi3.so
INSTALL := tools/install-python.sh
# A lock file is complete. Without --no-deps, pip would resolve extras to newer versions and then reject them.
LOCKED := --no-deps --require-hashes -r

# The default tier has one worker for each core, because its tests rarely wait, and every worker collects all of them.
DEFAULT_TIER_WORKERS := $(or $(WORKERS),logical --maxprocesses 4)
WORKERS ?= 4 # twice the cores, because tests spend half of their time waiting for disks and processes
SERIAL := -q --rerun-failed
PARALLEL := $(SERIAL) $(if $(STRICT),--strict-tiers) --dist loadgroup --no-loadscope-reorder -n
PYTEST := $(BIN)/python -m pytest $(PARALLEL)
TIER ?= default,system
CHANGED_TIERS := $(if $(and $(TESTS),$(filter file,$(origin TIER))),,--tier $(TIER)) # TESTS may be in any tier
TIER_TOOLS := $(patsubst %,needs-test-%,$(findstring system,$(TIER)) $(findstring long,$(TIER)))
export UV_CACHE_DIR ?= $(CURDIR)/.cache/uv
export PIP_CACHE_DIR ?= $(CURDIR)/.cache/pip
unexport PYTHONDONTWRITEBYTECODE # so that modules are compiled once, not in every worker and subprocess
unexport OXIA # so that only the targets that pass it on start a real Oxia

.DELETE_ON_ERROR:
.NOTPARALLEL: # so that a missing compiler is installed before `native` runs

##@ Everyday targets

demo: $(READY) ## kill a local bookie under a ledger, then recover and verify
	$(BIN)/bkctl demo

setup: $(READY) ## create .venv with bkctl and its locked dependencies

test: ON_COMPILER_ERROR := || echo "warning: the C extension cannot be compiled, so the tests run without it" >&2
test: $(READY) native ## run the default tier, which needs only Python and make
	$(PYTEST) $(DEFAULT_TIER_WORKERS) --tier default

test-changed: $(READY) $(TIER_TOOLS) native ## run the tests of your changes since BASE=main; REPEAT=5 repeats them under load, and TESTS=PATH selects others
	@tests=$(if $(TESTS),"$(TESTS)",$$($(BIN)/python -m tools.changed_tests $(or $(BASE),main))) || exit; \
	  test -n "$$tests" || { echo "no test concerns the changed files" >&2; exit 0; }; \
	  $(if $(REPEAT),$(BIN)/python -m tools.under_load $(REPEAT)) $(PYTEST) $(WORKERS) $(CHANGED_TIERS) $$tests

test-system: needs-test-system native ## run the slow tests, and those that need ZooKeeper or tools
	$(PYTEST) $(WORKERS) --tier system

lint: needs-lint native $(LINTED) ## check formatting, types, imports, prose and generated files
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	PYTHONPATH=. $(BIN)/lint-imports
	$(BIN)/python -m pytest $(SERIAL) --tier lint tests/lint

check: lint test ## run lint and test; use it before you commit

generate: completions man command-pages command-shapes settings health-codes changes-page faults-page upstream-table screens ## regenerate the man pages, completions and reference pages

docs: $(VENV)-docs/.ready ## build the manual in build/site
	$(VENV)-docs/bin/mkdocs build --strict

ci: $(READY) ## run the checks of every commit, as .ci/run does
	STRICT=1 $(BIN)/python -m tools.suites ci

clean: ## delete the virtual environments, caches and build results
	rm -rf $(VENV) $(VENV)-dist $(VENV)-docs $(VENV)-lowest .cache/pip .cache/uv \
	  .import_linter_cache .mypy_cache .ruff_cache .pytest_cache .hypothesis build dist

help: ## list these targets; `make help-all` lists all
	@awk -f tools/make/help.awk Makefile

help-all:
	@awk -f tools/make/help.awk $(MAKEFILE_LIST)

include tools/make/suites.mk tools/make/bench.mk tools/make/generate.mk tools/make/release.mk tools/make/setup.mk

.PHONY: FORCE $(TOOL_TARGETS) $(shell sed -n 's/^\([a-z][a-z0-9-]*\):.*/\1/p' $(MAKEFILE_LIST))
