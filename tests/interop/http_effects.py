"""Sends requests to a bookie's HTTP admin API, and observes what they change in its cluster.

The same code observes an Apache bookie and a bkctl bookie. Besides that bookie, the cluster has a running
bookie `keeper`, and for the duration of a request the stopped bookies that the request needs.
"""

import enum
import itertools
import json
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple

from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import BookKeeperError, NotEnoughBookiesError
from bkctl.formats.cookie import make_cookie
from bkctl.types import Address, BookieId, EntryId, LedgerId, Segment
from tests.support.http_client import http_request
from tests.support.polling import eventually_async

SUBJECT, KEEPER = BookieId("subject"), BookieId("keeper")
STOPPED, ALSO_STOPPED = BookieId("stopped"), BookieId("also-stopped")
RECOVER, DECOMMISSION = "autorecovery/bookie", "autorecovery/decommission"
GC, SUSPEND, RESUME = "bookie/gc", "bookie/gc/suspend_compaction", "bookie/gc/resume_compaction"
READ_ONLY, INDEX, CONFIG = "bookie/state/readonly", "bookie/entry_location_compact", "config/server_config"
SETTING = "readOnlyModeEnabled"
_QUEUE_S = 180.0
_markers = itertools.count()


class Given(enum.Flag):
    """What is true before a request."""

    NOTHING = 0
    LEDGERS = enum.auto()  # two ledgers on KEEPER, whose ids replace `<first>` and `<second>`
    STOPPED_BOOKIE = enum.auto()  # STOPPED has a cookie and a ledger
    SECOND_STOPPED_BOOKIE = enum.auto()  # and so has ALSO_STOPPED
    MOVED_REPLICA = enum.auto()  # SUBJECT still stores a replica that has moved to KEEPER
    READ_ONLY = enum.auto()
    SUSPENDED = enum.auto()
    AUTORECOVERY_DISABLED = enum.auto()


@dataclass(frozen=True, slots=True)
class Request:
    """A request for a path below /api/v1. `<index>` in its body stands for the bookie's index."""

    route: str
    body: str | None = None
    query: str = ""
    method: str = "PUT"
    given: Given = Given.NOTHING


class Outcome(NamedTuple):
    """The status of a response, and the new value of everything that the request has changed."""

    status: int
    changes: dict[str, Any]


