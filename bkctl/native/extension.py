"""The compiled names that have no Python form, with the types and contracts of `_loops.pyi`.

A function or class is None if the extension is not used, or lacks it on this platform. A constant that limits
such a function is then 0.
"""

import sys
from typing import TYPE_CHECKING

from bkctl.native import compiled

if TYPE_CHECKING:
    from bkctl.native import _loops
else:
    _loops = compiled

_LOADED = compiled is not None
_ON_LINUX = _LOADED and sys.platform == "linux"

NEIGHBOURS = _loops.NEIGHBOURS if _LOADED else 66  # the Python forms work with any number
REQUESTS_MAX = _loops.REQUESTS_MAX if _LOADED else 0

serve_reads = _loops.serve_reads if _LOADED else None
fetch_reads = _loops.fetch_reads if _LOADED else None

prepare_fetch = _loops.prepare_fetch if _ON_LINUX else None
read_parts = _loops.read_parts if _ON_LINUX else None
receive_adds = _loops.receive_adds if _ON_LINUX else None
receive_buffer = _loops.receive_buffer if _ON_LINUX else None
respond_to_adds = _loops.respond_to_adds if _ON_LINUX else None
write_sliced = _loops.write_sliced if _ON_LINUX else None
GroupQueue = _loops.GroupQueue if _ON_LINUX else None
JobQueue = _loops.JobQueue if _ON_LINUX else None
Outbox = _loops.Outbox if _ON_LINUX else None
