#!/bin/sh
# Installs packages into a virtual environment with uv, or with pip if uv is missing or fails.
#
#     tools/install-python.sh VENV ARGUMENT...
#
# Both installers get the same arguments, so both check the hashes of a lock file.
set -eu
tools=$(dirname "$0")/../.venv/bin
python=$1/bin/python
shift
if [ -x "$tools/uv" ]; then
    # uv does not read pip's configuration, which may name a mirror.
    index=${PIP_INDEX_URL:-$("$tools/pip" config get global.index-url 2>/dev/null || true)}
    "$tools/uv" pip install --quiet --python "$python" ${index:+--default-index "$index"} "$@" && exit
    echo "uv has failed; installing with pip instead" >&2
fi
exec "$tools/pip" --python "$python" install --quiet --disable-pip-version-check "$@"
