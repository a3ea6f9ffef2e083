"""Converts the results of `bkctl.operations.status` to output rows."""

from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from bkctl.runtime.timestamps import iso_time

if TYPE_CHECKING:
    from bkctl.operations import AutorecoveryStatus, GcStatus


def status_row(status: "AutorecoveryStatus | GcStatus") -> dict[str, Any]:
    """Return the fields of a status, with each time `NAME_ms` as the ISO text `NAME`."""
    return {
        name.removesuffix("_ms"): iso_time(value) if name.endswith("_ms") and value is not None else value
        for name, value in asdict(status).items()
    }
