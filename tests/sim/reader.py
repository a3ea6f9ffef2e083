"""A simulated reader, which opens without recovery, follows the LAC, and reports to the oracle."""

from collections.abc import Coroutine
from typing import Any

from bkctl.client.reader import LedgerReader
from bkctl.errors import BkctlError
from bkctl.quorum.reads import Entry
from bkctl.types import INVALID_ENTRY_ID, EntryId
from tests.sim.cluster import LEDGER_ID, PASSWORD, Cluster
from tests.sim.programs import Program, check_error
from tests.sim.world import World

_POLL_MS = 40


def reads_singly(world: World) -> bool:
    """Return whether entries are read one at a time, as they are in a quarter of the seeds."""
    return world.seed % 4 == 1


class Reader(Program):
    timeout = "reader_timeout_us"

    def __init__(self, cluster: Cluster, name: str) -> None:
        super().__init__(cluster, name)
        self.lac: EntryId = INVALID_ENTRY_ID
        self.given = 0  # entries read so far
        self.failures = 0
        self.handle: LedgerReader | None = None

    def step(self) -> None:
        """Read the LAC, and then the next entries."""
        self._try(self._step())

    def poll(self) -> None:
        """Wait on all bookies for the next entry to be confirmed."""
        self._try(self._poll())

    def _try(self, call: Coroutine[Any, Any, None]) -> None:
        if not self.alive:
            call.close()
            return

        async def attempt() -> None:
            try:
                await call
            except BkctlError as error:
                check_error(error)
                self.failures += 1
                self.world.log(self.name, f"cannot read: {error}")

        self.calls(attempt())

    async def _opened(self) -> LedgerReader:
        if self.handle is None:
            handle = await self.client.open_ledger_no_recovery(LEDGER_ID, PASSWORD)
            self.handle = self.handle or handle
        return self.handle

    def check_lac(self) -> None:
        """Check the handle's LAC, on which an application may rely at any time."""
        if self.handle is not None and self.handle.last_add_confirmed != self.lac:
            lac = self.handle.last_add_confirmed
            self.world.log(self.name, f"may read up to {lac}")
            self.cluster.oracle.lac_given(lac, self.lac)
            self.lac = lac

    async def _step(self) -> None:
        handle = await self._opened()
        self.check_lac()
        lac = await handle.read_last_add_confirmed()
        self.check_lac()
        pieces = [(self.given, lac)]
        if reads_singly(self.world):
            pieces = [(entry_id, entry_id) for entry_id in range(self.given, lac + 1)]
        for first, last in pieces:
            if first <= last:
                self._give(await handle.read(EntryId(first), EntryId(last)))

    async def _poll(self) -> None:
        handle = await self._opened()
        self.check_lac()
        _, entry = await handle.poll(EntryId(self.given), _POLL_MS)
        self.check_lac()
        self.world.covered["long poll " + ("no news" if entry is None else "entry")] += 1
        if entry is not None:
            self._give([entry])

    def _give(self, entries: list[Entry]) -> None:
        for entry in entries:
            self.cluster.oracle.entry_given(entry.entry_id, entry.payload)
            self.given = max(self.given, entry.entry_id + 1)
