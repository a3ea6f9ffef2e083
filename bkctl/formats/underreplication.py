"""The nodes below `underreplication`: under-replication markers, their locks, and the auditor election.

Source: upstream ZkLedgerUnderreplicationManager, ZkLedgerAuditorManager.
"""

import enum
import re
from collections.abc import Iterable
from dataclasses import dataclass

from bkctl.errors import CorruptDataError
from bkctl.formats import message, text_format
from bkctl.formats.message import Field, Kind, Schema
from bkctl.types import LedgerId

NEVER_MS = -1  # a periodic check that never completed


class Check(enum.StrEnum):
    """The auditor's periodic checks. Each value names the node that stores its last completion time."""

    ALL_LEDGERS = "checkallledgersctime"
    REPLICAS = "replicascheckctime"
    PLACEMENT = "placementpolicycheckctime"


_LEDGER_NODE = re.compile(r"urL([0-9]{10,19})")
_ID_DIGITS = re.compile(r"[0-9a-f]{4}")
_VOTE_NODE = re.compile(r"V_(-?[0-9]{10})")
_DELAY = re.compile(r"[0-9]{1,9}")

_LAYOUT = Schema(Field(1, "type", Kind.STRING, required=True), Field(2, "version", Kind.INT32, required=True))
_MARKED_LEDGER = Schema(Field(1, "replica", Kind.STRING, repeated=True), Field(2, "ctime", Kind.INT64))
_BOOKIE = Schema(Field(1, "bookieId", Kind.STRING))  # LockDataFormat and AuditorVoteFormat
_CHECK_TIME = Schema(Field(1, "ctime", Kind.INT64))  # CheckAllLedgersFormat and its two siblings

LAYOUT = text_format.write(_LAYOUT, {"type": "BASIC", "version": 1}).encode()


@dataclass(frozen=True, slots=True)
class UnderreplicatedLedger:
    """The under-replication marker of a ledger.

    `replicas` lists the bookies whose replicas are missing. If it is empty, the ledger violates its placement
    policy.
    """

    replicas: tuple[str, ...] = ()
    ctime_ms: int | None = None

    def with_missing(self, bookie_ids: Iterable[str], now_ms: int) -> "UnderreplicatedLedger | None":
        """Return this marker with `bookie_ids` added and a new time, or None if it already lists them."""
        added = tuple(dict.fromkeys(b for b in bookie_ids if b not in self.replicas))
        return UnderreplicatedLedger(self.replicas + added, now_ms) if added else None


def encode_ledger(ledger: UnderreplicatedLedger) -> bytes:
    fields = {"replica": ledger.replicas, "ctime": ledger.ctime_ms}
    return text_format.write(_MARKED_LEDGER, fields).encode()


def decode_ledger(data: bytes) -> UnderreplicatedLedger:
    """Decode an under-replication marker. Raises CorruptDataError."""
    fields = text_format.parse(_MARKED_LEDGER, data)
    return UnderreplicatedLedger(tuple(fields["replica"]), fields.get("ctime"))


def check_layout(data: bytes) -> None:
    """Raise CorruptDataError unless `underreplication/LAYOUT` holds the only supported layout."""
    fields = text_format.parse(_LAYOUT, data)
    if fields != {"type": "BASIC", "version": 1}:
        raise CorruptDataError(f"underreplication layout is {fields['type']!r} version {fields['version']}")


def ledger_path(root: str, ledger_id: LedgerId) -> str:
    """Return the path of a ledger's marker, which is always below `root`/underreplication/ledgers."""
    digits = f"{ledger_id:016x}"
    groups = "/".join(digits[i : i + 4] for i in range(0, 16, 4))
    return f"{root}/underreplication/ledgers/{groups}/{_node_name(ledger_id)}"


def ledger_ids_below(group: str, names: Iterable[str]) -> list[LedgerId]:
    """Return the ledgers whose markers belong below the children `names` of a node of the third level.

    The ids ascend. Names that no client would create are ignored.
    """
    prefix = group.split("/")[-3:]
    if not all(map(_ID_DIGITS.fullmatch, prefix)):
        return []
    first = int("".join(prefix), 16) << 16
    return sorted([LedgerId(first + int(name, 16)) for name in filter(_ID_DIGITS.fullmatch, names)])


def lock_path(root: str, ledger_id: LedgerId) -> str:
    return f"{root}/underreplication/locks/{_node_name(ledger_id)}"


def _node_name(ledger_id: LedgerId) -> str:
    return f"urL{ledger_id:010d}"


def ledger_id_of(node_name: str) -> LedgerId:
    """Return the ledger id of a marker or lock named `urL…`. Raises CorruptDataError for other names."""
    match = _LEDGER_NODE.fullmatch(node_name)
    if match is None:
        raise CorruptDataError(f"{node_name!r} is not the node of an under-replicated ledger")
    return LedgerId(int(match[1]))


def encode_bookie(bookie: str) -> bytes:
    """Encode a lock, with the holder's host name or "", or an auditor vote, with a bookie id."""
    return text_format.write(_BOOKIE, {"bookieId": bookie or None}).encode()


def decode_bookie(data: bytes) -> str:
    """Return the host name in a lock, or the bookie id in a vote. Raises CorruptDataError."""
    bookie: str = text_format.parse(_BOOKIE, data).get("bookieId", "")
    return bookie


def vote_order(children: Iterable[str]) -> list[str]:
    """Return the votes among `children` in election order.

    The first vote is the auditor's, and every other candidate watches its predecessor.
    """
    votes = [(int(match[1]), name) for name in children if (match := _VOTE_NODE.fullmatch(name))]
    return [name for _, name in sorted(votes)]


def encode_check_time(ctime_ms: int) -> bytes:
    """Encode the completion time of a periodic check, the only binary value below `underreplication`."""
    return message.encode(_CHECK_TIME, {"ctime": ctime_ms})


def decode_check_time(data: bytes) -> int:
    """Return the completion time in milliseconds, or NEVER_MS if it is unset. Raises CorruptDataError."""
    ctime_ms: int = message.decode(_CHECK_TIME, data).get("ctime", NEVER_MS)
    return ctime_ms


def encode_recovery_delay(seconds: int) -> bytes:
    return str(seconds).encode()


def decode_recovery_delay(data: bytes) -> int:
    """Decode `lostBookieRecoveryDelay`, in seconds. Raises CorruptDataError."""
    text = data[:40].decode("latin-1")
    if not _DELAY.fullmatch(text):
        raise CorruptDataError(f"lostBookieRecoveryDelay is {text!r}, not a number of seconds")
    return int(text)
