"""Remembers where the last scan of a cluster's ledgers stopped, so that the next scan resumes there.

`$XDG_STATE_HOME/bkctl/passes.json` contains `{METADATA URI: [FIRST UNREAD LEDGER, [CORRUPT LEDGER, ...]]}`.
Without the file, a scan starts at the first ledger.
"""

import json
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from bkctl.runtime.files import replace_file
from bkctl.runtime.user_directories import user_directory

if TYPE_CHECKING:
    from bkctl.monitoring.ledger_scan import ScanPosition

_FILE_BYTES_MAX = 1 << 20


def read_position(uri: str) -> "ScanPosition":
    from bkctl.monitoring.ledger_scan import ScanPosition

    try:
        first, damaged = _read()[uri]
        return ScanPosition(int(first), tuple(map(int, damaged)))
    except (KeyError, TypeError, ValueError):
        return ScanPosition()


def save_position(uri: str, position: "ScanPosition") -> None:
    """Save the position, ignoring I/O errors."""
    positions = _read()
    if position.ledger_id:
        positions[uri] = [position.ledger_id, list(position.damaged)]
    elif positions.pop(uri, None) is None:
        return
    path = _path()
    with suppress(OSError):
        path.parent.mkdir(parents=True, exist_ok=True)
        replace_file(path, json.dumps(positions), 0o666, sync=False)


def _path() -> Path:
    return user_directory("state") / "passes.json"


def _read() -> dict[str, Any]:
    try:
        with _path().open("rb") as file:
            found = json.loads(file.read(_FILE_BYTES_MAX))
    except (OSError, ValueError, RecursionError):
        return {}
    return found if isinstance(found, dict) else {}
