"""The nodes that record bookies in maintenance and the progress of a rolling restart.

Both are JSON objects whose keys are the field names below. Times are on the metadata store's clock, in ms
since 1970. Unknown keys are ignored, and keys with a default may be missing. Earlier releases drop the keys
that they do not know when they rewrite a node, so the kind of a reservation is part of its token.
"""

import json
from collections.abc import Callable
from typing import Any, NamedTuple

from bkctl.errors import CorruptDataError
from bkctl.formats.bookie_id import is_bookie_id
from bkctl.formats.bounded_json import parse_json
from bkctl.types import BookieId

NODE_BYTES_MAX = 1_000_000  # ZooKeeper's default limit is slightly higher
OPERATION_PREFIX = "operation:"  # of the token of a reservation that is not a maintenance
_DELAY_S_MAX = 999_999_999  # the limit of lostBookieRecoveryDelay's format


class Reservation(NamedTuple):
    """The maintenance of one bookie, or its reservation by `disk offline` or a decommission.

    Attributes:
        bookie_id: The bookie that may be stopped.
        since_ms: When the maintenance began, on the metadata store's clock.
        until_ms: When it expires, on the same clock.
        holder: The user and the host that requested it.
        reason: The operator's description, which may be empty.
        token: Identifies the request, so that its sender recognizes the reservation after a lost response.
    """

    bookie_id: BookieId
    since_ms: int
    until_ms: int
    holder: str
    reason: str
    token: str

    @property
    def is_maintenance(self) -> bool:
        """Whether the bookie may be down without counting as lost."""
        return not self.token.startswith(OPERATION_PREFIX)


class Absence(NamedTuple):
    """A period in which a bookie may have missed adds."""

    bookie_id: BookieId
    since_ms: int
    until_ms: int


class RaisedDelay(NamedTuple):
    """Records that maintenance has changed lostBookieRecoveryDelay from `previous_s` to `raised_s`."""

    previous_s: int
    raised_s: int


class MaintenanceState(NamedTuple):
    """All reservations of a cluster, including expired ones that have not been removed yet.

    `unchecked` are the ended maintenances whose ledgers the auditor has yet to check. `epoch` changes with
    every grant, but not with a renewal or a release.
    """

    reservations: tuple[Reservation, ...] = ()
    delay: RaisedDelay | None = None
    unchecked: tuple[Absence, ...] = ()
    epoch: int | None = None

    def active(self, now_ms: int) -> dict[BookieId, Reservation]:
        return {each.bookie_id: each for each in self.reservations if each.until_ms > now_ms}

    def configured_delay_s(self, stored_s: int) -> int:
        """Return the operator's lostBookieRecoveryDelay, given the value of its node."""
        return self.delay.previous_s if self.delay and self.delay.raised_s == stored_s else stored_s


class RestartStep(NamedTuple):
    """A bookie whose restart command may have run, with its registration before that.

    Attributes:
        failed: The command is known to have failed, so a resumed run must repeat it.
        process: Identifies the command's process, or is empty.
        exited: That process is known to have ended.
        detached: It failed in a way that its remote part may have survived.
    """

    bookie_id: BookieId
    session: int
    writable: bool
    failed: bool = False
    process: str = ""
    exited: bool = False
    detached: bool = False


class RestartRecord(NamedTuple):
    """An unfinished rolling restart. `command` is a digest, because the command may contain secrets."""

    command: str
    updated_ms: int
    bookies: tuple[BookieId, ...]
    done: tuple[BookieId, ...] = ()
    current: RestartStep | None = None


def encode_state(state: MaintenanceState) -> bytes:
    delay = None if state.delay is None else state.delay._asdict()
    return json.dumps(
        {
            "reservations": [each._asdict() for each in state.reservations],
            "delay": delay,
            "unchecked": [each._asdict() for each in state.unchecked],
            "epoch": state.epoch,
        }
    ).encode()


def decode_state(data: bytes) -> MaintenanceState:
    """Decode the maintenance node. Raises CorruptDataError."""

    def build(document: Any) -> MaintenanceState:
        reservations = tuple(_record(Reservation, each) for each in _list(document["reservations"]))
        delay = None if document["delay"] is None else _record(RaisedDelay, document["delay"])
        if max(delay or [0]) > _DELAY_S_MAX:
            raise ValueError("the delay is too large")
        unchecked = tuple(_record(Absence, each) for each in _list(document.get("unchecked", [])))
        epoch = None if document.get("epoch") is None else _value(int, document["epoch"])
        return MaintenanceState(reservations, delay, unchecked, epoch)

    return _decode(data, build)


def encode_restart(record: RestartRecord) -> bytes:
    current = None if record.current is None else record.current._asdict()
    return json.dumps(record._asdict() | {"current": current}).encode()


def decode_restart(data: bytes) -> RestartRecord:
    """Decode the node of a rolling restart. Raises CorruptDataError."""

    def build(document: Any) -> RestartRecord:
        return RestartRecord(
            _value(str, document["command"]),
            _value(int, document["updated_ms"]),
            tuple(_value(BookieId, each) for each in _list(document["bookies"])),
            tuple(_value(BookieId, each) for each in _list(document["done"])),
            None if document["current"] is None else _record(RestartStep, document["current"]),
        )

    return _decode(data, build)


def _decode[T](data: bytes, build: Callable[[Any], T]) -> T:
    if len(data) > NODE_BYTES_MAX:
        raise CorruptDataError(f"it has more than {NODE_BYTES_MAX:,} bytes")
    try:
        return build(parse_json(data))
    except KeyError as error:
        raise CorruptDataError(f"the key {error} is missing") from None
    except (TypeError, ValueError) as error:
        raise CorruptDataError(f"it is malformed: {error}") from None


def _record[T](kind: type[T], document: Any) -> T:
    fields = vars(kind)["_field_defaults"] | document
    return kind(*(_value(hint, fields[name]) for name, hint in kind.__annotations__.items()))


def _list(value: Any) -> list[Any]:
    if not isinstance(value, list):
        raise TypeError("a list is expected")
    return value


def _value(kind: Any, value: Any) -> Any:
    if kind is BookieId:
        valid = isinstance(value, str) and is_bookie_id(value)
    else:
        valid = type(value) is kind and (kind is not int or 0 <= value < 1 << 64)
    if not valid:
        raise ValueError(f"{str(value)[:40]!r} is not a valid {kind.__name__}")
    return value
