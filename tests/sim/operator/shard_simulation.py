"""The operator's world on a sharded store, in which any subset of the shards can go back in time."""

from unittest.mock import patch

from bkctl.cli.context import metadata_store
from bkctl.metadata.generations import Generations, timeline_path
from bkctl.operations.bookies import lost_ends
from bkctl.types import BookieId
from tests.sim.operator.oracle import Ledger
from tests.sim.operator.plans import Step
from tests.sim.operator.processes import URI, Snapshot
from tests.sim.operator.shards import ShardedSession, ShardedStore
from tests.sim.operator.simulation import Simulation

_TIMELINE = timeline_path("/ledgers")
_STRUCTURE = (
    "/ledgers",
    *(f"/ledgers/{name}" for name in ("LAYOUT", "INSTANCEID", "cookies", "available", "available/readonly")),
)


class ShardSimulation(Simulation):
    """Adds steps for single shards. No bookie may reject a store that has not gone back."""

    session = ShardedSession
    _snapshot_shards: tuple[range, ...] = ()
    _structure: Snapshot | None = None  # the store before its first fault
    _split_early: frozenset[tuple[Ledger, BookieId]] = frozenset()  # before that bookie's next generation
    _at_rollback: tuple = ()  # each bookie, with its server at the last rollback
    _lost_generation: frozenset[BookieId] = frozenset()  # or their incarnation

    def run(self) -> None:
        # No ledger here has that many entries, and the search beyond its end would take a fifth of the time.
        with patch.object(lost_ends, "_WINDOW_ENTRIES", 40):
            super().run()

    def _new_store(self) -> ShardedStore:
        self._store = ShardedStore(self.plan.shards)
        return self._store

    def _shards(self, word: str) -> list[range]:
        """Resolve `all`, a ledger's name, `counter`, or a number whose bits select shards."""
        shards = self._store.shards
        if word.isdigit():
            return [shard for number, shard in enumerate(shards) if int(word) >> number & 1]
        if word in ("all", "counter"):
            return [*shards] if word == "all" else [self._store.shard_of("/ledgers/idgen")]
        return [self._store.shard_of(ledger.path)] if (ledger := self._ledger(word)) else []

    def do_split(self, word: str, percent: str) -> None:
        for shard in self._shards(word):
            self._split_early |= {
                (ledger, bookie.bookie_id)
                for ledger in self.oracle.ledgers.values()
                for bookie in self.bookies
                if ledger.exists
                and self._store.shard_of(ledger.path) == shard
                and bookie.generation_is_behind
            }
            self._store.split(shard, int(percent) / 100)
            self.world.covered["shard split"] += 1
        # These bookies have yet to determine which shards have gone back.
        self._excuse_unproven(each for each, server in self._at_rollback if each.server in (None, server))

    def do_move_leaders(self) -> None:
        self._store.interruptions += 1

    def do_hold_bookies(self, messages: str) -> None:
        for bookie in self.bookies:
            if bookie.process is not None:
                bookie.process.hold_at = int(messages)

    def do_snapshot(self) -> None:
        super().do_snapshot()
        self._snapshot_shards = self._store.shards

    def do_restore(self) -> None:
        self._has_gone_back |= self._backup is not None
        super().do_restore()

    def do_rollback(self, word: str = "all", sessions: str = "lost") -> None:
        """Restore these shards from the snapshot, as far as they existed then."""
        if self._snapshot is not None:
            shards = [shard for shard in self._shards(word) if shard in self._snapshot_shards]
            self._go_back(shards, *self._snapshot, sessions)

    def do_empty(self, word: str, sessions: str = "lost") -> None:
        """Let these shards return without their volumes."""
        self._go_back(self._shards(word), {}, {}, sessions)

    def _go_back(self, shards, snapshot, acknowledged, sessions: str) -> None:
        if not shards:
            return
        self._has_gone_back = True
        self._structure = self._structure or self._store.snapshot()
        self._stop_clients()
        for process in self.machines.processes if sessions == "lost" else ():
            process.expire()
        self._note_lost_generations(shards)
        self._store.load_shards(shards, snapshot)
        self.oracle.went_back(
            acknowledged, versions_too=True, concerns=lambda path: self._store.shard_of(path) in shards
        )
        self.world.covered["shards rolled back"] += 1
        self._at_rollback = tuple((each, each.server) for each in self.bookies)
        self._excuse_unproven(self.bookies)
        # A bookie that has checked the store either exits or raises its generation.
        running = [
            (each, each.server, each.server.guard.history.record) for each in self.bookies if each.server
        ]
        self.oracle.is_rollback_unnoticed = lambda: any(
            bookie.server is server and server.guard.history.record == record
            for bookie, server, record in running
        )
        self.do_sleep("300")

    def _note_lost_generations(self, shards) -> None:
        self._lost_generation |= {
            bookie.bookie_id
            for bookie in self.bookies
            for path in (
                *self._store.paths_at(f"{_TIMELINE}/generations/{bookie.bookie_id}", 1),
                f"/ledgers/underreplication/bkctl/incarnations/{bookie.bookie_id}",
            )
            if self._store.shard_of(path) in shards
        }

    def _excuse_unproven(self, bookies) -> None:
        """Excuse the documented limit: splits have left a bookie without proof that a shard is current."""
        store = self._store
        for bookie_id in (bookie.bookie_id for bookie in bookies):
            witnessed = [*map(store.shard_of, store.paths_at(f"{_TIMELINE}/witnesses/{bookie_id}", 1))]
            is_lost = bookie_id in self._lost_generation
            for ledger in (each for each in self.oracle.ledgers.values() if each.exists):
                has_witness = store.shard_of(ledger.path) in witnessed
                if (ledger, bookie_id) in self._split_early and (is_lost or not has_witness):
                    ledger.end_in_doubt = True
                if is_lost and not has_witness and bookie_id in ledger.metadata.last_segment.ensemble:
                    ledger.end_in_doubt = True

    def _run(self, step: Step) -> None:
        super()._run(step)
        refused = self._store.names.get("/ledgers/underreplication/bkctl/timeline/refused")
        assert self._has_gone_back or not refused, f"expect that no bookie rejects a current store: {refused}"

    def _end(self) -> None:
        if not self._has_gone_back:
            self._finish("check", self._check_no_alarm())
        self._restore_structure()
        if self._has_gone_back:  # a bookie whose check has failed repeats it after a second, and then exits
            self.do_sleep("1300")
        super()._end()

    def _restore_structure(self) -> None:
        """Put back what an operator can: the cluster's own nodes, and the cookies of existing bookies."""
        cookies = [
            f"/ledgers/cookies/{each.bookie_id}"
            for each in self.bookies
            if each not in self._decommissioned and not each.retired
        ]
        saved = self._structure or {}
        lost = {path: saved[path] for path in (*_STRUCTURE, *cookies) if path in saved}
        self._store.load_shards(self._store.shards, lost | self._store.snapshot())

    async def _check_no_alarm(self) -> None:
        async with metadata_store(URI) as store:
            found = await Generations(
                store.tree, store.root, store.layout.manager
            ).bookies_with_older_shards()
        assert not found, f"expect that the witnesses of a current store agree: {found}"
