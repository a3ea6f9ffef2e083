"""Checks, as another application would, what an ended object has left in the cluster."""

from contextlib import suppress

from bkctl.errors import BkctlError, UnconfirmedEndError
from bkctl.streams import LogNamespace
from tests.sim.endings.subjects import STREAM, Subject
from tests.sim.endings.world import NAMESPACE


async def check_cluster(subject: Subject, *, store_was_available: bool) -> list[str]:
    """Return the problems that a new reader finds, and then those that the next writer finds.

    Without the store, a writer can neither record nor delete a ledger that it has just created.
    """
    problems = [f"{payload} is pending" for payload, outcome in subject.writes.items() if not outcome.done()]
    async with await LogNamespace.open(subject.world.uri, NAMESPACE) as logs:
        try:
            if subject.ledger_id is not None:
                problems += await _check_ledger(subject, logs)
            elif subject.has_stream:
                await logs.create(STREAM)
                if store_was_available and (unused := await _unreferenced_ledgers(logs)):
                    problems.append(f"the stream does not refer to the ledgers {unused}")
                problems += await _check_stream(subject, logs)
        except BkctlError as error:
            problems.append(f"the next application fails: {error!r}")
    return problems


async def _check_ledger(subject: Subject, logs: LogNamespace) -> list[str]:
    async with await logs.client.open_ledger_no_recovery(subject.ledger_id) as reader:
        visible = [entry.payload async for entry in reader.entries(0, reader.last_add_confirmed)]
    async with await logs.client.open_ledger(subject.ledger_id) as reader:
        return _compare(subject, visible, [entry.payload async for entry in reader.entries()])


async def _check_stream(subject: Subject, logs: LogNamespace) -> list[str]:
    visible = []
    async with await logs.reader(STREAM) as reader:
        with suppress(UnconfirmedEndError):  # records that were in flight may follow
            async for record in reader:
                visible.append(record.payload)  # noqa: PERF401 # the error would discard a comprehension
    await (await logs.writer(STREAM, wait_ms=0)).close()
    async with await logs.reader(STREAM) as reader:
        return _compare(subject, visible, [record.payload async for record in reader])


def _compare(subject: Subject, visible: list[bytes], recovered: list[bytes]) -> list[str]:
    if recovered != list(subject.writes)[: len(recovered)] or visible != recovered[: len(visible)]:
        return [f"readers find {visible}, and after a recovery {recovered}"]
    for payload, outcome in subject.writes.items():
        if outcome.done() and not outcome.cancelled() and not outcome.exception() and payload not in visible:
            return [
                f"the acknowledged {payload.decode()} is {'invisible' if payload in recovered else 'lost'}"
            ]
    return []


async def _unreferenced_ledgers(logs: LogNamespace) -> set[int]:
    ledgers = {ledger_id async for batch in logs.client.metadata.ledgers.ranges() for ledger_id in batch}
    ledgers -= {segment.ledger_id for segment in await logs.store.segments(STREAM)}
    return ledgers and ledgers - {(await logs.store.versions(STREAM)).allocation.value}
