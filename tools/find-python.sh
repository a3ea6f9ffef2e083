#!/bin/sh
# Prints the real path of a CPython that pyproject.toml allows, or names the supported versions and fails.
#
#     tools/find-python.sh [PYTHON]
#
# Without PYTHON, it tries python3, and then each python3.N on the PATH, beginning with the newest.
set -eu
bounds=$(sed -n 's/^requires-python = ">=3\.\([0-9]*\),<3\.\([0-9]*\)".*/\1 \2/p' pyproject.toml)
oldest=${bounds% *}
newest=$((${bounds#* } - 1))

print_if_supported() {
    "$1" -S -c "
import os, sys
if sys.implementation.name != 'cpython' or not (3, $oldest) <= sys.version_info[:2] <= (3, $newest):
    sys.exit(1)
print(os.path.realpath(sys._base_executable))" 2>/dev/null
}

if [ -n "${1-}" ]; then
    print_if_supported "$1" && exit
    problem="$1 is $("$1" -V 2>&1)" || problem="$1 cannot be run"
else
    for python in python3 $(seq -f python3.%g "$newest" -1 "$oldest"); do
        print_if_supported "$python" && exit
    done
    problem="the PATH has none"
fi
supported=3.$oldest
[ "$oldest" = "$newest" ] || supported="$supported to 3.$newest"
echo "bkctl needs CPython $supported, but $problem; install one, or name it with: make PYTHON=FILE" >&2
exit 1
