"""Moves, swaps and fails pods under writers, followers and autorecovery: `python -m tests.pods DIRECTORY`.

Run it with `unshare --map-root-user --mount --net`. It prints each step, and ends with `ok`.
"""

import asyncio
import json
import sys
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, closing, suppress
from pathlib import Path

from bkctl.client import BookKeeper
from bkctl.errors import LedgerRecoveryError
from bkctl.types import BookieId, LedgerId
from tests.pods.network import PORT, Pods
from tests.pods.workload import Workload, payload, reach
from tests.support.bookie_process import bkctl

_REACHED_S_MAX = 30
_HANG_S = 240  # only for what never happens
_ABANDONED_ENTRIES = 200


class Story:
    """The faults, and the checks after each one. `clients` write, follow and stay idle, in that order."""

    def __init__(self, uri: str, pods: Pods, clients: list[BookKeeper]) -> None:
        self._uri = uri
        self._pods = pods
        self._clients = clients
        self._abandoned: dict[LedgerId, int] = {}
        self._workload = Workload(*clients[:2])

    async def run(self) -> None:
        await self._settle("a", "b", "c")
        await self._reuse_an_address()
        await self._swap_addresses()
        await self._fail_a_machine()
        await self._check_the_ledgers()

    async def _reuse_an_address(self) -> None:
        print("a moves, and the new pod d gets its address", flush=True)
        striped = await self._abandon_ledger(ensemble_size=3, write_quorum_size=2, ack_quorum_size=2)
        await self._do(self._pods.evict, "a")
        await self._abandon_ledger(ensemble_size=2, write_quorum_size=2, ack_quorum_size=1)
        self._pods.publish(d=11)
        await self._do(self._pods.start, a=21, d=11)
        await self._try_recovery(striped)
        # The budget lengthens the timeouts of the probes, because the machine may be busy.
        health = await asyncio.to_thread(bkctl, "health", "--timeout", "150s", "-u", self._uri, "-o", "json")
        assert "BOOKIE_IDENTITY_MISMATCH" in health.stdout.decode(), json.loads(health.stdout)
        self._pods.publish(a=21)
        await self._settle("a", "d")

    async def _swap_addresses(self) -> None:
        print("b and c swap their addresses", flush=True)
        everywhere = await self._abandon_ledger(ensemble_size=4, write_quorum_size=2, ack_quorum_size=2)
        await self._do(self._pods.evict, "b")
        await self._do(self._pods.evict, "c")
        await self._do(self._pods.start, b=13, c=12)
        await self._try_recovery(everywhere)
        await self._abandon_ledger(ensemble_size=4, write_quorum_size=4, ack_quorum_size=2)
        self._pods.publish(b=13, c=12)
        await self._settle("b", "c")

    async def _fail_a_machine(self) -> None:
        print("the machine of a fails, and a returns on another one", flush=True)
        await self._do(self._pods.fail, "a")
        await self._do(self._pods.start, a=31)
        self._pods.publish(a=31)
        await self._settle("a")

    async def _do(self, action: Callable[..., None], *names: str, **addresses: int) -> None:
        await asyncio.to_thread(action, *names, **addresses)

    async def _abandon_ledger(self, **sizes: int) -> LedgerId:
        """Write a ledger with a client that exits without closing it or resending missed entries."""
        async with await BookKeeper.connect(self._uri, copies_linger_ms=0) as client:
            ledger = await client.create_ledger(**sizes)
            await ledger.append_many([payload(ledger.ledger_id, n) for n in range(_ABANDONED_ENTRIES)])
        self._abandoned[ledger.ledger_id] = _ABANDONED_ENTRIES
        return ledger.ledger_id

    async def _try_recovery(self, ledger_id: LedgerId) -> None:
        async with await BookKeeper.connect(self._uri, open_timeout_ms=2000) as client:
            with suppress(LedgerRecoveryError):  # it may fail, but must not truncate the ledger
                await client.open_ledger(ledger_id)

    async def _settle(self, *names: str) -> None:
        """Check that every client reaches these bookies in time, and that adds and the follower continue."""
        began_s = time.monotonic()
        async with asyncio.timeout(_REACHED_S_MAX):
            await asyncio.gather(*(reach(c, BookieId(f"{n}:{PORT}")) for c in self._clients for n in names))
        print(f"  all clients reached {', '.join(names)} in {time.monotonic() - began_s:.1f} s", flush=True)
        workload, before = self._workload, dict(self._workload.acknowledged)
        async with asyncio.timeout(_HANG_S):
            while not any(count > before.get(i, 0) for i, count in workload.followed.items()):
                await asyncio.sleep(0.1)

    async def _check_the_ledgers(self) -> None:
        print("the ledgers are closed and read", flush=True)
        workload = self._workload
        await workload.stop_writing()
        acknowledged = workload.acknowledged | self._abandoned
        async with asyncio.timeout(_HANG_S):
            for ledger_id, count in acknowledged.items():
                reader = await self._clients[2].open_ledger(ledger_id)
                found = [entry.payload async for entry in reader.entries()]
                assert len(found) >= count, f"ledger {ledger_id} has {len(found)} of {count} entries"
                assert found == [payload(ledger_id, entry_id) for entry_id in range(len(found))]
            await workload.wait_for_followers()
        assert all(workload.followed[i] >= count for i, count in workload.acknowledged.items())
        print(f"autorecovery completes {len(acknowledged)} ledgers", flush=True)
        verify = ("ledger", "verify", "-u", self._uri, *map(str, acknowledged))
        deadline_s = time.monotonic() + _HANG_S
        while (result := await asyncio.to_thread(bkctl, *verify)).returncode:
            assert time.monotonic() < deadline_s, (result.stdout + result.stderr).decode()
            await asyncio.sleep(3)


async def _run(uri: str, pods: Pods) -> None:
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(await BookKeeper.connect(uri)) for _ in range(3)]
        await Story(uri, pods, clients).run()


def main(directory: Path) -> None:
    uri = f"sqlite://{directory}/metadata.db"
    for command in (("cluster", "init"), ("autorecovery", "delay", "300")):
        bkctl(*command, "-u", uri).check_returncode()
    with closing(Pods(uri, directory)) as pods:
        pods.publish(a=11, b=12, c=13)
        pods.start(a=11, b=12, c=13)
        asyncio.run(_run(uri, pods))
    print("ok")


if __name__ == "__main__":
    main(Path(sys.argv[1]).absolute())
