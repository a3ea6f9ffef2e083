#!/bin/sh
# Installs packages into a virtual environment with uv, or with pip if uv is missing or fails.
#
#     tools/install-python.sh VENV ARGUMENT...
#
# Both installers get the same arguments, so both check the hashes of a lock file. Those in .venv are preferred to
# those on the PATH. The exit code is 127 if there is no installer.
set -eu
python=$1/bin/python
shift
uv=$(command -v .venv/bin/uv || command -v uv || true)
pip=$(command -v .venv/bin/pip || command -v pip3 || command -v pip || true)
if [ -z "$uv$pip" ]; then
    echo "cannot install packages, because this Python lacks ensurepip, and the PATH has neither pip nor uv;" \
        "install one of them (on Debian, python3-venv), or name another Python with: make PYTHON=FILE" >&2
    exit 127
fi
if [ -n "$uv" ]; then
    # uv does not read pip's configuration, which may name a mirror.
    index=${PIP_INDEX_URL:-$("$pip" config get global.index-url 2>/dev/null || true)}
    "$uv" pip install --quiet --python "$python" ${index:+--default-index "$index"} "$@" && exit
    [ -n "$pip" ] || exit 1
    echo "uv has failed; installing with pip instead" >&2
fi
exec "$pip" --python "$python" install --quiet --disable-pip-version-check "$@"
