"""Converts the plain values that programs pass to operations into checked arguments."""

from collections.abc import Iterable

from bkctl.client.arguments import check_collection, checked_ledger_id
from bkctl.errors import IncorrectParameterError
from bkctl.types import LedgerId

_ID_MAX = (1 << 63) - 1


def valid_ledger_id(ledger_id: int) -> LedgerId:
    """Return the id. Raises IncorrectParameterError unless it is an integer from 0 to 2**63 - 1."""
    checked = checked_ledger_id(ledger_id)
    if not 0 <= checked <= _ID_MAX:
        raise IncorrectParameterError(f"a ledger id must be between 0 and 2^63-1, not {checked}")
    return checked


def ledger_id_list(ledger_ids: Iterable[int]) -> list[LedgerId]:
    """Return the ids in their order, without duplicates. Raises IncorrectParameterError."""
    check_collection("the ledger ids", ledger_ids, "a list of int")
    return list(dict.fromkeys(map(valid_ledger_id, ledger_ids)))


def string_list(names: Iterable[str]) -> list[str]:
    """Return the names as a list. A single string counts as one name, not as a sequence of characters."""
    if isinstance(names, str):
        return [names]
    check_collection("the names", names, "a str or a list of str")
    return list(names)
