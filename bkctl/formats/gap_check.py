"""The node that records the progress of autorecovery's gap check.

It is a JSON object whose keys are the fields of `GapCheckProgress`. Unknown keys are ignored.
"""

import json
from typing import Any, NamedTuple

from bkctl.errors import CorruptDataError
from bkctl.formats.bounded_json import parse_json

RANGES_MAX = 2_000
_NODE_BYTES_MAX = 1_000_000


class GapCheckProgress(NamedTuple):
    """A ledger needs no check if it was created before `scanned_ms`, and its id is in neither of the others.

    Attributes:
        unchecked: Ascending ranges of ledger ids, as (first, last). They may include checked ledgers.
        next_id: The ledgers from this id on have not been listed.
        scanned_ms: When the last scan of all ledgers began, on the metadata store's clock.
        ledgers: The approximate number of ledgers, which determines when the next scan is due.
    """

    unchecked: tuple[tuple[int, int], ...]
    next_id: int
    scanned_ms: int
    ledgers: int


def encode(progress: GapCheckProgress) -> bytes:
    return json.dumps(progress._asdict(), separators=(",", ":")).encode()


def decode(data: bytes) -> GapCheckProgress:
    """Decode the node. Raises CorruptDataError."""
    if len(data) > _NODE_BYTES_MAX:
        raise CorruptDataError(f"it has more than {_NODE_BYTES_MAX:,} bytes")
    try:
        document = parse_json(data)
        unchecked = tuple((_number(first), _number(last)) for first, last in document["unchecked"])
        ends = [end for each in unchecked for end in each]
        if ends != sorted(ends):
            raise ValueError("its ranges do not ascend")
        return GapCheckProgress(unchecked, *(_number(document[key]) for key in GapCheckProgress._fields[1:]))
    except KeyError as error:
        raise CorruptDataError(f"the key {error} is missing") from None
    except (TypeError, ValueError) as error:
        raise CorruptDataError(f"it is malformed: {error}") from None


def _number(value: Any) -> int:
    if type(value) is not int or not 0 <= value <= 1 << 63:
        raise ValueError(f"{str(value)[:40]!r} is not a valid number")
    return value
