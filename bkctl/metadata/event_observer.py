"""Records the events that only the metadata store shows, also for Apache bookies and auditors.

Every bookie and autorecovery process is a candidate, because a cluster may have no bkctl auditor. The
observer compares the store with the states in the history, so its successor neither repeats nor misses a
lasting change. The election only saves requests.
"""

import asyncio
import itertools
import logging
from collections.abc import Iterator, Mapping
from contextlib import aclosing, suppress

from bkctl.errors import BkctlError, NodeExistsError
from bkctl.formats.events import Event, Report, Severity, Topic, Transition
from bkctl.formats.maintenance import Reservation
from bkctl.metadata.api import MetadataTree
from bkctl.metadata.event_history import EventHistory
from bkctl.metadata.maintenance import MaintenanceManager
from bkctl.metadata.registration import RegistrationClient
from bkctl.metadata.store import MetadataStore
from bkctl.metadata.underreplication import Underreplication
from bkctl.metadata.watched_tree import WatchedTree
from bkctl.runtime.timestamps import iso_time, now_ms
from bkctl.types import LedgerId

POLL_S = 2.0
_SLOW_POLLS = 10  # expensive reads are repeated after this many polls
_OUTAGE_GRACE_S = 30.0  # for bookies to register again

States = Mapping[tuple[str, str], str]

# (topic, new state): severity, kind and text. Other transitions have no event.
_EVENTS = {
    (Topic.REGISTRATION, "rw"): (Severity.INFO, "bookie_rw", "registered as writable"),
    (Topic.REGISTRATION, "ro"): (Severity.WARNING, "bookie_ro", "registered as read-only"),
    (Topic.REGISTRATION, "lost"): (Severity.ERROR, "bookie_lost", "is no longer registered"),
    (Topic.REGISTRATION, ""): (Severity.INFO, "bookie_removed", "no longer has a cookie or a registration"),
    (Topic.AUDITOR, "elected"): (Severity.INFO, "auditor_changed", "is the auditor"),
    (Topic.REPLICATION, "disabled"): (
        Severity.WARNING,
        "replication_switched",
        "re-replication was disabled",
    ),
    (Topic.REPLICATION, ""): (Severity.INFO, "replication_switched", "re-replication was enabled"),
    (Topic.MARKERS, "present"): (Severity.WARNING, "ledgers_marked", "ledgers are under-replicated"),
    (Topic.MARKERS, ""): (Severity.INFO, "ledgers_repaired", "all ledgers are fully replicated again"),
}

log = logging.getLogger(__name__)


