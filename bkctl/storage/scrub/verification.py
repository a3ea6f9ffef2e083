"""Decides whether suspect entries are corrupt, by reading each from the location that the index has now."""

import enum
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from bkctl.errors import CorruptDataError, DigestMatchError
from bkctl.formats.entry import Digester
from bkctl.formats.index import unpack_entry_key
from bkctl.formats.record_scan import has_crc
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import Fs
from bkctl.storage.scrub.index_search import look_up
from bkctl.storage.scrub.uncached import UncachedEntryReader


class FaultKind(enum.Enum):
    """What is wrong with a replica."""

    CORRUPT = enum.auto()
    NOT_INDEXED = enum.auto()
    NO_CRC = enum.auto()  # it is corrupt or has another digest type, which only its ledger's metadata tells


class Fault(NamedTuple):
    """A replica that is not known to be intact. `location` is None if the index has none."""

    key: bytes
    location: int | None
    kind: FaultKind
    detail: str


def find_faults(
    storage: DirectoryStorage, fs: Fs, keys: Sequence[bytes], digesters: Mapping[int, Digester]
) -> list[Fault]:
    """Verify entries on disk, with their ledger's digester if there is one, and return the faulty ones.

    Entries in corrupt parts of the index are skipped. Blocks. Raises OSError if a read proves nothing.
    """
    reader, faults = UncachedEntryReader(storage.directory, fs), []
    for key, location in sorted(look_up(storage, keys).items(), key=lambda pair: pair[1] or 0):
        if location is None:
            faults.append(Fault(key, None, FaultKind.NOT_INDEXED, "the index has lost it"))
            continue
        ledger_id, entry_id = unpack_entry_key(key)
        try:
            entry = reader.read(key, location)
            if has_crc(entry):
                continue
            if ledger_id in digesters:
                digesters[ledger_id].open_entry(entry, ledger_id, entry_id)
            else:
                faults.append(Fault(key, location, FaultKind.NO_CRC, ""))
        except (CorruptDataError, DigestMatchError) as error:
            faults.append(Fault(key, location, FaultKind.CORRUPT, str(error)))
    # A compaction may have moved an entry and deleted its log since the first lookup.
    current = storage.loader.locations([fault.key for fault in faults])
    return [fault for fault, location in zip(faults, current, strict=True) if location == fault.location]
