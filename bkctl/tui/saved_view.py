"""Saves a screen's rows to a file: as JSON with all their data, or as CSV with the table's columns."""

import csv
import io
import json
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from bkctl.errors import BadInputError
from bkctl.runtime.files import open_private

ENDINGS = (".json", ".csv")


def proposed_name(what: str, taken_ms: int, ending: str) -> str:
    """Return a file name such as `bkctl-bookies-20260101-120000.json`, with the snapshot's time in UTC."""
    moment = time.strftime("%Y%m%d-%H%M%S", time.gmtime(taken_ms // 1000))
    return f"bkctl-{what}-{moment}{ending}"


def as_json(place: str, cluster: str, taken_ms: int, items: Sequence[Any]) -> str:
    document = {
        "apiVersion": "bkctl/v1",
        "kind": "TopView",
        "screen": place,
        "cluster": cluster,
        "taken_ms": taken_ms,
        "items": list(items),
    }
    return json.dumps(document, indent=2) + "\n"


def as_csv(columns: Sequence[str], rows: Sequence[Sequence[Any]]) -> str:
    """Format rows as CSV, in which unknown values are empty."""
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(columns)
    writer.writerows([_cell(value) for value in row] for row in rows)
    return text.getvalue()


def resolve_path(path: Path) -> Path:
    """Expand `~`, and make the path absolute. Raises BadInputError."""
    if "\0" in str(path):
        raise BadInputError("a file name cannot contain a null character")
    try:
        return path.expanduser().absolute()
    except RuntimeError:
        raise BadInputError(f"{path.parts[0]} names no home directory; specify another file") from None
    except FileNotFoundError:
        raise BadInputError("the working directory no longer exists") from None


def write_new(path: Path, text: str) -> None:
    """Write a new file, and delete it if the write fails. Raises BadInputError if it exists, or OSError."""
    try:
        file = open(path, "x", encoding="utf-8", opener=open_private)  # noqa: SIM115  # closed below
    except FileExistsError:
        raise BadInputError(f"{path} exists; specify another file") from None
    try:
        with file:
            file.write(text)
    except OSError:
        path.unlink(missing_ok=True)
        raise


def _cell(value: Any) -> Any:
    return " ".join(map(str, value)) if isinstance(value, tuple) else value
