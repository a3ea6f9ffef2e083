"""Tests the bookies with small ledgers: one on each writable bookie, and one across all that pass.

Each ledger is written, read from every replica, recovered, checked for fencing, and deleted.
"""

import statistics
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial

from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import BkctlError, CorruptDataError, LedgerFencedError
from bkctl.formats.entry import Digester
from bkctl.operations.bookies.common import measure_ms, measured_at_once
from bkctl.operations.bookies.scratch_ledger import scratch_ledger
from bkctl.operations.ledgers.create import NewLedger, create_or_undo
from bkctl.operations.progress import ProgressCallback, report_step
from bkctl.placement.selection import hosts_suffice
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime.tasks import for_each, together
from bkctl.types import BookieId, DigestType, EntryId, LedgerId

_ENTRIES_MIN = 10  # of a ledger
_REPLICAS_MAX = 3  # of an entry of the ledger that spans all bookies
_EXTRA_AT_ONCE = 128  # the further entries of a large ensemble are not timed


@dataclass(slots=True)
class SelfTestCase:
    """The test of one bookie, or of the ledger that spans all bookies that passed.

    Attributes:
        name: The bookie id, or "ensemble".
        state: "ok", "failed", "ro" (read-only, so not tested) or "lost" (not registered).
        write_ms: The median time to add and sync an entry of 1 KiB.
        read_ms: The median time to read all replicas of an entry.
        recover_ms: The time to recover the ledger.
        failed_step: "create", "write", "read", "recover", "fence" or "delete", if the test failed.
        error: Why the state is not "ok".
        bookies: The ensemble of the ledger.
    """

    name: str
    state: str
    write_ms: float | None = None
    read_ms: float | None = None
    recover_ms: float | None = None
    failed_step: str | None = None
    error: str | None = None
    bookies: list[str] = field(default_factory=list)


@dataclass(slots=True)
class SelfTestResult:
    """The result of a self-test.

    Attributes:
        cases: One item for each known bookie, and "ensemble" if more than one bookie passed.
    """

    cases: list[SelfTestCase] = field(default_factory=list)

    @property
    def ok(self) -> bool:
        """Whether at least one test passed, no test failed, and no bookie is lost."""
        states = {case.state for case in self.cases}
        return "ok" in states and states.isdisjoint(("failed", "lost"))


@dataclass(frozen=True, slots=True)
class _Ledger:
    """A ledger that is open for writing. `read_replicas` reads an entry from each bookie that has it."""

    ledger_id: LedgerId
    bookies: Sequence[BookieId]
    add: Callable[[bytes], Awaitable[EntryId]]
    read_replicas: Callable[[EntryId], Awaitable[list[bytes]]]


async def self_test(client: BookKeeper, result: SelfTestResult, progress: ProgressCallback | None) -> None:
    """Run the tests with the client's timeouts. Each finished test is added to `result` at once."""
    cases = result.cases
    listed, known = await together(client.metadata.registration.sets(), client.metadata.cookies.list())
    writable, readonly = sorted(listed.writable), sorted(listed.readonly - listed.writable)
    lost = sorted({*known}.difference(writable, readonly))
    cases += [SelfTestCase(b, "ro", error="it is read-only", bookies=[b]) for b in readonly]
    cases += [SelfTestCase(b, "lost", error="it is not registered", bookies=[b]) for b in lost]
    with report_step(progress, "bookies", len(cases) + len(writable) + 1) as update:

        async def test_one(bookie_id: BookieId) -> None:
            cases.append(await _run_case(client, bookie_id, partial(_on_one_bookie, client, bookie_id)))
            update(len(cases), bookie_id)

        await for_each(test_one, writable, measured_at_once(client.metadata), finish_started=True)
        names: list[str] = [*writable, *readonly, *lost]
        cases.sort(key=lambda case: names.index(case.name))
        passed = [case.name for case in cases if case.state == "ok"]
        for bookie_id in set(writable).difference(passed):
            client.chooser.report_failure(bookie_id)
        if len(passed) > 1:
            cases.append(await _run_case(client, "ensemble", partial(_on_ensemble, client, passed)))


@asynccontextmanager
async def _on_one_bookie(client: BookKeeper, bookie_id: BookieId) -> AsyncIterator[_Ledger]:
    timeout_ms = client.settings.add_timeout_ms
    async with scratch_ledger(client.metadata, client.pool, bookie_id, timeout_ms=timeout_ms) as ledger:

        async def read_replicas(entry_id: EntryId) -> list[bytes]:
            return [await ledger.read(entry_id)]

        yield _Ledger(ledger.ledger_id, [bookie_id], ledger.add, read_replicas)


