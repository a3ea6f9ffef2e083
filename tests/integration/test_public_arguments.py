"""Each unusual number that a public parameter documents works on real bookies."""

import asyncio
import itertools
import math
from contextlib import nullcontext, suppress
from dataclasses import replace

import pytest

from bkctl.client import BookKeeper, ClientSettings
from bkctl.client.loop_thread import LoopThread
from bkctl.errors import NoSuchLedgerOnMetadataServerError, PartialResultError
from bkctl.operations import EntrySample, VerificationScope
from bkctl.streams import LogNamespace, LogReader, LogWriter, WriterOptions
from bkctl.testing import BlockingTemporaryCluster, TemporaryCluster
from bkctl.types import Segment
from tests.support.cluster import Cluster
from tests.support.public_calls import Subjects, arguments_of, check_rejections, public_classes

# The blocking classes pass their arguments on, and the unit test shows that the same checks receive them.
ARGUMENTS = [
    each
    for owner in public_classes()
    if not owner.__name__.startswith(("Blocking", "Temporary"))
    for each in arguments_of(owner)
    if each.is_number and each.valid_numbers and (each.name != "add_timeout_ms" or owner is ClientSettings)
]
_names = (f"stream-{number}" for number in itertools.count())


class EnoughError(Exception):
    """Ends a call that would continue until it is cancelled."""


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), 3) as cluster:
        loop = LoopThread()
        logs = loop.open(LogNamespace.open(cluster.uri, bind=True))
        loop.wait(replace_ledger_zero(logs.client))  # so that no test fences this id
        yield cluster, loop, logs
        loop.close(logs.close())


async def replace_ledger_zero(client):
    with suppress(NoSuchLedgerOnMetadataServerError):
        await client.delete_ledger(0)
    async with await client.create_ledger(ledger_id=0) as ledger:
        await ledger.add(b"entry")


async def lose_a_replica(client):
    """Return a closed ledger whose metadata names the bookie "gone" in place of a real one."""
    async with await client.create_ledger() as ledger:
        await ledger.add(b"entry")
    stored = await client.metadata.ledgers.read(ledger.ledger_id)
    former, *others = stored.value.last_segment.ensemble
    changed = replace(stored.value, segments=(Segment(0, ("gone", *others)),))
    await client.metadata.ledgers.write(ledger.ledger_id, changed, stored.version)
    return ledger.ledger_id, former


async def prepare(argument, subjects):
    """Create what the call needs."""
    admin, values, method = subjects.instances["BookKeeperAdmin"], subjects.values, argument.method
    client = values["client"]
    if argument.name == "ledger_id":
        await replace_ledger_zero(client)
        values["file"].unlink(missing_ok=True)
        if method == "plan_metadata_import":
            await admin.export_ledger_metadata(0, values["file"])
        if method.startswith(("create", "plan_metadata_import")):
            await client.delete_ledger(0)
    if method == "import_ledgers":
        async with await client.create_ledger() as ledger:
            await ledger.add(b"entry")
        await admin.export_ledgers([ledger.ledger_id], values["file"])
        await client.delete_ledger(ledger.ledger_id)
        values["source"] = values["file"]
    plans = {
        "decommission": lambda: admin.plan_decommission("gone"),
        "recover_bookies": lambda: admin.plan_recovery("gone"),
        "replicate": lambda: admin.plan_replication([ledger_id]),
        "rebalance": admin.plan_rebalance,
        "plan_replacement": lambda: admin.plan_replacement("gone", values["new"]),
        "replace_bookie": lambda: admin.plan_replacement("gone", values["new"]),
        "rolling_restart": lambda: admin.plan_rolling_restart("false {bookie}", start_over=True),
    }
    if method in plans:
        ledger_id, values["new"] = await lose_a_replica(client)
        values["plan"] = await plans[method]()
    values["writer.name"] = next(_names)
    values["ping.count"] = 1


async def use(result, subjects):
    """Work with an object that only holds the value."""
    admin, logs = subjects.instances["BookKeeperAdmin"], subjects.instances["LogNamespace"]
    match result:
        case WriterOptions():
            async with await logs.writer(next(_names), options=result) as writer:
                await writer.write(b"record")
            assert [each.payload async for each in await logs.reader(writer.name)] == [b"record"]
        case EntrySample():
            assert await admin.verify_ledgers(subjects.values["ledgers"], sample=result)
        case VerificationScope():
            assert await admin.verify_ledgers([result])
        case LogWriter():
            await result.close()


@pytest.mark.parametrize("argument", [each for each in ARGUMENTS if each.owner is ClientSettings], ids=str)
async def test_a_client_works_with_each_documented_setting(argument, shared):
    for value in argument.valid_numbers:
        if value == 0.5:  # a fraction, but no limit that the test could exceed
            value += argument.default or 60_000
        async with await BookKeeper.connect(shared[0].uri, **{argument.name: value}) as client:
            ledger = await client.create_ledger()
            await ledger.append_many([b"entry"] * 40)
            reader = await client.open_ledger(ledger.ledger_id)
            assert [each.payload async for each in reader.entries()] == [b"entry"] * 40
            assert len(await reader.read(0, 0)) == 1


@pytest.mark.parametrize(
    "argument", [each for each in ARGUMENTS if each.owner is not ClientSettings], ids=str
)
def test_a_call_works_with_each_documented_number(argument, shared, tmp_path):
    cluster, loop, logs = shared
    values = {"name": next(_names), "file": tmp_path / "file", "old": "gone"}
    subjects = Subjects(loop, logs, values | dict.fromkeys(("bookie_id", "bookies"), cluster[0].name))
    subjects.values["first"] = 0

    def stop(_event):
        raise EnoughError

    for value in argument.valid_numbers:
        if value == 0.5 and argument.name.endswith("_per_second"):
            value += 1e6
        loop.wait(prepare(argument, subjects))
        ending = nullcontext()
        if (argument.method, argument.name) == ("ping", "count"):
            subjects.values["ping.progress"], ending = stop, pytest.raises(EnoughError)
        elif argument.name == "within_s" and value < 60:  # a busy machine may need more time
            ending = suppress(PartialResultError)
        elif argument.owner is LogReader:  # it must have a record to return
            subjects.add(loop.wait(logs.reader(values["name"], follows=True)))
        with ending:
            loop.wait(use(subjects.call(argument, float(value)), subjects))
        if argument.method == "rolling_restart":
            loop.wait(subjects.instances["BookKeeperAdmin"].stop_maintenance(None))
    for name in ("LogWriter", "LogReader", "LedgerWriter", "LedgerWriterAdv", "LedgerReader"):
        loop.wait(subjects.instances[name].close())


async def test_a_long_poll_accepts_any_timeout(shared):
    async with await BookKeeper.connect(shared[0].uri) as client, await client.create_ledger() as ledger:
        await ledger.add(b"first")
        reader = await client.open_ledger_no_recovery(ledger.ledger_id)
        for timeout_ms in (0, -1, 0.5):
            assert (await reader.poll(0, timeout_ms)).entry is None
        polled, _ = await asyncio.gather(reader.poll(0, math.inf), ledger.add(b"second"))
        assert polled.entry.payload == b"first"


def test_a_temporary_cluster_rejects_invalid_arguments(shared):
    _, loop, logs = shared
    subjects = Subjects(loop, logs, {"name": next(_names)})
    subjects.add(temporary := loop.wait(TemporaryCluster(1).__aenter__()))
    try:
        for owner in (TemporaryCluster, BlockingTemporaryCluster):
            check_rejections(subjects, owner, lambda: temporary.running)
    finally:
        loop.wait(temporary.close())
