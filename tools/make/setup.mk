# The environment, the C extension and the tools, which other targets request as they need them.
TOOL_TARGETS := chromium compiler iproute2 kerberos maven shells ssh tmux validators zookeeper

##@ Set-up

native: $(NATIVE) ## compile bkctl/native; does nothing without a compiler, and fails with one that lacks C23

$(NATIVE): $(NATIVE_SOURCES) | $(READY)
	@$(BIN)/python hatch_build.py $(ON_COMPILER_ERROR)

$(LINTED): $(NATIVE_SOURCES) tools/make/setup.mk $(READY)
	@mkdir -p $(@D)
	CFLAGS="-Wall -Wextra -Wconversion -Werror" $(BIN)/python hatch_build.py $@

$(READY): pyproject.toml requirements.lock requirements-uv.lock $(shell tools/venv.sh check "$(PYTHON)" || echo FORCE)
	@tools/venv.sh prepare "$(PYTHON)"
	@$(INSTALL) $(VENV) $(LOCKED) requirements-uv.lock \
	  || { test $$? != 127 && echo "uv is not available; installing without it, which takes longer" >&2; }
	$(INSTALL) $(VENV) $(LOCKED) requirements.lock
	$(INSTALL) $(VENV) --no-deps --no-build-isolation -e .
	$(BIN)/python -m compileall -q bkctl # commands start 25% faster, even if Python cannot write bytecode later
	@touch $@

$(VENV)-docs/.ready: requirements-docs.lock $(READY)
	$(BIN)/python -m venv --clear --without-pip $(VENV)-docs
	$(INSTALL) $(VENV)-docs $(LOCKED) $<
	@touch $@

# Installs the tools that tools/prerequisites.py lists for a target, or names all missing ones and fails.
needs-%: $(READY) FORCE
	@OXIA="$(OXIA)" $(BIN)/python -m tools.install $*

$(TOOL_TARGETS): %: needs-%
