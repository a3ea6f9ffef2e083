"""Steps that take the metadata back in time: `undo`, a restored store and a reused ledger id."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.transport.pool import BookiePool
from bkctl.metadata.generations import Generations
from bkctl.metadata.store import MetadataStore
from bkctl.operations import BookKeeperAdmin
from bkctl.operations.metadata import undo
from bkctl.types import BookieId
from tests.sim.disks.oracle import Ledger
from tests.sim.disks.simulation import Simulation
from tests.sim.operator.processes import URI, Process, Snapshot, Store
from tests.sim.operator.runner import _MEMORY_DIRECTORY
from tests.sim.operator.simulation import Command


class StoreSimulation(Simulation):
    """An operator who reverts changes of the metadata. `tests.sim.operator` covers the races of this."""

    _deletion: Command | None = None
    _saved: Snapshot | bytes
    _acknowledged: dict[Ledger, int]  # when the store was saved

    def do_undoable_delete(self, name: str) -> None:
        for ledger in self._existing(name):
            self._deletion = Command(self.cluster, "delete")
            self._finish(self._deletion, _delete(ledger))
            self._deletion.kill()

    def do_undo(self) -> None:
        deletion, self._deletion = self._deletion, None
        if deletion is not None:
            self._settle()
            self._excuse_unneeded()
            deleted = [ledger for ledger in self._ledgers.values() if not ledger.exists]
            self._finish(command := Command(self.cluster, "undo"), self._undo(deletion))
            command.kill()
            for ledger in deleted:
                ledger.returned_while_offline = {
                    machine.bookie_id
                    for machine in self._serving()
                    if machine.server.storage.directory_for(ledger.ledger_id).offline
                    and ledger.ledger_id not in machine.server.guard.history.retained
                }

    async def _undo(self, deletion: Command) -> None:
        async with await BookKeeper.connect(URI) as client:
            for step in await undo.undo(client, changes=deletion.changes):
                self.world.log("undo", f"{step.path}: {step.obstacle or step.now}")
                self.world.covered["undo rejected" if step.obstacle else "deletion undone"] += 1

    def do_reuse_id(self, name: str, new_name: str) -> None:
        """Delete a ledger. If no bookie in service has it any more, write another one with its id."""
        self._settle()
        for old in self._existing(name) if self._serving() == self.machines else ():
            self._finish(self._application, self._client.metadata.ledgers.delete(old.ledger_id))
            self.do_gc("all")
            self._settle()
            self.do_flush("all")
            self._settle()
            if old.metadata.closed and not any(
                each.server.storage.ledger(old.ledger_id) for each in self.machines
            ):
                size = len(self.machines)
                quorums, digest = f"{size}/{size}/{size - 1}", old.metadata.digest_type
                self._call(
                    self._application,
                    self._write(new_name, quorums, digest, old.sent, ledger_id=old.ledger_id),
                )
                self.world.covered["ledger id reused"] += 1

    def do_overwrite(self, name: str) -> None:
        """Send other payloads for intact replicas, as a writer does that got its id from an older store."""
        self._settle()
        for ledger in self._existing(name):
            for machine in self._serving():
                bookie_id = machine.bookie_id
                intact = (
                    set(ledger.owed_by(bookie_id))
                    - ledger.hit[bookie_id]
                    - self.faults.faulty(machine, ledger)
                )
                if intact and not self.faults.may_have_destroyed(machine, ledger):
                    entry_id = self.rng.choice(sorted(intact))
                    self._finish(self._application, self._overwrite(bookie_id, ledger, entry_id))

    async def _overwrite(self, bookie_id: BookieId, ledger: Ledger, first: int) -> None:
        """Add entries from `first` to beyond the ledger's end, on a connection of their own."""
        forged, entry_ids = b"!" * ledger.payload_bytes, range(first, ledger.sent + 1)
        frames, _ = ledger.digester.pack_adds(
            ledger.ledger_id, first, first - 1, first * len(forged), [forged] * len(entry_ids)
        )
        pool = BookiePool(self._client.metadata.addresses.locate)
        try:
            channel = pool.channel(bookie_id)
            channel.send_adds(ledger.ledger_id, frames)
            await asyncio.sleep(1)
            for found in await channel.read_entries(ledger.ledger_id, entry_ids):
                self.oracle.require(
                    not (isinstance(found, bytes) and found.endswith(forged)),
                    f"I27: {bookie_id} serves a second writer's entry in ledger {ledger.ledger_id}",
                )
            self.world.covered["second writer rejected"] += 1
        finally:
            await pool.close()

    def do_save_store(self, how: str) -> None:
        """Save the metadata as a `snapshot` of the store, or as a `backup`."""
        self._acknowledged = {ledger: ledger.acknowledged for ledger in self._existing()}
        if how == "snapshot":
            self._saved = self.cluster.store.snapshot()
            return
        with _backup_file() as file:
            self._finish(self._application, BookKeeperAdmin.from_client(self._client).backup_metadata(file))
            self._saved = file.read_bytes()

    def do_restore_store(self) -> None:
        """Stop all processes, and return to the saved metadata. The bookies stay down."""
        self._settle()
        if self.faults.unnoticed:  # together with the store, such a rollback would be undetectable
            self._start_all()
            if self.faults.unnoticed:
                return
        self._stop_autorecovery()
        self._application.kill()
        for machine in self.machines:
            machine.crash(None)
        self._sleep(0)
        saved, self.faults.store_restored = self._saved, True
        self._excuse_unneeded()
        self.cluster.replace_store(Store().snapshot() if isinstance(saved, bytes) else saved)
        self.oracle.store_replaced(self._acknowledged)
        work = _restore(saved) if isinstance(saved, bytes) else _accept_store()
        self._finish(command := Command(self.cluster, "restore"), work)
        command.kill()
        self._application, self._writers = Process(self.cluster, "application"), {}
        self._finish(self._application, self._connect())
        self.world.covered[
            f"store restored from a {'backup' if isinstance(saved, bytes) else 'snapshot'}"
        ] += 1

    def _excuse_unneeded(self) -> None:
        """Excuse the replicas that a bookie may have lost or deleted while the metadata did not need them.

        The end of a ledger is never excused.
        """
        for ledger in self._ledgers.values():
            for machine in self.machines:
                if self._may_lack(machine, ledger) or not ledger.exists:  # bookies also collect by themselves
                    ledger.excuse_unneeded(machine.bookie_id)


@contextmanager
def _backup_file() -> Iterator[Path]:
    with TemporaryDirectory(prefix="bkctl-sim-", dir=_MEMORY_DIRECTORY) as directory:
        yield Path(directory, "backup.gz")


async def _delete(ledger: Ledger) -> None:
    async with await BookKeeperAdmin.connect(URI) as admin:
        await admin.delete_ledgers(await admin.plan_ledger_deletion([ledger.ledger_id]))


async def _restore(backup: bytes) -> None:
    with _backup_file() as file:
        file.write_bytes(backup)
        await BookKeeperAdmin.restore(await BookKeeperAdmin.plan_restore(URI, file))


async def _accept_store() -> None:
    store = await MetadataStore.open(URI)
    await Generations(store.tree, store.root, store.layout.manager).accept_older_store()
    await store.close()
