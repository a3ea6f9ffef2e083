"""Applies `fixed_disk` in every Python process that has this directory on its PYTHONPATH."""

import os
import sys

import fixed_disk

os.statvfs = fixed_disk.statvfs

# Python loads only the first module of this name, but `make coverage` has one too.
sys.path.remove(os.path.dirname(__file__))
_this = sys.modules.pop(__name__)
try:
    import sitecustomize  # noqa: F401
except ModuleNotFoundError:
    sys.modules[__name__] = _this
