#!/bin/sh
# Keeps .venv on a supported interpreter, which is PYTHON if that is given.
#
#     tools/venv.sh check [PYTHON]      fails if .venv must be created
#     tools/venv.sh prepare [PYTHON]    creates it in that case
set -eu
requested=${2-}

is_usable() {
    current=$(tools/find-python.sh .venv/bin/python) || return
    [ -z "$requested" ] || [ "$current" = "$(tools/find-python.sh "$requested")" ] || return
    # Scripts and the editable installation contain absolute paths, so an environment cannot be moved.
    grep -qF " $(pwd -P)/.venv" .venv/pyvenv.cfg || return
    # If the interpreter was upgraded in place, the packages are in the directory of its former version.
    [ -d "$(.venv/bin/python -c 'import site; print(site.getsitepackages()[0])')" ]
}

case $1 in
check)
    is_usable 2>/dev/null
    ;;
prepare)
    if ! is_usable 2>/dev/null; then
        python=$(tools/find-python.sh "$requested")
        echo "creating .venv with $python"
        rm -f .venv/.ready .venv/pyvenv.cfg # first, so that an interrupted deletion is repeated
        rm -rf .venv # because venv would keep the links to another interpreter
        "$python" -m venv --without-pip .venv
    fi
    # Debian has ensurepip in a separate package. Without it, install-python.sh uses another installer.
    if [ ! -e .venv/bin/pip ] && .venv/bin/python -c 'import ensurepip' 2>/dev/null; then
        .venv/bin/python -I -m ensurepip --default-pip >/dev/null
    fi
    ;;
*)
    echo "usage: $0 check|prepare [PYTHON]" >&2
    exit 2
    ;;
esac