class ObservedBookie:
    """The bookie SUBJECT, with a client of its cluster."""

    def __init__(self, client: BookKeeper, http: Address, log: Path, marker: str) -> None:
        """`marker` is a bookie id that appears in the `log` when the bookie starts to recover it."""
        self.store = client.metadata
        self._client = client
        self._http = http
        self._log = log
        self._marker = marker
        self._ledgers: dict[str, LedgerId] = {}
        self._moved: LedgerId | None = None

    async def outcome(self, request: Request) -> Outcome:
        """Prepare the cluster, send the request, wait for its work, and restore the cluster."""
        await self._prepare(request.given)
        before = await self._state()
        query, body = request.query, request.body
        for name, ledger_id in self._ledgers.items():
            query = query.replace(f"<{name}>", str(ledger_id))
        if body and "<index>" in body:
            [index] = await self._get(INDEX)
            body = body.replace("<index>", index)
        status, text, _ = await http_request(
            self._http, f"/api/v1/{request.route}?{query}", request.method, body
        )
        if status == 200:
            await self._wait_for_work(request.route)
        after = await self._state()
        changes = {key: after.get(key) for key in before | after if before.get(key) != after.get(key)}
        # An Apache bookie does not count the index compactions that were requested.
        if request.route == INDEX and text.startswith('"Triggered'):
            changes["index"] = "compacted"
        for counter in [key for key in changes if key.endswith(("Counter", "version"))]:
            changes[counter] -= before[counter]
        if request.route == DECOMMISSION:  # only an Apache bookie needs an audit for it
            changes.pop("delay version", None)
        await self._restore(after)
        return Outcome(status, changes)

    async def _prepare(self, given: Given) -> None:
        if Given.LEDGERS in given:
            self._ledgers |= {name: await self._write(KEEPER) for name in ("first", "second")}
        for flag, stopped in (Given.STOPPED_BOOKIE, STOPPED), (Given.SECOND_STOPPED_BOOKIE, ALSO_STOPPED):
            if flag in given:
                await self.store.cookies.create(stopped, make_cookie(stopped, ["/journal"], ["/ledgers"]))
                self._ledgers[f"on {stopped}"] = await self._write(KEEPER, stopped)
        if Given.MOVED_REPLICA in given:
            self._moved = self._ledgers["moved"] = await self._write(KEEPER)
        if Given.READ_ONLY in given:
            await self._put(READ_ONLY, {"readOnly": True})
        if Given.SUSPENDED in given:
            await self._put(SUSPEND, {"suspendMajor": True, "suspendMinor": True})
        if Given.AUTORECOVERY_DISABLED in given:
            await self.store.underreplication.set_enabled(on=False)

    async def _restore(self, state: dict[str, Any]) -> None:
        for name, ledger_id in self._ledgers.items():
            if f"ledger {name}" in state:
                await self.store.ledgers.delete(ledger_id)
        self._ledgers, self._moved = {}, None
        for stopped in STOPPED, ALSO_STOPPED:
            if f"cookie {stopped}" in state:
                await self.store.cookies.delete(stopped)
        await self._put(READ_ONLY, {"readOnly": False})
        await self._put(RESUME, {"resumeMajor": True, "resumeMinor": True})
        await self._put(CONFIG, {SETTING: "true"})
        await self.store.underreplication.set_enabled(on=True)
        if state["delay"]:
            await self.store.underreplication.set_lost_bookie_delay(0)

    async def _write(self, *named: BookieId) -> LedgerId:
        """Write a ledger to both running bookies, and then make its metadata name these bookies."""

        def sizes(count: int) -> dict[str, Any]:
            return dict.fromkeys(("ensemble_size", "write_quorum_size", "ack_quorum_size"), count)

        ledger = await eventually_async(
            lambda: self._client.create_ledger(**sizes(2)),
            "both are writable",
            ignoring=(NotEnoughBookiesError,),
        )
        async with ledger:
            await ledger.append(b"entry")
        ledger_id: LedgerId = ledger.ledger_id
        stored = await self.store.ledgers.read(ledger_id)
        changed = replace(stored.value, **sizes(len(named)), segments=(Segment(EntryId(0), named),))
        await self.store.ledgers.write(ledger_id, changed, stored.version)
        return ledger_id

    async def _wait_for_work(self, route: str) -> None:
        if route in (RECOVER, DECOMMISSION):
            # Both routes share one queue, so the work has ended once the log names a later request's bookie.
            marker = f"{self._marker}-{next(_markers):04}"
            await self._put(RECOVER, {"bookie_src": [marker]})
            await eventually_async(lambda: marker in self._log.read_text(), "the queue is empty", _QUEUE_S)

        async def is_idle() -> bool:
            is_collecting = (await self._get(GC))["is_in_force_gc"] == "true"
            return not is_collecting and not any((await self._get(INDEX)).values())

        await eventually_async(is_idle, f"the work of {route} has ended")

    async def _state(self) -> dict[str, Any]:
        store = self.store
        [gc] = await self._get("bookie/gc_details")
        delay = await store.tree.get(f"{store.root}/underreplication/lostBookieRecoveryDelay")
        state = {
            **await self._get(READ_ONLY),
            **await self._get(SUSPEND),
            **{key: gc[key] for key in ("majorCompactionCounter", "minorCompactionCounter")},
            **{f"cookie {each}": "stored" for each in await store.cookies.list()},
            SETTING: (await self._get(CONFIG)).get(SETTING),
            "keeper is writable": KEEPER in await store.registration.writable(),
            "autorecovery is enabled": await store.underreplication.disabled_stat() is None,
            "delay": int(delay.data),
            "delay version": delay.stat.version,  # each write triggers an audit
        }
        names = {ledger_id: name for name, ledger_id in self._ledgers.items()}
        async for ledger_ids in store.ledgers.ranges(lambda _stray: None):
            for ledger_id in ledger_ids:
                metadata = (await store.ledgers.read(ledger_id)).value
                state[f"ledger {names.get(ledger_id, ledger_id)}"] = metadata.last_segment.ensemble
        if self._moved is not None:
            [entry] = await self._client.pool.channel(SUBJECT).read_entries(self._moved, [0])
            state["has the moved replica"] = not isinstance(entry, BookKeeperError)
        return state

    async def _get(self, route: str) -> Any:
        status, text, _ = await http_request(self._http, f"/api/v1/{route}")
        assert status == 200, (route, text)
        return json.loads(text)

    async def _put(self, route: str, body: dict[str, object]) -> None:
        status, text, _ = await http_request(self._http, f"/api/v1/{route}", "PUT", json.dumps(body))
        assert status == 200, (route, text)
