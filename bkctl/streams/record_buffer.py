"""Buffers the records that are appended to a stream until they are packed into entries."""

from typing import Any

from bkctl.formats.log_record import PAYLOAD_BYTES_MAX, RECORD_HEADER_BYTES, TXID_MAX
from bkctl.native import loop
from bkctl.native.outcome import new_outcome


@loop
class RecordBuffer:
    """The records that WriterState has not packed yet. The C extension replaces this class.

    Attributes:
        outcomes: The futures of single appends that are not in `WriterState._calls` yet.
        waiting_bytes: The size of all records that are not stored yet. `take` declines records once it
            reaches `waiting_bytes_max`.
        now_ms: The default transaction id, unless `last_txid` is higher.
    """

    __slots__ = (
        "last_txid", "now_ms", "outcomes", "payloads", "txids", "waiting_bytes", "waiting_bytes_max",
    )  # fmt: skip

    def __init__(self, last_txid: int) -> None:
        self.payloads: list[bytes] = []
        self.txids: list[int] = []
        self.outcomes: list[Any] = []
        self.waiting_bytes = self.waiting_bytes_max = self.now_ms = 0
        self.last_txid = last_txid

    def take(self, event_loop: Any, payload: object, txid: int | None) -> Any:
        """Buffer a record and return its future, or return None if it needs the writer's slow path."""
        if self.waiting_bytes >= self.waiting_bytes_max or type(payload) is not bytes:
            return None
        if txid is None:
            txid = max(self.now_ms, self.last_txid)
        if len(payload) > PAYLOAD_BYTES_MAX or type(txid) is not int or not self.last_txid <= txid < TXID_MAX:
            return None
        outcome = new_outcome(event_loop)
        self.payloads.append(payload)
        self.txids.append(txid)
        self.outcomes.append(outcome)
        self.last_txid = txid
        self.waiting_bytes += len(payload) + RECORD_HEADER_BYTES
        return outcome
