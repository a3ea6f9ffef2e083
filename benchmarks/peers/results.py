"""Stores the results of a campaign, so that it can be resumed."""

import json
from pathlib import Path

from benchmarks.peers.clients import Row

_NAME = "campaign.jsonl"


def load(home: Path) -> list[Row]:
    """Return the latest result of each measurement, without a line that a crash has cut short."""
    latest = {}
    for line in _complete_lines(home).splitlines():
        row = json.loads(line)
        key = row["run"], row["contender"], row["cell"]
        latest.pop(key, None)  # so that the results remain in the order of their measurement
        latest[key] = row
    return list(latest.values())


def append(home: Path, row: Row) -> None:
    with (home / _NAME).open("ab") as file:
        file.truncate(len(_complete_lines(home)))
        file.write(json.dumps(row).encode() + b"\n")


def require_same(home: Path, identity: Row) -> None:
    """Raise AssertionError if a valid result in `home` has another value for a key of `identity`."""
    for row in load(home):
        for key, value in identity.items() if "error" not in row else ():
            earlier = row["identity"].get(key, value)
            assert earlier == value, (
                f"{home} has results with {key} {earlier}, not {value}; use another directory"
            )


def _complete_lines(home: Path) -> bytes:
    data = (home / _NAME).read_bytes() if (home / _NAME).exists() else b""
    return data[: data.rfind(b"\n") + 1]
