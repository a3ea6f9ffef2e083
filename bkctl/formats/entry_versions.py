"""Decides whether two byte strings with the same ids are versions of one entry.

A writer resends the same bytes. A recovery or a resumed import packs the payload again, with another LAC and
therefore another digest. Versions thus agree only in their payload and in the ledger's length.
"""

from bkctl.errors import DigestMatchError
from bkctl.formats.entry import (
    DIGEST_BYTES,
    HEADER_BYTES,
    LEDGER_LENGTH,
    Digester,
    keyless_digests,
    read_header,
)
from bkctl.types import DigestType


def is_version_of(stored: bytes, added: bytes, digester: Digester | None = None) -> bool:
    """Return whether `added` is the entry that `stored` is, or was before it became corrupt.

    An entry does not name its digest type, so only a matching CRC shows where its payload begins. Without the
    ledger's `digester`, the result is therefore also False if the bytes do not decide.
    """
    if stored == added:
        return True
    if digester is not None:
        if not _is_intact(added, digester):
            return False
        return not _is_intact(stored, digester) or has_same_content(stored, added, digester.digest_bytes)
    stored_type, added_type = keyless_digests([stored, added])
    if added_type is None:
        return stored_type is None and has_same_content(stored, added, 0)
    digest_bytes = DIGEST_BYTES[added_type]
    digest = slice(HEADER_BYTES, HEADER_BYTES + digest_bytes)
    if stored_type is None and stored[digest] == added[digest]:
        return True  # the stored digest was computed from the added bytes
    return has_same_content(stored, added, digest_bytes)


def is_intact_version_of(stored: bytes, added: bytes, digester: Digester | None = None) -> bool | None:
    """Return whether both are intact versions of one entry, or None if only the `digester` could decide."""
    if stored == added:
        return True
    if digester is not None:
        are_intact = _is_intact(stored, digester) and _is_intact(added, digester)
        return are_intact and has_same_content(stored, added, digester.digest_bytes)
    stored_type, added_type = keyless_digests([stored, added])
    if stored_type != added_type:
        return False
    if added_type is None:
        return None
    return has_same_content(stored, added, DIGEST_BYTES[added_type])


def may_be_version_with_mac(stored: bytes, added: bytes) -> bool:
    """Return whether both are versions of one entry, provided that their ledger has MACs."""
    return has_same_content(stored, added, DIGEST_BYTES[DigestType.MAC]) and keyless_digests([added]) == [
        None
    ]


def has_same_content(stored: bytes, added: bytes, digest_bytes: int) -> bool:
    """Return whether two entries differ at most in their LAC and digest."""
    payload = slice(HEADER_BYTES + digest_bytes, None)
    return (
        len(stored) == len(added)
        and stored[LEDGER_LENGTH] == added[LEDGER_LENGTH]
        and stored[payload] == added[payload]
    )


def _is_intact(entry: bytes, digester: Digester) -> bool:
    try:
        header = read_header(entry)
        digester.open_entry(entry, header.ledger_id, header.entry_id)
    except DigestMatchError:
        return False
    return True