class EventObserver:
    """Takes part in the election, and polls a watched view of the store while it is elected."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._history = EventHistory(store.tree, store.root)
        self._election_changed = asyncio.Event()
        self._maintenance: dict[str, Reservation] = {}
        self._marked: LedgerId | None = None  # one of the marked ledgers

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            try:
                if await self._try_election():
                    cache = WatchedTree(self._store.tree, lambda _: True)
                    try:
                        await self._observe(cache)
                    finally:
                        await cache.close()
                await self._election_changed.wait()
            except BkctlError as error:
                log.debug("cannot observe the cluster's events: %s", error)
                await asyncio.sleep(POLL_S)

    async def _try_election(self) -> bool:
        tree, path = self._store.tree, f"{self._history.path}/observer"
        tree.unwatch(self._on_election)  # a failed attempt may have left its watch
        self._election_changed.clear()
        if (found := await tree.exists(path, self._on_election)) is None:
            await self._history.create_parents()
            with suppress(NodeExistsError):
                await tree.create(path, ephemeral=True)  # this fires the watch
        return found is not None and found.owner == tree.session_id

    def _on_election(self, _event: object) -> None:
        self._election_changed.set()

    async def _observe(self, cache: WatchedTree) -> None:
        recorded: States = {}
        earlier: dict[Transition, Event | None] = {}
        for poll in itertools.count():
            if self._election_changed.is_set():
                return
            thorough = poll % _SLOW_POLLS == 0
            actual = await self._read_states(cache, thorough=thorough)
            if has_changed := any(self._transitions(recorded, actual)):
                # The cache may lag behind what a bookie has recorded about itself.
                actual = await self._read_states(self._store.tree, thorough=False)
            if thorough or has_changed:
                recorded = await self._history.states()
            found = {t: earlier.get(t) or self._event(t) for t in self._transitions(recorded, actual)}
            # A bkctl bookie knows the reason for its change, so it gets one interval to report that itself.
            due = [each for each in found if each in earlier or each.topic is not Topic.REGISTRATION]
            await self._history.append([Report(found[each], each) for each in due])
            earlier = found
            await asyncio.sleep(POLL_S)

    async def _read_states(self, tree: MetadataTree, *, thorough: bool) -> States:
        root = self._store.root
        registration, markers = RegistrationClient(tree, root), Underreplication(tree, root)
        sets = await registration.sets()
        states: dict[tuple[str, str], str] = {
            (Topic.REGISTRATION, bookie_id): sets.state_of(bookie_id)
            for bookie_id in sets.registered.union(await registration.all())
        }
        reservations = (await MaintenanceManager(tree, root).state_or_empty()).reservations
        self._maintenance = {each.bookie_id: each for each in reservations if each.is_maintenance}
        for subject, each in self._maintenance.items():
            states[Topic.MAINTENANCE, subject] = iso_time(each.until_ms)
        if (auditor := await markers.auditor()) is not None:
            states[Topic.AUDITOR, auditor[0]] = "elected"
        if await markers.disabled_stat() is not None:
            states[Topic.REPLICATION, ""] = "disabled"
        if thorough or self._marked is None:
            self._marked = await self._find_marked() if tree.is_flat or await markers.any_marked() else None
        if self._marked is not None:
            states[Topic.MARKERS, ""] = "present"
        return states

    async def _find_marked(self) -> LedgerId | None:
        markers = self._store.underreplication
        if self._marked is not None and await markers.marked_among([self._marked]):
            return self._marked
        async with aclosing(markers.list_marked()) as batches:
            async for ledger_ids in batches:
                return ledger_ids[0]
        return None

    def _transitions(self, recorded: States, actual: States) -> Iterator[Transition]:
        for topic in Topic:
            for key in sorted(key for key in {*recorded, *actual} if key[0] == topic):
                old, new = recorded.get(key, ""), actual.get(key, "")
                if topic is Topic.REGISTRATION:
                    new = self._registration_state(old, new)
                if new != old:
                    yield Transition(topic, key[1], new, old)

    def _registration_state(self, old: str, actual: str) -> str:
        if actual != "lost":
            return old if actual and old == "stopping" else actual
        if old in ("stopping", "stopped"):
            return "stopped"
        # A new bookie has a cookie before it registers.
        return old if not old or self._store.tree.outage.ended_within(_OUTAGE_GRACE_S) else actual

    def _event(self, transition: Transition) -> Event | None:
        topic, subject, new, old = transition
        if topic is Topic.MAINTENANCE:
            return self._maintenance_event(subject, old or "")
        if (topic, new) not in _EVENTS:
            return None
        severity, kind, text = _EVENTS[topic, new]
        if new == "lost" and subject in self._maintenance:
            severity = Severity.WARNING
        return Event(now_ms(), severity, kind, subject, text)

    def _maintenance_event(self, subject: str, old_expiry: str) -> Event:
        time_ms = now_ms()
        if (found := self._maintenance.get(subject)) is None:
            if old_expiry <= iso_time(time_ms):
                text = "its maintenance has expired"
                return Event(time_ms, Severity.WARNING, "maintenance_expired", subject, text)
            return Event(time_ms, Severity.INFO, "maintenance_ended", subject, "is no longer in maintenance")
        if old_expiry:
            text = f"is in maintenance until {iso_time(found.until_ms)}"
            return Event(time_ms, Severity.INFO, "maintenance_extended", subject, text, reason=found.reason)
        text = f"was put into maintenance by {found.holder}"
        return Event(found.since_ms, Severity.INFO, "maintenance_started", subject, text, reason=found.reason)