@asynccontextmanager
async def _on_ensemble(client: BookKeeper, passed: Sequence[str]) -> AsyncIterator[_Ledger]:
    """Create a ledger whose ack quorum is its write quorum, so that every replica of an entry is readable."""
    size, hosts = len(passed), await client.chooser.hosts()
    quorum = min(size, _REPLICAS_MAX)
    while (
        not hosts_suffice(hosts, map(BookieId, passed), RoundRobinSchedule(size, quorum, quorum))
        and quorum > 1
    ):
        quorum -= 1  # the ensemble includes every bookie, however unevenly the hosts share them
    custom_metadata = {"application": b"bkctl", "component": b"self-test"}
    wanted = NewLedger(size, quorum, quorum, DigestType.CRC32C, custom_metadata, None, None)
    writer = await create_or_undo(wanted.create(client), lambda new: client.delete_ledger(new.ledger_id))
    try:
        ledger_id, ensemble = writer.ledger_id, writer.metadata.last_segment.ensemble
        schedule, digester = RoundRobinSchedule.of(writer.metadata), Digester.of(writer.metadata, None)

        async def read_replicas(entry_id: EntryId) -> list[bytes]:
            channels = [client.pool.channel(ensemble[index]) for index in schedule.write_set(entry_id)]
            bodies = await together(*(channel.read_entry(ledger_id, entry_id) for channel in channels))
            return [digester.open_entry(body, ledger_id, entry_id) for body in bodies]

        async def add(payload: bytes) -> EntryId:
            return await writer.append(payload)

        yield _Ledger(ledger_id, ensemble, add, read_replicas)
    finally:
        await client.delete_ledger(writer.ledger_id)


async def _run_case(
    client: BookKeeper, name: str, create: Callable[[], AbstractAsyncContextManager[_Ledger]]
) -> SelfTestCase:
    case = SelfTestCase(name, "ok", failed_step="create", bookies=[name])
    try:
        async with create() as ledger:
            case.bookies = list(ledger.bookies)
            await _exercise(client, ledger, case)
            case.failed_step = "delete"
        case.failed_step = None
    except BkctlError as error:
        case.state, case.error = "failed", str(error)
    return case


def _median(times_ms: list[float]) -> float:
    return round(statistics.median(times_ms), 3)


async def _exercise(client: BookKeeper, ledger: _Ledger, case: SelfTestCase) -> None:
    """Write, read, recover and fence, and record the times and the current step. Raises BkctlError."""
    payloads = [f"entry {n} of a test ".encode().ljust(1024, b".") for n in range(_ENTRIES_MIN)]
    payloads += payloads[:1] * (len(ledger.bookies) - _ENTRIES_MIN)  # so that each bookie gets an entry
    end = len(payloads) - 1

    async def read(entry_id: int) -> None:
        if {*await ledger.read_replicas(EntryId(entry_id))} != {payloads[entry_id]}:
            raise CorruptDataError(f"ledger {ledger.ledger_id}: entry {entry_id} is not what was written")

    async def recover() -> None:
        report = await client.recover_ledger(ledger.ledger_id)
        if report.last_entry_id != end:
            raise CorruptDataError(
                f"ledger {ledger.ledger_id} ends with entry {report.last_entry_id}; the last one was {end}"
            )

    case.failed_step = "write"
    case.write_ms = _median(
        [await measure_ms(partial(ledger.add, payload)) for payload in payloads[:_ENTRIES_MIN]]
    )
    await for_each(ledger.add, payloads[_ENTRIES_MIN:], _EXTRA_AT_ONCE)
    case.failed_step = "read"
    case.read_ms = _median([await measure_ms(partial(read, n)) for n in range(_ENTRIES_MIN)])
    await for_each(read, range(_ENTRIES_MIN, end + 1), _EXTRA_AT_ONCE)
    case.failed_step = "recover"
    case.recover_ms = await measure_ms(recover)
    await read(end)
    case.failed_step = "fence"
    try:
        await ledger.add(b"too late")
    except LedgerFencedError:
        return
    raise CorruptDataError(
        f"ledger {ledger.ledger_id} accepted an entry from its writer after it was recovered"
    )
