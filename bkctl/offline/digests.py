"""Detects the digest type of a bookie's entries, and verifies their digests.

A bookie stores neither a ledger's digest type nor its password, and the master key is a hash that reveals
neither. CRC32C and CRC32 need no key, however, so an entry that matches one of them reveals its ledger's
type, as does the length of an explicit LAC. MAC requires the password. If no digest matches any entry of a
ledger, its entries count as unknown: they have a MAC with an unknown password, or no digest (DUMMY), or are
all corrupt.

See `formats.entry`.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from struct import Struct

from bkctl.errors import DigestMatchError
from bkctl.formats.entry import DIGEST_BYTES, HEADER_BYTES, LAC_HEADER, Digester, crc_of
from bkctl.offline.corruption import CORRUPTIONS_MAX, Corruption, has_zero_sector
from bkctl.types import DigestType

_SIZE_BYTES = 4  # the size field before an entry, which may itself be the corrupt part
_LEDGER_ID = Struct(">Q")
_LEDGER_ID_BITS = 63
_POLYNOMIALS = {DigestType.CRC32C: 0x82F63B78, DigestType.CRC32: 0xEDB88320}  # bit-reversed
_LOCATED_BYTES_MAX = 128 * 1024  # searching an entry of this size for a flipped bit takes 60 ms
_LOCATED_MAX = 16  # entries per file that are searched for a flipped bit
_KEPT_PER_LEDGER = 2  # entries without a matching digest that are kept until the ledger's type is known
_KEPT_BYTES_MAX = 16 << 20  # total for those entries across all ledgers
_KEPT_MAX = 4096


class KnownDigests:
    """Learns the digest type of each ledger from its entries."""

    def __init__(self, passwords: Sequence[bytes] = ()) -> None:
        """`passwords` are tried for MAC entries, in addition to the empty password."""
        self.passwords = tuple(dict.fromkeys((*passwords, b"")))
        self._candidates = [
            Digester(DigestType.CRC32C, b""),
            Digester(DigestType.CRC32, b""),
            *(Digester(DigestType.MAC, password) for password in self.passwords),
        ]
        self._dummy = Digester(DigestType.DUMMY, b"")
        self._of_ledger: dict[int, Digester] = {}

    def get(self, ledger_id: int) -> Digester | None:
        """Return the ledger's digester if it is already known."""
        return self._of_ledger.get(ledger_id)

    def recognise(self, ledger_id: int, entry_id: int, entry: bytes) -> Digester | None:
        """Return the digester that matches the entry, and remember it for the entry's ledger."""
        for digester in self._candidates:
            if digest_matches(digester, ledger_id, entry_id, entry):
                self._of_ledger[ledger_id] = digester
                return digester
        return None

    def is_verified(self, ledger_id: int, entry_id: int, entry: bytes) -> bool:
        """Return whether a digest proves that the entry is intact."""
        digester = self.of(ledger_id, entry_id, entry)
        return (
            digester is not None
            and digester.digest_type is not DigestType.DUMMY
            and digest_matches(digester, ledger_id, entry_id, entry)
        )

    def of(self, ledger_id: int, entry_id: int, entry: bytes) -> Digester | None:
        """Return the ledger's digester, detecting it from this entry if it is not yet known."""
        return self._of_ledger.get(ledger_id) or self.recognise(ledger_id, entry_id, entry)

    def lac_corruption(self, ledger_id: int, packet: bytes) -> str:
        """Return what is wrong with an explicit LAC, or "" if it is valid or cannot be verified."""
        digest_bytes = len(packet) - LAC_HEADER.size
        types = [t for t, size in DIGEST_BYTES.items() if size == digest_bytes]
        if not types:
            return f"an explicit LAC of {len(packet)} bytes, a length that no digest type has"
        if types[0] is DigestType.DUMMY:
            self._of_ledger.setdefault(ledger_id, self._dummy)
        candidates = [d for d in (self._dummy, *self._candidates) if d.digest_type is types[0]]
        for digester in candidates:
            try:
                digester.open_lac(packet, ledger_id)
            except DigestMatchError:
                continue
            self._of_ledger.setdefault(ledger_id, digester)
            return ""
        return (
            ""
            if types[0] is DigestType.MAC
            else f"the explicit LAC does not match its {types[0].name} digest"
        )


def digest_matches(digester: Digester, ledger_id: int, entry_id: int, entry: bytes) -> bool:
    """Return whether the entry has these ids and a valid digest."""
    return not digester.verify_batch(ledger_id, [entry_id], [entry]).invalid


@dataclass(frozen=True, slots=True)
class _Unverified:
    """An entry that matches no digest, in a ledger whose digest type is not yet known."""

    damage: Corruption
    entry_id: int
    entry: bytes


@dataclass(slots=True)
class _PendingLedger:
    """The unverified entries of a ledger whose digest type is not yet known: their count, and a sample."""

    count: int = 0
    kept: list[_Unverified] = field(default_factory=list)


