"""Builds single entries and journal records, which the product only writes as parts of larger blocks."""

from collections.abc import Sequence

from bkctl.formats import journal
from bkctl.formats.entry import Digester, Payload

_FRAME_BYTES_MAX = 2**31 - 1  # files can hold entries that are too large for the default frame


def pack_entries(
    digester: Digester,
    ledger_id: int,
    first_entry_id: int,
    lac: int,
    length: int,
    payloads: Sequence[Payload],
) -> tuple[list[bytes], int]:
    """Return the entries of `Digester.pack_adds` without their frames, and the ledger's new length."""
    parts, length = digester.pack_adds(
        ledger_id, first_entry_id, lac, length, payloads, frame_bytes_max=_FRAME_BYTES_MAX
    )
    return list(map(b"".join, zip(parts[1::4], parts[2::4], parts[3::4], strict=True))), length


def padding_record(position: int, alignment_bytes: int) -> bytes:
    """Return the padding that extends a flush ending at `position` to a multiple of the alignment.

    A padding record needs 8 bytes. If fewer remain, it extends to the next block boundary.
    """
    return journal.filled(position, alignment_bytes, *journal.filler(journal.VERSION_PADDED, entry_log=False))
