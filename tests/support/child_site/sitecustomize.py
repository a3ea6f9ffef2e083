"""Applies `fixed_disk` and `local_network` in every Python process with this directory on its PYTHONPATH."""

import os
import sys

import fixed_disk
import local_network

os.statvfs = fixed_disk.statvfs
local_network.install()

# Python loads only the first module of this name, but `make coverage` has one too.
sys.path.remove(os.path.dirname(__file__))
_this = sys.modules.pop(__name__)
try:
    import sitecustomize  # noqa: F401
except ModuleNotFoundError:
    sys.modules[__name__] = _this
