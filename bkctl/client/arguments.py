"""Checks the types of arguments that applications pass, so that a mistake is reported where it was made."""

import operator
from collections.abc import Iterable, Mapping
from typing import TypeVar

from bkctl.errors import IncorrectParameterError
from bkctl.types import DigestType, LedgerId

T = TypeVar("T")

_STRINGS = (str, bytes, bytearray)


def checked_ledger_id(ledger_id: int) -> LedgerId:
    """Return `ledger_id` as a LedgerId. Raises IncorrectParameterError if it is not an integer."""
    try:
        return LedgerId(operator.index(ledger_id))
    except TypeError:
        raise IncorrectParameterError(f"a ledger id must be an int, not {type(ledger_id).__name__}") from None


def check_bytes(name: str, value: object) -> None:
    """Raise IncorrectParameterError if `value` is not bytes. The message never shows the value."""
    if not isinstance(value, bytes | bytearray | memoryview):
        advice = "; call .encode() on it" if isinstance(value, str) else ""
        raise IncorrectParameterError(f"{name} must be bytes, not {type(value).__name__}{advice}")


def check_collection(name: str, value: object, expected: str = "a list") -> None:
    """Raise IncorrectParameterError for a string, whose characters or bytes would count as the items."""
    if isinstance(value, _STRINGS) and value:
        raise IncorrectParameterError(f"{name} must be {expected}, not {type(value).__name__}")


def payload_list(payloads: Iterable[T]) -> list[T]:
    """Return the payloads as a list. Raises TypeError for a single payload, as `payload_bytes` would."""
    if isinstance(payloads, _STRINGS) and payloads:
        raise TypeError(f"payloads must be a list, not {type(payloads).__name__}; use append() for one")
    return list(payloads)


def payload_bytes(payload: bytes | bytearray | memoryview) -> bytes:
    """Return a payload as bytes. A non-buffer raises TypeError here, where it cannot fail other adds."""
    if type(payload) is bytes:
        return payload
    try:
        return bytes(memoryview(payload))  # bytes(3) would accept a number
    except TypeError:
        advice = "; call .encode() on it" if isinstance(payload, str) else ""
        raise TypeError(f"a payload must be bytes, not {type(payload).__name__}{advice}") from None


def check_ledger_options(
    digest_type: object, password: object, custom_metadata: Mapping[str, bytes] | None
) -> None:
    """Raise IncorrectParameterError if an option of a new ledger has the wrong type."""
    if digest_type not in tuple(DigestType):
        names = ", ".join(f"DigestType.{each.name}" for each in DigestType)
        raise IncorrectParameterError(f"digest_type must be one of {names}, not {digest_type!r}")
    check_bytes("password", password)
    check_collection("custom_metadata", custom_metadata, "a dict")
    for key, value in (custom_metadata or {}).items():
        if not isinstance(key, str):
            raise IncorrectParameterError(f"keys of custom_metadata must be str, not {type(key).__name__}")
        check_bytes(f"custom_metadata[{key!r}]", value)
