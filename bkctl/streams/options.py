"""The options of a stream's writer, of its ledgers and of its records."""

from dataclasses import dataclass, field

from bkctl.client.arguments import (
    COUNT_OR_DEFAULT,
    INT,
    NUMBER,
    POSITIVE,
    WAIT,
    Rule,
    check_fields,
    member_of,
    optional,
)
from bkctl.client.replication import ARGUMENT_NAMES, RequestedReplication
from bkctl.errors import InvalidArgumentError
from bkctl.formats.log_record import TXID_MAX, Codec

CODEC = Rule("none or lz4", member_of(Codec).convert)


@dataclass(frozen=True, slots=True)
class WriterOptions:
    """The options of a `LogWriter`.

    Attributes:
        codec: The compression of each entry: a `Codec` or its name.
        segment_bytes: The size at which the writer rolls to a new log segment. It must be positive.
        segment_minutes: The age at which the writer rolls to a new log segment, with the next record. It must
            be positive. With `math.inf`, only the size counts.
        visible_after_ms: How long an idle writer waits before it makes its last records visible to readers.
        retention_hours: Whenever a segment starts, delete the segments that were completed more than this
            many hours ago, unless a subscriber has yet to read them. None, a negative number and `math.inf`
            keep all segments. Unlike in DistributedLog, 0 keeps no completed segment.
        max_outage_ms: How long the writer waits for bookies or the metadata store after a failure, and then
            continues in order and without duplicates. With 0, a failure ends the writer. `math.inf` sets no
            limit. A takeover always ends the writer.

    Raises:
        InvalidArgumentError: A value has the wrong type or is out of range.
    """

    codec: Codec = Codec.NONE
    segment_bytes: int = 256 * 1024 * 1024
    segment_minutes: float = 120
    visible_after_ms: float = 1
    retention_hours: float | None = None
    max_outage_ms: float = 0

    def __post_init__(self) -> None:
        check_fields(
            self,
            codec=optional(CODEC, Codec.NONE),
            segment_bytes=POSITIVE,
            segment_minutes=POSITIVE,
            visible_after_ms=WAIT,
            retention_hours=optional(NUMBER),
        )

    @property
    def segment_ms(self) -> float:
        """The age at which the writer rolls, in milliseconds."""
        return self.segment_minutes * 60_000


@dataclass(frozen=True, slots=True)
class LedgerShape:
    """The replication settings and the password of a stream's ledgers.

    The digest type is always CRC32, because it is the only one that all versions of DistributedLog can read.

    A size of None or 0 follows the cluster, as on the command line: up to three bookies, which all get each
    entry, and an ack quorum of a majority. If the ensemble size is None, a writer that starts during an
    outage uses two bookies and logs a warning, or fails if only one of several is writable. It starts a new
    log segment when others have returned.

    Attributes:
        ensemble_size: The number of bookies over which entries are striped.
        write_quorum_size: The number of bookies to which each entry is written.
        ack_quorum_size: The number of bookies that must store an entry before its records are acknowledged.
        password: The password of the ledgers.
    """

    ensemble_size: int | None = 3
    write_quorum_size: int | None = 3
    ack_quorum_size: int | None = 2
    password: bytes = field(default=b"", repr=False)

    def __post_init__(self) -> None:
        size = COUNT_OR_DEFAULT
        check_fields(self, ensemble_size=size, write_quorum_size=size, ack_quorum_size=size)


def requested_replication(shape: LedgerShape) -> RequestedReplication:
    """Return the sizes of a shape. Raises InvalidArgumentError if they contradict each other."""
    sizes = shape.ensemble_size, shape.write_quorum_size, shape.ack_quorum_size
    return RequestedReplication(*sizes, names=f"the shape's {ARGUMENT_NAMES}")


def checked_txid(name: str, txid: int, last: int) -> int:
    """Return the transaction id in the argument `name`, if it may follow `last` in a stream."""
    if type(txid) is not int:
        txid = INT(name, txid)
    if txid >= TXID_MAX:
        raise InvalidArgumentError(f"{name} {txid} is too large: the maximum is {TXID_MAX - 1}")
    if txid < last:
        raise InvalidArgumentError(f"{name} {txid} is lower than the stream's last one, {last}")
    return txid
