"""Provides the function `crc32c`, without running the `__init__` of the package that contains it.

That `__init__` looks up its version with `importlib.metadata` and imports a command-line tool, which takes
ten times as long as loading the extension module.
"""

import importlib
import importlib.util
from collections.abc import Callable
from importlib.machinery import PathFinder
from types import ModuleType

_PACKAGE = "crc32c"
_EXTENSION = "crc32c._crc32c"


def _load_module() -> ModuleType:
    """Return the extension module, or the package if it no longer has the function there."""
    package = importlib.util.find_spec(_PACKAGE)
    spec = package and PathFinder.find_spec(_EXTENSION, package.submodule_search_locations or [])
    if spec and spec.loader:
        module = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
        if hasattr(module, "crc32c"):
            return module
    return importlib.import_module(_PACKAGE)


crc32c: Callable[..., int] = _load_module().crc32c
"""`crc32c(data, value=0)` returns the checksum of `data`, continuing from `value`."""
