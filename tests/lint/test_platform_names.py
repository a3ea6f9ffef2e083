"""The fallbacks for macOS do not hide a name that this build of Python lacks on Linux.

conda-forge's Python, which the one file bundles, is built with old headers, so it lacks some newer names.
"""

import importlib
import re
from pathlib import Path

import bkctl

_MODULE = "(errno|fcntl|mmap|os|resource|select|signal|socket)"
_USES = re.compile(rf'(?<![\w.]){_MODULE}\.([A-Z][A-Z_]+)\b|\b(?:has|get)attr\({_MODULE}, "(\w+)"')
_ONLY_ON_MACOS = {"fcntl.F_FULLFSYNC", "fcntl.F_NOCACHE"}


def test_this_python_has_every_constant_and_optional_function_that_the_source_names():
    used = {
        tuple(filter(None, groups))
        for path in Path(bkctl.__file__).parent.rglob("*.py")
        for groups in _USES.findall(path.read_text())
    }
    missing = {
        f"{module}.{name}" for module, name in used if not hasattr(importlib.import_module(module), name)
    }
    assert missing == _ONLY_ON_MACOS
