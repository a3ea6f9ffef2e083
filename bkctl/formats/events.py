"""The events of a cluster, and the metadata nodes that store their history.

    {"events": [{"time_ms": 1, "severity": "error", "kind": "bookie_lost", "subject": "b1", "text": "…"}],
     "states": {"registration b1": "lost"},
     "rates": {"1c291ca3": [1, 1]}}

Invariants:

1. The history has a fixed set of nodes, each of at most `NODE_BYTES_MAX`. An event's subject selects one.
2. A full node evicts from the subject that takes the most space, and there from the largest kind. A frequent
   event therefore displaces only its own predecessors.
3. `rates` holds the start of a window and a count for each kind and subject. Beyond `BURST_MAX`, a node stays
   unchanged, so nothing is written.
4. `states` holds the last recorded value of what several processes may report. It changes together with the
   event, so each transition is recorded once.

Readers ignore unknown keys.
"""

import enum
import json
import zlib
from collections import Counter
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from bkctl.errors import CorruptDataError
from bkctl.formats.bounded_json import parse_json

NODE_BYTES_MAX = 64 << 10
BURST_MAX, WINDOW_MS = 30, 600_000
OPERATION, OPERATION_STARTED = "operation", "operation_started"
NOT_FOUND = "not found"  # why an operation failed, if the object that it names does not exist

_BOOKIE_NODES = tuple(f"bookies-{number}" for number in range(32))
OPERATION_NODES = tuple(f"operations-{number}" for number in range(8))
NODE_NAMES = frozenset({"cluster", *_BOOKIE_NODES, *OPERATION_NODES})

_CHARS_MAX = {"kind": 64, "subject": 255, "text": 500, "user": 64, "host": 255, "reason": 255, "result": 32}
_STATES_MAX, _RATES_MAX = 128, 256
_TIME_MS_END = 1 << 47  # later times cannot be formatted as dates


class Severity(enum.StrEnum):
    """The severity of a problem or an event."""

    INFO = "info"
    WARNING = "warning"
    ERROR = "error"


@dataclass(frozen=True, slots=True)
class Event:
    """Describes something that happened in a cluster, such as a lost bookie or an operator's command.

    Attributes:
        time_ms: When it happened or was noticed, in milliseconds since 1970.
        severity: "info", "warning" or "error".
        kind: A stable name, such as "bookie_crashed" or "operation".
        subject: The bookie, ledger or operation concerned, or "" for the whole cluster.
        text: What happened.
        user: Who requested an operation, or "".
        host: The host that recorded the event, or "" if it is not from the history.
        reason: The reason that the user gave, or "".
        result: "succeeded", "failed", "refused" or "interrupted" for a finished operation, otherwise "".
    """

    time_ms: int
    severity: Severity
    kind: str
    subject: str
    text: str
    user: str = ""
    host: str = ""
    reason: str = ""
    result: str = ""


class Topic(enum.StrEnum):
    """A state whose transitions are recorded once."""

    REGISTRATION = "registration"  # rw, ro, lost, stopping (announced, but maybe registered) or stopped
    MAINTENANCE = "maintenance"  # the time of its expiry
    AUDITOR = "auditor"  # "elected"
    REPLICATION = "replication"  # "disabled"
    MARKERS = "markers"  # "present"


class Transition(NamedTuple):
    """Changes a state to `new`, provided that it is `old`. "" is the initial state, and None matches any."""

    topic: Topic
    subject: str
    new: str
    old: str | None = None


class Report(NamedTuple):
    """An event, a transition, or both. The event is dropped if the transition changes nothing."""

    event: Event | None
    transition: Transition | None = None

    @property
    def node_name(self) -> str:
        """The name of the node that stores it."""
        source = self.transition or self.event
        if source is None or not source.subject:
            return "cluster"
        is_operation = self.event is not None and self.event.kind in (OPERATION, OPERATION_STARTED)
        names = OPERATION_NODES if is_operation else _BOOKIE_NODES
        return names[_hash(source.subject) % len(names)]


