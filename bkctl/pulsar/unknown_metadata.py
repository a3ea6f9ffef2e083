"""Distinguishes Pulsar metadata that is valid but unknown, as from a newer release, from corrupt metadata."""

from collections.abc import Callable
from typing import Protocol

from bkctl.errors import CorruptDataError, RefusedError

UnknownHandler = Callable[[str], None]
"""Receives the description of an unknown node or field. It may raise UnknownMetadataError."""


class UnknownMetadataError(RefusedError):
    """A node or field is not known, so the ledgers that it may reference cannot be determined."""

    def __init__(self, description: str) -> None:
        super().__init__(f"{description}; bkctl interprets the metadata of Pulsar up to 5.0.2")


class Decoder[T](Protocol):
    """A function of `managed_ledgers`, which rejects unknown fields if `complete` is set."""

    def __call__(self, data: bytes, *, complete: bool) -> T: ...


def reject(description: str) -> None:
    """Raise UnknownMetadataError; this is the handler for results that must be complete."""
    raise UnknownMetadataError(description)


def ignore(description: str) -> None:
    """Do nothing; this is the handler for results that unknown metadata cannot make wrong."""


def decode_known[T](decode: Decoder[T], data: bytes, source: str, on_unknown: UnknownHandler) -> T:
    """Decode the known fields, and report the first unknown one. Raises CorruptDataError with `source`."""
    try:
        return decode(data, complete=True)
    except CorruptDataError as error:
        unknown = f"{source}: {error}"
    try:
        known = decode(data, complete=False)
    except CorruptDataError as error:
        raise CorruptDataError(f"{source}: {error}") from error
    on_unknown(unknown)
    return known
