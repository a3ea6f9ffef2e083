"""Merges the stored history with the events that a reader derives itself, so that each appears once."""

from collections import deque
from collections.abc import Iterable, Sequence

from bkctl.formats.events import NOT_FOUND, OPERATION, OPERATION_STARTED, Event, Severity

EVENTS_MAX = 200
_LEDGER_EVENTS_MAX = 50
_PAIR_MS = 30_000  # two reports of one event differ by polling intervals and clock skew
_UNPAIRED_MAX = 64  # for each kind and subject
_LIFECYCLE = ("ledger_created", "ledger_open", "ledger_closed", "ledger_deleted")
_DOWN_EVENTS = ("bookie_lost", "bookie_stopped", "bookie_failed")
_UP_EVENTS = ("bookie_started", "bookie_rw", "bookie_ro")
_WRITES = ("ledger create", "ledger write", "log write")


def is_routine(event: Event) -> bool:
    """Return whether an event is part of the normal life of a ledger."""
    if event.kind in (OPERATION, OPERATION_STARTED, "events_suppressed"):
        return event.subject in _WRITES and event.severity is Severity.INFO
    return event.kind in _LIFECYCLE


def is_notable(event: Event) -> bool:
    """Return whether an event deserves a line in a summary. A command with a mistyped name does not."""
    is_typo = event.kind == OPERATION and event.text.endswith(f"failed ({NOT_FOUND})")
    return not is_typo and not is_routine(event)


def down_since_ms(bookie_id: str, events: Sequence[Event]) -> int | None:
    """Return when the bookie last lost its registration, or None if no event records that."""
    for event in reversed(events):
        if event.subject == bookie_id and event.kind in (*_DOWN_EVENTS, *_UP_EVENTS):
            return event.time_ms if event.kind in _DOWN_EVENTS else None
    return None


def _is_per_ledger(event: Event) -> bool:
    return event.kind.startswith(("ledger_", "ensemble_"))


class EventMerger:
    """Passes on the first report of each event, whether it is stored or derived."""

    def __init__(self) -> None:
        self._stored: set[Event] = set()
        self._unpaired: dict[tuple[bool, str, str], deque[int]] = {}

    def skip(self, history: Sequence[Event]) -> None:
        """Ignore these stored events from now on."""
        self._stored = set(history)

    def stored(self, history: Sequence[Event]) -> list[Event]:
        """Return the new events in a reading of the whole history."""
        known, self._stored = self._stored, set(history)
        return [event for event in history if event not in known and self._is_first(event, stored=True)]

    def derived(self, events: Iterable[Event]) -> list[Event]:
        """Return the events that the history has not reported yet."""
        return [event for event in events if _is_per_ledger(event) or self._is_first(event, stored=False)]

    def _is_first(self, event: Event, *, stored: bool) -> bool:
        others = self._unpaired.get((not stored, event.kind, event.subject), deque())
        for time_ms in others:
            if abs(time_ms - event.time_ms) <= _PAIR_MS:
                others.remove(time_ms)
                return False
        key = stored, event.kind, event.subject
        self._unpaired.setdefault(key, deque(maxlen=_UNPAIRED_MAX)).append(event.time_ms)
        return True


class RecentEvents:
    """The newest events, oldest first. Those of single ledgers cannot displace the others."""

    def __init__(self) -> None:
        self.events: tuple[Event, ...] = ()
        self._merger = EventMerger()
        self._history: Sequence[Event] | None = None

    def update(self, history: Sequence[Event] | None, derived: Iterable[Event]) -> None:
        """Add a reading of the history, if there is one, and the events since the last snapshot."""
        new: list[Event] = []
        if history is not None and self._history is None:
            self._merger.skip(history)  # they precede the first snapshot, so none will be derived
            new += history
        elif history is not None and history is not self._history:
            new += self._merger.stored(history)
        self._history = history
        if new := new + self._merger.derived(derived):
            events = sorted([*self.events, *new], key=lambda event: event.time_ms)
            routine = [each for each in events if is_routine(each)]
            of_ledgers = [each for each in events if _is_per_ledger(each) and not is_routine(each)]
            minor = routine + of_ledgers  # in the order of their eviction
            excess = min(len(events) - EVENTS_MAX, len(minor) - _LEDGER_EVENTS_MAX)
            evicted = set(minor[: max(excess, 0)])
            self.events = tuple(each for each in events if each not in evicted)[-EVENTS_MAX:]