class DigestCheck:
    """Verifies the entries of one file. The counts are final after a closing call of `settle`."""

    def __init__(self, known: KnownDigests) -> None:
        self._known = known
        self._open: dict[int, _PendingLedger] = {}
        self._kept_bytes = 0
        self._kept_count = 0
        self._located = 0
        self.good = 0
        self.bad = 0
        self.unknown = 0
        self.damages: list[Corruption] = []  # of bad entries; at most CORRUPTIONS_MAX

    def check(
        self, ledger_id: int, entry_ids: Sequence[int], positions: Sequence[int], entries: Sequence[bytes]
    ) -> None:
        """Verify entries of one ledger, which start at `positions` in the file."""
        digester, first = self._known.get(ledger_id), 0
        while digester is None and first < len(entries):
            digester = self._known.recognise(ledger_id, entry_ids[first], entries[first])
            if digester is None:
                self._keep(ledger_id, entry_ids[first], positions[first], entries[first])
                first += 1
        if digester is None or first == len(entries):
            return
        if digester.digest_type is DigestType.DUMMY:
            self.unknown += len(entries) - first
            return
        if first:
            entry_ids, positions, entries = entry_ids[first:], positions[first:], entries[first:]
        invalid = digester.verify_batch(ledger_id, entry_ids, entries).invalid
        for index in invalid:
            self._found_bad(digester, ledger_id, entry_ids[index], positions[index], entries[index])
        self.good += len(entries) - len(invalid)

    def settle(self) -> None:
        """Classify the entries that were seen before their ledger's digest type was known."""
        for ledger_id, waiting in self._open.items():
            digester = self._known.get(ledger_id)
            if digester is None:
                misattributed = [
                    self._flipped_ledger_id(ledger_id, unverified) for unverified in waiting.kept
                ]
                for damage in filter(None, misattributed):
                    self._add(damage)
                bad = len(misattributed) - misattributed.count(None)
                self.bad += bad
                self.unknown += waiting.count - bad
            elif digester.digest_type is DigestType.DUMMY:
                self.unknown += waiting.count
            else:
                for unverified in waiting.kept:
                    self._found_bad(
                        digester,
                        ledger_id,
                        unverified.entry_id,
                        unverified.damage.position,
                        unverified.entry,
                    )
                self.bad += waiting.count - len(waiting.kept)
        self._open = {}

    def _keep(self, ledger_id: int, entry_id: int, position: int, entry: bytes) -> None:
        waiting = self._open.setdefault(ledger_id, _PendingLedger())
        waiting.count += 1
        if (
            len(waiting.kept) < _KEPT_PER_LEDGER
            and self._kept_count < _KEPT_MAX
            and self._kept_bytes + len(entry) <= _KEPT_BYTES_MAX
        ):
            damage = Corruption(position, position + len(entry), "", ledger_id, entry_id)
            waiting.kept.append(_Unverified(damage, entry_id, entry))
            self._kept_count += 1
            self._kept_bytes += len(entry)

    def _found_bad(
        self, digester: Digester, ledger_id: int, entry_id: int, position: int, entry: bytes
    ) -> None:
        self.bad += 1
        if len(self.damages) >= CORRUPTIONS_MAX:
            return
        where = f"entry {entry_id} of ledger {ledger_id}"
        detail, start = (
            f"{where} does not match its {digester.digest_type.name} digest",
            position - _SIZE_BYTES,
        )
        torn = has_zero_sector(entry, position)
        if not torn and self._located < _LOCATED_MAX and len(entry) <= _LOCATED_BYTES_MAX:
            self._located += 1
            flipped = flipped_bit(digester.digest_type, entry)
            if flipped is not None:
                byte, bit = flipped
                start = position + byte
                detail += f"; one flipped bit explains it: bit {bit} of this byte"
        self._add(Corruption(start, position + len(entry), detail, ledger_id, entry_id, torn))

    def _add(self, damage: Corruption) -> None:
        if len(self.damages) < CORRUPTIONS_MAX:
            self.damages.append(damage)

    def _flipped_ledger_id(self, ledger_id: int, unverified: _Unverified) -> Corruption | None:
        """Return the corruption if the entry is valid for a ledger whose id differs in a single bit."""
        for bit in range(_LEDGER_ID_BITS):
            other_id = ledger_id ^ (1 << bit)
            digester = self._known.get(other_id)
            if digester is None or digester.digest_type is DigestType.DUMMY:
                continue
            entry = _LEDGER_ID.pack(other_id) + unverified.entry[_LEDGER_ID.size :]
            if digest_matches(digester, other_id, unverified.entry_id, entry):
                detail = (
                    f"entry {unverified.entry_id} of ledger {other_id} has ledger id {ledger_id}; "
                    f"one flipped bit explains it: bit {bit % 8} of this byte"
                )
                start = unverified.damage.position + _LEDGER_ID.size - 1 - bit // 8
                return Corruption(start, unverified.damage.end, detail, other_id, unverified.entry_id)
        return None


def flipped_bit(digest_type: DigestType, entry: bytes) -> tuple[int, int] | None:
    """Return (byte index, bit) of the single flipped bit that explains a CRC mismatch, or None.

    The difference between the two CRCs depends only on the position of the flipped bit. The search therefore
    walks back from the last bit of the payload, advancing the CRC register by one step per bit.
    """
    polynomial = _POLYNOMIALS.get(digest_type)
    payload_at = HEADER_BYTES + DIGEST_BYTES[digest_type]
    if polynomial is None or len(entry) < payload_at:
        return None
    (stored,) = _DIGEST_FIELDS[digest_type].unpack_from(entry, HEADER_BYTES)
    crc = crc_of(digest_type)
    assert crc is not None
    wrong = stored ^ crc(entry[:HEADER_BYTES] + entry[payload_at:])
    if wrong.bit_count() == 1:
        from_end, bit = divmod(wrong.bit_length() - 1, 8)
        return payload_at - 1 - from_end, bit
    register = polynomial
    for step in range(8 * (len(entry) - payload_at + HEADER_BYTES)):
        if register == wrong:
            from_end, bit_from_top = divmod(step, 8)
            index = len(entry) - 1 - from_end
            return (index if index >= payload_at else index - payload_at + HEADER_BYTES), 7 - bit_from_top
        register = register >> 1 ^ polynomial if register & 1 else register >> 1
    return None


_DIGEST_FIELDS = {DigestType.CRC32C: Struct(">I"), DigestType.CRC32: Struct(">Q")}
