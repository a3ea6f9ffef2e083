"""Remembers where the last scan of a cluster's ledgers stopped, so that the next scan resumes there.

`$XDG_STATE_HOME/bkctl/passes.json` contains `{INSTANCE ID: [FIRST UNREAD LEDGER, [CORRUPT LEDGER, ...]]}`.
A cluster without an id is listed by its URI. Without the file, a scan starts at the first ledger.
"""

import json
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from bkctl.runtime.files import create_private_directory, replace_file
from bkctl.runtime.user_directories import user_directory

if TYPE_CHECKING:
    from bkctl.monitoring.ledger_scan import ScanPosition

_FILE_BYTES_MAX = 1 << 20


def read_position(cluster: str) -> "ScanPosition":
    from bkctl.monitoring.ledger_scan import ScanPosition

    try:
        first, damaged = _read()[cluster]
        return ScanPosition(int(first), tuple(map(int, damaged)))
    except KeyError, TypeError, ValueError:
        return ScanPosition()


def save_position(cluster: str, position: "ScanPosition") -> None:
    """Save the position, ignoring I/O errors."""
    positions = _read()
    if position.ledger_id:
        positions[cluster] = [position.ledger_id, list(position.damaged)]
    elif positions.pop(cluster, None) is None:
        return
    path = _path()
    with suppress(OSError):
        create_private_directory(path.parent)
        replace_file(path, json.dumps(positions), sync=False)


def _path() -> Path:
    return user_directory("state") / "passes.json"


def _read() -> dict[str, Any]:
    try:
        with _path().open("rb") as file:
            found = json.loads(file.read(_FILE_BYTES_MAX))
    except OSError, ValueError, RecursionError:
        return {}
    return found if isinstance(found, dict) else {}
