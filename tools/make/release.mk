# The packages and the lock files; see "Releases" in CONTRIBUTING.md.

##@ Releases

binary: needs-binary $(READY) ## build this architecture's one-file executable and its archive in dist/; needs micromamba
	$(BIN)/python -m tools.binary.build

dist: needs-dist $(VENV)-dist/.ready ## build the sdist, the manylinux wheel, the files of `make binary` and their checksums in dist/
	rm -rf dist build/dist
	$(VENV)-dist/bin/pyproject-build --outdir build/dist
	@# auditwheel fails if the wheel lacks the extension, or needs a newer C library.
	PATH="$$PWD/$(VENV)-dist/bin:$$PATH" auditwheel repair --plat manylinux_2_17_$$(uname -m) -w dist build/dist/*.whl
	mv build/dist/*.tar.gz dist
	$(VENV)-dist/bin/twine check --strict dist/*
	$(BIN)/python -m tools.binary.build
	cd dist && sha256sum bkctl-* > SHA256SUMS

dist-test: needs-dist-test dist ## try the one file, the wheel, the sdist, HEAD and the client alone in clean environments
	unshare --net sh -c 'ip link set lo up && $(BIN)/python -m pytest -v tests/distribution/test_binary.py'
	$(BIN)/python -m pytest -v tests/distribution/test_install.py

cross: needs-cross ## compile the extension for ARM64 and musl, and test it with qemu-user; needs root and micromamba on x86-64 Debian
	$(BIN)/python -m pytest -v -rP tests/distribution/test_cross.py

$(VENV)-dist/.ready: $(READY)
	$(BIN)/python -m venv --clear $(VENV)-dist
	$(VENV)-dist/bin/pip install --quiet --disable-pip-version-check 'pip>=25.1'
	$(VENV)-dist/bin/pip install --quiet --disable-pip-version-check --group dist
	@touch $@

lock: $(READY) ## pin the newest versions that pyproject.toml allows
	$(BIN)/uv pip compile --quiet --upgrade --universal --python-version 3.14 --generate-hashes \
	  --no-emit-index-url --no-annotate --group dev pyproject.toml -o requirements.lock
	$(BIN)/uv pip compile --quiet --upgrade --universal --python-version 3.14 --generate-hashes \
	  --no-emit-index-url --no-annotate --group installer -o requirements-uv.lock

docs-lock: $(READY) ## pin the newest versions of the tools that build the manual
	$(BIN)/uv pip compile --quiet --upgrade --universal --python-version 3.14 --generate-hashes \
	  --no-emit-index-url --no-annotate --group docs -o requirements-docs.lock
