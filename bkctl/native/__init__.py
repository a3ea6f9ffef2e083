"""The optional C extension, which implements the loops that run once per entry.

A function decorated with `loop` has a C counterpart in this directory, with the same name, arguments and
results. If bkctl was installed without a compiler, the Python function runs instead. Both pass the same
tests. `BKCTL_NATIVE=0` selects the Python implementations. `extension` has the compiled names that have no
Python form.

`hatch_build.py` compiles this directory when bkctl is built or installed.
"""

import importlib
import os
import zlib
from collections.abc import Callable
from typing import Any

DISABLED = "BKCTL_NATIVE=0 disables it"

python_implementations: dict[str, Callable[..., Any]] = {}
"""The Python implementation of each loop, by name."""


def checksum() -> str:
    """Return a checksum of the C sources, so that a stale binary, as after a `git pull`, is ignored."""
    directory, total = os.path.dirname(__file__), 0
    for name in sorted(os.listdir(directory)):
        if name.endswith((".c", ".h")):
            with open(os.path.join(directory, name), "rb") as file:
                total = zlib.crc32(file.read(), total)
    return f"{total:08x}"


def _load() -> tuple[object | None, str]:
    """Return the extension and an empty string, or None and the reason why it is not used.

    The type is not `ModuleType`, because mypy treats every attribute of that as `Any`.
    """
    if os.environ.get("BKCTL_NATIVE") == "0":
        return None, DISABLED
    try:
        found = importlib.import_module("bkctl.native._loops")
        if getattr(found, "CHECKSUM", "") != checksum():
            return None, "it was compiled from other sources"
    except ModuleNotFoundError:
        return None, "it was not compiled when bkctl was installed"
    except (ImportError, OSError) as error:
        return None, f"it cannot be loaded: {error}"
    return found, ""


compiled, fallback_reason = _load()


def loop[Loop: Callable[..., Any]](function: Loop) -> Loop:
    """Replace `function` with its compiled counterpart, if there is one."""
    python_implementations[function.__name__] = function
    chosen: Loop = getattr(compiled, function.__name__, function)
    return chosen
