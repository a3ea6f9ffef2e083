"""Simulations in which the metadata store becomes unreachable for every process.

One more invariant holds here: on bookies that have finished their start, adds to open ledgers and reads
complete during the outage (I26). Fenced writers add too, so the other invariants check that this is safe.
"""

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.reader import LedgerReader
from bkctl.types import EntryId, MetadataState
from tests.sim.operator.oracle import Ledger
from tests.sim.operator.processes import URI, Process
from tests.sim.operator.simulation import Simulation
from tests.sim.world import S

_OUTAGE_US = 2 * S  # less than any timeout, so that no request can wait for its end
_ENTRIES = 3  # enough to reach every bookie of a striped ledger


class OutageSimulation(Simulation):
    def do_outage(self, kind: str) -> None:
        """Pause the store, and with `expire` also end all sessions. Add to every ledger, and read it."""
        self.do_release()
        self._wait(self.machines.processes, 10 * S)
        process, readers = Process(self.machines, "reader"), dict[Ledger, LedgerReader]()
        process.call(self._open_readers(readers))
        self._wait([process])
        expected = {ledger: ledger.sent + _ENTRIES for ledger in readers if self._has_writer(ledger)}

        for each in self.machines.processes:
            if not each.over:
                each.hold()
                if kind == "expire":
                    each.expire()
        for name in self._writers:
            self.do_add(name, str(_ENTRIES))
        unread = set(readers)
        for ledger, reader in readers.items():
            process.call(self._read_during_outage(ledger, reader, unread))
        self._wait_for_requests([process, *(writer for writer, _ in self._writers.values())])

        for ledger, count in expected.items():
            self.world.covered["add during an outage"] += 1
            assert ledger.acknowledged == count, f"I26: an add to {ledger.name} needs the metadata store"
        assert not unread, f"I26: a read of {min(each.name for each in unread)} needs the metadata store"
        process.kill()
        self.do_release()

    def _wait_for_requests(self, clients: list[Process]) -> None:
        end = self.world.now + _OUTAGE_US
        while self.world.now < end and any(client.busy and not client.over for client in clients):
            self.do_sleep("50")

    def _is_intact(self, ledger: Ledger) -> bool:
        """Return whether all bookies of the ledger are serving, and none has lost its disks."""
        if ledger.metadata is None or not ledger.exists or ledger.end_in_doubt:
            return False
        serving = {bookie.bookie_id for bookie in self.bookies if bookie.server is not None}
        return all(serving.issuperset(segment.ensemble) for segment in ledger.metadata.segments)

    def _has_writer(self, ledger: Ledger) -> bool:
        assert ledger.metadata is not None
        is_open = ledger.metadata.state is MetadataState.OPEN
        return is_open and ledger.name in self._writers and ledger.acknowledged == ledger.sent

    async def _open_readers(self, readers: dict[Ledger, LedgerReader]) -> None:
        client = await BookKeeper.connect(URI)
        for ledger in filter(self._is_intact, self.oracle.ledgers.values()):
            readers[ledger] = await client.open_ledger_no_recovery(ledger.ledger_id)

    async def _read_during_outage(self, ledger: Ledger, reader: LedgerReader, unread: set[Ledger]) -> None:
        last = await reader.read_last_add_confirmed()
        if last >= 0:
            for entry in await reader.read(EntryId(0), last):
                self.world.covered["read during an outage"] += 1
                self.oracle.check_read(ledger, entry.entry_id, entry.payload)
        unread.remove(ledger)