@dataclass(slots=True)
class HistoryNode:
    """The contents of one node."""

    events: list[Event] = field(default_factory=list)
    states: dict[str, str] = field(default_factory=dict)
    rates: dict[str, tuple[int, int]] = field(default_factory=dict)

    def add(self, report: Report, now_ms: int) -> bool:
        """Apply a report, and return whether the node has changed. Repeating a report changes nothing."""
        event, transition = report
        if transition is not None:
            key = f"{transition.topic} {transition.subject}"
            state = self.states.get(key, "")
            if state == transition.new or transition.old not in (None, state):
                return False
        if event is not None and not self._add_event(_truncated(event), now_ms):
            return False
        if transition is not None:
            self.states.pop(key, None)
            if transition.new:
                self.states = dict([*self.states.items(), (key, transition.new)][-_STATES_MAX:])
        self._evict()
        return True

    def _add_event(self, event: Event, now_ms: int) -> bool:
        key = f"{_hash(f'{event.kind} {event.subject} {event.user} {event.result}'):x}"
        rates = {name: rate for name, rate in self.rates.items() if abs(now_ms - rate[0]) < WINDOW_MS}
        start_ms, count = rates.get(key, (now_ms, 0))
        rates[key] = start_ms, count + 1
        if count >= BURST_MAX or len(rates) > _RATES_MAX or event in self.events:
            return False
        self.rates = rates
        self.events.append(event)
        if count + 1 == BURST_MAX:
            left_s = (start_ms + WINDOW_MS - now_ms) // 1000
            text = f"further '{event.kind}' events are not recorded for {left_s} s"
            self.events.append(
                Event(event.time_ms, Severity.INFO, "events_suppressed", event.subject, text, host=event.host)
            )
        return True

    def _evict(self) -> None:
        if (excess := len(encode(self)) - NODE_BYTES_MAX) <= 0:
            return
        sizes = {event: len(_dump(_document(event))) for event in self.events}
        while excess > 0 and self.events:
            group = self.events
            for name in ("subject", "kind"):
                totals = Counter[str]()
                for event in group:
                    totals[getattr(event, name)] += sizes[event]
                [(largest, _)] = totals.most_common(1)
                group = [event for event in group if getattr(event, name) == largest]
            self.events.remove(group[0])
            excess -= sizes[group[0]]


def encode(node: HistoryNode) -> bytes:
    """Return the data of a node."""
    return _dump({"events": [*map(_document, node.events)], "states": node.states, "rates": node.rates})


def decode(data: bytes) -> HistoryNode:
    """Parse the data of a node. Raises CorruptDataError."""
    if len(data) > NODE_BYTES_MAX:
        raise CorruptDataError(f"it has more than {NODE_BYTES_MAX:,} bytes")
    try:
        document = parse_json(data)
        return HistoryNode(
            [*map(_event, document["events"])],
            {key: _text(value) for key, value in document["states"].items()},
            {key: (_number(start), _number(count)) for key, (start, count) in document["rates"].items()},
        )
    except ValueError, TypeError, KeyError, AttributeError:
        raise CorruptDataError("it is not a list of events") from None


def _event(document: Any) -> Event:
    texts = {name: _text(document.get(name, "")) for name in _CHARS_MAX}
    return Event(_number(document["time_ms"]), Severity(document["severity"]), **texts)


def _number(value: object) -> int:
    if type(value) is not int or not 0 <= value < _TIME_MS_END:
        raise ValueError(value)
    return value


def _text(value: str) -> str:
    """Replace surrogates, which come from undecodable arguments and cannot be printed."""
    return value.encode(errors="replace").decode()


def _truncated(event: Event) -> Event:
    texts: dict[str, Any] = {}
    for name, limit in _CHARS_MAX.items():
        text = _text(getattr(event, name))
        texts[name] = text if len(text) <= limit else f"{text[: limit - 1]}…"
    return replace(event, **texts)


def _document(event: Event) -> dict[str, Any]:
    texts = {name: text for name in _CHARS_MAX if (text := getattr(event, name))}
    return {"time_ms": event.time_ms, "severity": event.severity, **texts}


def _dump(document: object) -> bytes:
    return json.dumps(document, separators=(",", ":"), ensure_ascii=False).encode(errors="replace")


def _hash(text: str) -> int:
    return zlib.crc32(text.encode(errors="replace"))
