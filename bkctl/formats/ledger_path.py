"""Converts between ledger ids and metadata paths, for each ledger manager.

A path is the zero-padded decimal id split into components, with an `L` before the last one:

    flat                10 digits   L0123456789
    legacyhierarchical  2-4-4       01/2345/L6789
    longhierarchical    3-4-4-4-4   000/0000/0001/2345/L6789
    hierarchical        2-4-4 below id 2**31 - 1, 3-4-4-4-4 from there on

Source: upstream StringUtils and the ledger managers.
"""

import enum
import re
from collections.abc import Iterable
from functools import cache
from typing import NamedTuple

from bkctl.errors import CorruptDataError, IncorrectParameterError
from bkctl.types import LedgerId

LEDGER_ID_MAX = LedgerId((1 << 63) - 1)
HYBRID_BOUNDARY = (1 << 31) - 1  # the first id in long form: 2**31 - 1, not 2**31. Do not change

SPECIAL_CHILDREN = frozenset(
    {"available", "cookies", "LAYOUT", "INSTANCEID", "underreplication", "idgen", "idgen-long"}
)


class Shape(NamedTuple):
    """A way to split an id into path components. `digits` holds the length of each component."""

    digits: tuple[int, ...]

    @property
    def total_digits(self) -> int:
        return sum(self.digits)

    def relative_path(self, ledger_id: int) -> str:
        text = str(ledger_id).zfill(sum(self.digits))
        path, start = "", 0
        for length in self.digits[:-1]:
            path += text[start : start + length] + "/"
            start += length
        return f"{path}L{text[start:]}"

    def pieces(self, depth: int, names: list[str]) -> list[str]:
        """Return the names that are valid components at `depth`."""
        return list(filter(_piece_pattern(self, depth).fullmatch, names))

    def is_piece(self, depth: int, name: str) -> bool:
        """Return whether `name` is a valid component at `depth`, where 0 is directly below the root."""
        return _piece_pattern(self, depth).fullmatch(name) is not None


@cache
def _piece_pattern(shape: Shape, depth: int) -> re.Pattern[str]:
    return re.compile(f"{'L' if depth == len(shape.digits) - 1 else ''}[0-9]{{{shape.digits[depth]}}}")


FLAT_SHAPE = Shape((10,))
SHORT_SHAPE = Shape((2, 4, 4))
LONG_SHAPE = Shape((3, 4, 4, 4, 4))
_SHORT_IDS_END = 10**SHORT_SHAPE.total_digits


class ManagerType(enum.Enum):
    """A ledger manager, by its name in a metadata service URI."""

    HIERARCHICAL = "hierarchical"
    LONG_HIERARCHICAL = "longhierarchical"
    FLAT = "flat"
    LEGACY_HIERARCHICAL = "legacyhierarchical"  # only in LAYOUT, never in a URI

    @property
    def shapes(self) -> tuple[Shape, ...]:
        """The path shapes of this manager, ordered by the ids that they hold."""
        return _SHAPES[self]

    @property
    def has_long_ids(self) -> bool:
        """Whether this manager continues with ranges of 64-bit ids after its 31-bit ids."""
        return LONG_SHAPE in self.shapes


_SHAPES = {
    ManagerType.HIERARCHICAL: (SHORT_SHAPE, LONG_SHAPE),
    ManagerType.LONG_HIERARCHICAL: (LONG_SHAPE,),
    ManagerType.FLAT: (FLAT_SHAPE,),
    ManagerType.LEGACY_HIERARCHICAL: (SHORT_SHAPE,),
}


def ledger_path(root: str, manager: ManagerType, ledger_id: LedgerId) -> str:
    """Return the path of a ledger's metadata. Raises IncorrectParameterError if the id has no path.

    `legacyhierarchical` supports only ten digits. Upstream truncates longer ids, which makes them collide.
    """
    if not 0 <= ledger_id <= LEDGER_ID_MAX:
        raise IncorrectParameterError(f"ledger id {ledger_id} is not in 0 .. 2**63 - 1")
    shape = manager.shapes[-1] if ledger_id >= HYBRID_BOUNDARY else manager.shapes[0]
    if shape is SHORT_SHAPE and ledger_id >= _SHORT_IDS_END:
        raise IncorrectParameterError(f"ledger id {ledger_id} has more than 10 digits ({manager.value})")
    return f"{root}/{shape.relative_path(ledger_id)}"


def ledger_paths(root: str, manager: ManagerType, ledger_ids: Iterable[LedgerId]) -> list[str]:
    """Return the `ledger_path` of each id. Neighbouring ids share the work, so this is much faster."""
    paths, prefix, first, end = [], "", 0, 0
    for ledger_id in ledger_ids:
        if not first <= ledger_id < end:  # the ids whose paths differ only in the last four digits
            prefix, first = ledger_path(root, manager, ledger_id)[:-4], ledger_id - ledger_id % 10_000
            if ledger_id < HYBRID_BOUNDARY:
                end = min(first + 10_000, HYBRID_BOUNDARY)
            else:
                first, end = max(first, HYBRID_BOUNDARY), min(first + 10_000, LEDGER_ID_MAX + 1)
        paths.append(f"{prefix}{ledger_id % 10_000:04d}")
    return paths


def check_creatable(manager: ManagerType, ledger_id: LedgerId) -> None:
    """Raise IncorrectParameterError for an id that Apache BookKeeper's tools would not list."""
    if manager is ManagerType.FLAT and len(str(ledger_id)) > FLAT_SHAPE.total_digits:
        raise IncorrectParameterError(f"ledger id {ledger_id} has more than 10 digits (flat)")


_RELATIVE_PATH = re.compile(r"(?:[0-9]{2,4}/){0,4}L[0-9]{4,19}")


def parse_ledger_path(root: str, manager: ManagerType, path: str) -> LedgerId:
    """Return the ledger id of `path`. Raises CorruptDataError if it is not the path of a ledger."""
    relative = path.removeprefix(root + "/")
    if relative != path and _RELATIVE_PATH.fullmatch(relative):
        number = int(relative.replace("/", "").replace("L", ""))
        if number <= LEDGER_ID_MAX:
            ledger_id = LedgerId(number)
            try:
                if ledger_path(root, manager, ledger_id) == path:
                    return ledger_id
            except IncorrectParameterError:
                pass
    raise CorruptDataError(f"{path} is not the path of a ledger ({manager.value} below {root})")


def is_special_child(name: str) -> bool:
    """Return whether a child of the root is a BookKeeper node that holds no ledgers."""
    return name in SPECIAL_CHILDREN or name.startswith("ID-")


def is_ledger_child(manager: ManagerType, name: str) -> bool:
    """Return whether a child of the root is a ledger (flat layout) or an ancestor of ledgers."""
    return any(shape.is_piece(0, name) for shape in manager.shapes)
