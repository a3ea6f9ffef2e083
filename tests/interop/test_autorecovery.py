"""Apache AutoRecovery with bkctl bookies."""

import asyncio
import contextlib
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from bkctl.autorecovery.auditor.auditor import Auditor
from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.autorecovery.auditor.ledger_check import AllLedgersCheck
from bkctl.autorecovery.auditor.schedule import CheckSchedule
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.repair.entry_copier import EntryCopier
from bkctl.client.settings import ClientSettings
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import NoNodeError, NoSuchEntryError
from bkctl.formats.entry import Digester
from bkctl.formats.underreplication import Check, decode_check_time
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.store import MetadataStore
from bkctl.replicas.checker import LedgerChecker
from bkctl.runtime.tasks import cancel
from bkctl.types import BookieId, EntryId, LedgerId
from tests.interop.apache import Apache, JavaAutoRecovery, JavaDriver, forget, running
from tests.interop.autorecovery import (
    COUNT,
    NO_CHECKS,
    REPAIR_S,
    SETTINGS,
    bkctl_autorecovery,
    close_all,
    fill,
    members,
)
from tests.interop.mixed import Bookie, assert_quiet, java_bookie, our_bookie
from tests.interop.payload import expected
from tests.interop.replicas import assert_identical, assert_same_entries, lac_of, replicas_of
from tests.interop.sides import SIZE, BkctlSide, JavaSide, Seen, Shape, Side
from tests.support.bookie_process import BookieProcess
from tests.support.polling import eventually


async def marked(uri: str) -> set[str]:
    """Return the znodes of the under-replication markers and their locks."""
    store = await MetadataStore.open(uri)
    try:
        found, parents = set(), [f"{store.root}/underreplication/{n}" for n in ("ledgers", "locks")]
        while parents:
            parent = parents.pop()
            try:
                names, _ = await store.tree.children(parent)
            except NoNodeError:
                continue
            found |= {name for name in names if name.startswith("urL")}
            parents += [f"{parent}/{name}" for name in names if not name.startswith("urL")]
        return found
    finally:
        await store.close()


async def check_time(uri: str, name: str) -> int:
    """Return when a periodic check last finished, or -1 if it never has."""
    store = await MetadataStore.open(uri)
    try:
        return decode_check_time((await store.tree.get(f"{store.root}/underreplication/{name}")).data)
    except NoNodeError:
        return -1
    finally:
        await store.close()


def wait_checked(uri: str, which: int) -> None:
    """Wait for one complete new run of the all-ledgers check (0) or the replicas check (1)."""
    name = ("checkallledgersctime", "replicascheckctime")[which]
    for _ in range(2):  # the first to finish may have started earlier
        now = time.time() * 1000
        eventually(lambda now=now: asyncio.run(check_time(uri, name)) > now, name, REPAIR_S)


@dataclass(frozen=True, slots=True)
class Repaired:
    """A cluster after b2 was killed and its ledgers were re-replicated to `target`."""

    uri: str
    target: str
    ours: BkctlSide
    java: JavaSide
    closed: dict[LedgerId, tuple[Shape, int]]  # ledgers that were closed, with their last entries
    abandoned: dict[LedgerId, int]  # open ledgers, with their last acknowledged entries


@pytest.fixture(scope="module", params=["bkctl", "Java"])
def repaired(
    request: pytest.FixtureRequest,
    apache: Apache,
    driver: JavaDriver,
    new_cluster: Callable[..., str],
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Repaired]:
    uri, home = new_cluster(), tmp_path_factory.mktemp("autorecovery")
    bookies: list[Bookie] = [our_bookie(uri, home, name) for name in ("b1", "b2", "b3")]
    target = our_bookie(uri, home, "b4") if request.param == "bkctl" else java_bookie(apache, uri, home, "j4")
    autorecovery = JavaAutoRecovery(apache, uri, home, SETTINGS | NO_CHECKS)
    with running(bookies):
        ours, java = BkctlSide(uri), JavaSide(driver, uri, "v3")
        v2 = JavaSide(driver, uri, "v2")
        closed, abandoned = fill([ours, java, v2])
        with running([target, autorecovery]):
            bookies[1].kill()
            forget(uri, bookies[1].name)
            eventually(
                lambda: (
                    not any("b2" in members(ours, i) for i in [*closed, *abandoned])
                    and not asyncio.run(marked(uri))
                ),
                "every ledger is repaired",
                REPAIR_S,
            )
            yield Repaired(uri, target.name, ours, java, closed, abandoned)
        close_all([ours, java, v2])
    assert_quiet([*bookies, target])


def test_ledgers_of_a_dead_bookie_name_the_new_one_and_no_mark_is_left(repaired: Repaired) -> None:
    for ledger_id in [*repaired.closed, *repaired.abandoned]:
        assert members(repaired.ours, ledger_id) == {"b1", "b3", repaired.target}
    assert asyncio.run(marked(repaired.uri)) == set()


def test_repaired_ledgers_are_read_by_both_clients(repaired: Repaired) -> None:
    for ledger_id, (shape, end) in repaired.closed.items():
        whole = Seen(end, (end + 1) * SIZE, expected(0, end, SIZE))
        assert repaired.ours.see(ledger_id, shape.digest) == whole
        assert repaired.java.see(ledger_id, shape.digest) == whole


def test_repaired_replicas_differ_from_the_original_ones_in_lac_and_digest_only(repaired: Repaired) -> None:
    # LedgerFragmentReplicator repacks each entry with the LAC of the closed ledger.
    for ledger_id, (shape, end) in repaired.closed.items():
        copies = replicas_of(repaired.ours, ledger_id)
        assert len(copies) == end + 1
        assert_same_entries(copies, ledger_id, shape.digest)
        stayed = {e: {b: c for b, c in found.items() if b != repaired.target} for e, found in copies.items()}
        for found in copies.values():
            assert repaired.target not in found or lac_of(found[repaired.target]) == end
        if shape.write == 3:
            assert_identical(stayed, 2)


def test_abandoned_ledgers_are_closed_with_all_that_was_acknowledged(repaired: Repaired) -> None:
    for ledger_id, end in repaired.abandoned.items():
        whole = Seen(end, (end + 1) * SIZE, expected(0, end, SIZE))
        assert repaired.ours.see(ledger_id) == repaired.java.see(ledger_id) == whole
        assert_same_entries(replicas_of(repaired.ours, ledger_id), ledger_id, "CRC32C")


@pytest.mark.parametrize("auditor", ["bkctl", "Java"])
def test_either_worker_replicates_what_the_other_auditor_marked(
    apache: Apache, new_cluster: Callable[..., str], tmp_path: Path, auditor: str
) -> None:
    uri = new_cluster()
    b1, b2, b4 = (our_bookie(uri, tmp_path, name) for name in ("b1", "b2", "b4"))
    ours = bkctl_autorecovery(uri, tmp_path / "ours")
    java = JavaAutoRecovery(apache, uri, tmp_path / "java", SETTINGS | NO_CHECKS)
    first, second = (ours, java) if auditor == "bkctl" else (java, ours)
    with running([b1, b2, java_bookie(apache, uri, tmp_path, "j3")]):
        side = BkctlSide(uri)
        closed, _ = fill([side])
        with running([first]):
            b2.kill()
            forget(uri, "b2")
            eventually(lambda: len(asyncio.run(marked(uri))) >= len(closed), "all are marked", REPAIR_S)
        with running([b4, second]):
            eventually(lambda: not asyncio.run(marked(uri)), "no mark is left", REPAIR_S)
            for ledger_id, (shape, end) in closed.items():
                assert members(side, ledger_id) == {"b1", "j3", "b4"}
                assert side.see(ledger_id, shape.digest) == Seen(
                    end, (end + 1) * SIZE, expected(0, end, SIZE)
                )
                assert_same_entries(replicas_of(side, ledger_id), ledger_id, shape.digest)
        side.close()


@dataclass(frozen=True, slots=True)
class Checked:
    """A cluster of b1, b2 and b3, in which each test starts AutoRecovery itself."""

    apache: Apache
    uri: str
    home: Path
    ours: BkctlSide
    java: JavaSide
    bookies: dict[str, BookieProcess]

    def autorecovery(self, name: str, **checks: int) -> JavaAutoRecovery:
        """Return an AutoRecovery whose checks read every entry, not only the first and the last."""
        settings = SETTINGS | NO_CHECKS | {"auditorLedgerVerificationPercentage": 100} | checks
        return JavaAutoRecovery(self.apache, self.uri, self.home / name, settings)


@pytest.fixture(scope="module")
def checked(
    apache: Apache,
    driver: JavaDriver,
    new_cluster: Callable[..., str],
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Checked]:
    uri, home = new_cluster(), tmp_path_factory.mktemp("checked")
    bookies = [our_bookie(uri, home, f"b{n}") for n in (1, 2, 3, 4)]
    with running(bookies[:3]):
        ours, java = BkctlSide(uri), JavaSide(driver, uri, "v3")
        try:
            yield Checked(apache, uri, home, ours, java, {bookie.name: bookie for bookie in bookies})
        finally:
            close_all([ours, java])
            if bookies[3].process is not None:
                bookies[3].kill()
    assert_quiet(bookies)


def test_checks_of_all_ledgers_and_all_replicas_find_nothing_on_healthy_bookies(checked: Checked) -> None:
    fill([checked.ours, checked.java])
    both = checked.autorecovery("healthy", auditorPeriodicCheckInterval=1, auditorReplicasCheckInterval=1)
    with running([both]):
        wait_checked(checked.uri, 0)
        wait_checked(checked.uri, 1)
        assert asyncio.run(marked(checked.uri)) == set()
    log = both.log.read_text()
    assert "missing" not in log, log[-4000:]


def lose_second_half(checked: Checked, side: Side, victim: BookieProcess) -> LedgerId:
    """Write and close a ledger, and restore the disks of `victim` from a snapshot taken halfway."""
    ledger_id = side.create(Shape(3, 3, 3))
    side.add(COUNT)
    copy = checked.home / f"copy of {victim.name}"
    victim.signal(signal.SIGSTOP)
    shutil.copytree(victim.directory, copy, ignore=shutil.ignore_patterns("bookie.log"))
    victim.signal(signal.SIGCONT)
    side.add(COUNT)
    side.close_ledger()
    victim.kill()
    for name in ("journal", "ledgers"):
        for label in (victim.directory / name).glob("current/bkctl-label"):  # this hides the rollback
            shutil.copy(label, copy / name / "current")
        shutil.rmtree(victim.directory / name)
        shutil.copytree(copy / name, victim.directory / name)
    forget(checked.uri, victim.name)
    victim.start()
    return ledger_id


def test_entries_that_a_bookie_lost_are_found_by_both_checks_and_written_to_another(checked: Checked) -> None:
    ours, victim = checked.ours, checked.bookies["b2"]
    ledger_id = lose_second_half(checked, ours, victim)
    whole = Seen(2 * COUNT - 1, 2 * COUNT * SIZE, expected(0, 2 * COUNT - 1, SIZE))
    assert checked.java.see(ledger_id) == whole, "the other two have it"
    checked.java.client.call("bookies")  # refreshes the address of b2
    held = checked.java.client.call("entries_of", bookie="b2", id=ledger_id)
    assert held["ids"] == list(range(COUNT))
    replicas = checked.autorecovery("replicas", auditorReplicasCheckInterval=1)
    with running([replicas]):
        wait_checked(checked.uri, 1)
    told = replicas.log.read_text()
    assert f"Ledger : {ledger_id} has following missing entries" in told, told[-4000:]
    assert f"following entries {list(range(COUNT, 2 * COUNT))} are missing in bookie: b2" in told
    checked.bookies["b4"].start()
    with running([checked.autorecovery("all", auditorPeriodicCheckInterval=1)]):
        eventually(lambda: "b4" in members(ours, ledger_id), "b4 is in the place of b2", REPAIR_S)
        eventually(lambda: not asyncio.run(marked(checked.uri)), "no mark is left", REPAIR_S)
    assert members(ours, ledger_id) == {"b1", "b3", "b4"}
    assert checked.java.see(ledger_id) == ours.see(ledger_id) == whole
    assert_same_entries(replicas_of(ours, ledger_id), ledger_id, "CRC32C")


async def our_auditor_checks(uri: str) -> None:
    """Run bkctl's auditor for one all-ledgers check. No worker runs, so its markers remain."""
    store = await MetadataStore.open(uri)
    async with BookKeeper(store, BookiePool(store.addresses.locate), ClientSettings()) as client:
        look = LedgerChecker(client, client.pool)
        audit, marks = BookieCheck(client, look), store.underreplication
        works = {(Check.ALL_LEDGERS, Check.REPLICAS): AllLedgersCheck(client, audit, look).run}
        checks = CheckSchedule(marks, {Check.ALL_LEDGERS: 1}, works)
        auditor = Auditor(client, audit, BookieId("b1"), delay_s=0, period_s=0, checks=checks)
        before, running = await marks.last_check_ms(Check.REPLICAS), asyncio.create_task(auditor.run())
        async with asyncio.timeout(REPAIR_S):
            while await marks.last_check_ms(Check.REPLICAS) == before:
                await asyncio.sleep(0.1)
        await cancel([running])


async def name_in_vain(uri: str, ledger_id: LedgerId, absent: str) -> None:
    """Replace the ledger's first bookie in the metadata with `absent`, which stores none of its entries."""
    store = await MetadataStore.open(uri)
    try:
        found = await store.ledgers.read(ledger_id)
        [segment] = found.value.segments
        segment = replace(segment, ensemble=(BookieId(absent), *segment.ensemble[1:]))
        await store.ledgers.write(ledger_id, found.value.with_segments((segment,)), found.version)
    finally:
        await store.close()


def test_java_autorecovery_continues_the_checks_and_markers_of_the_bkctl_auditor(checked: Checked) -> None:
    if checked.bookies["b4"].process is None:
        checked.bookies["b4"].start()
    ledger_id = checked.ours.create(Shape(3, 3, 3))
    checked.ours.add(COUNT)
    checked.ours.close_ledger()
    named = members(checked.ours, ledger_id)
    [absent] = checked.bookies.keys() - named
    asyncio.run(name_in_vain(checked.uri, ledger_id, absent))
    asyncio.run(our_auditor_checks(checked.uri))
    assert asyncio.run(marked(checked.uri)) == {f"urL{ledger_id:010d}"}
    our_ms = asyncio.run(check_time(checked.uri, Check.ALL_LEDGERS))
    asyncio.run(forget_check(checked.uri, Check.PLACEMENT))
    day_s = 86_400
    java = checked.autorecovery(
        "continues", auditorPeriodicCheckInterval=day_s, auditorPeriodicPlacementPolicyCheckInterval=day_s
    )
    with running([java]):
        eventually(lambda: not asyncio.run(marked(checked.uri)), "no mark is left", REPAIR_S)
        # Its auditor makes the checks that are due in this order, one after the other.
        eventually(lambda: asyncio.run(check_time(checked.uri, Check.PLACEMENT)) > our_ms, "one is", REPAIR_S)
    assert asyncio.run(check_time(checked.uri, Check.ALL_LEDGERS)) == our_ms, "the other one was not due"
    assert members(checked.ours, ledger_id) == named
    assert checked.java.see(ledger_id) == Seen(COUNT - 1, COUNT * SIZE, expected(0, COUNT - 1, SIZE))


async def copy_all_but(uri: str, ledger_id: LedgerId, absent: int, target: str) -> None:
    """Copy all entries of a ledger except `absent` to the bookie `target`."""
    store = await MetadataStore.open(uri)
    pool = BookiePool(store.addresses.locate)
    async with BookKeeper(store, pool, ClientSettings()) as client:
        metadata = (await store.ledgers.read(ledger_id)).value
        wanted = [entry_id for entry_id in range(metadata.last_entry_id + 1) if entry_id != absent]
        source = metadata.last_segment.ensemble[0]
        bodies = await pool.channel(source).read_entries(ledger_id, wanted)
        copies = {EntryId(e): body for e, body in zip(wanted, bodies, strict=True) if isinstance(body, bytes)}
        assert len(copies) == len(wanted)
        key = Digester.of(metadata).master_key
        store_copies = EntryCopier(pool, client.chooser, client.settings).store
        assert await store_copies(BookieId(target), ledger_id, key, copies) is None


def test_one_entry_that_a_java_bookie_lacks_is_found_though_it_lists_none(
    apache: Apache, new_cluster: Callable[..., str], tmp_path: Path
) -> None:
    uri = new_cluster()
    with running([our_bookie(uri, tmp_path, name) for name in ("b1", "b2", "b3")]):
        side = BkctlSide(uri)
        ledger_id = side.create(Shape(3, 3, 3))
        side.add(COUNT)
        side.close_ledger()
        with running([java_bookie(apache, uri, tmp_path, "j4")]):
            asyncio.run(copy_all_but(uri, ledger_id, 123, "j4"))
            asyncio.run(name_in_vain(uri, ledger_id, "j4"))
            asyncio.run(our_auditor_checks(uri))
            assert asyncio.run(marked(uri)) == {f"urL{ledger_id:010d}"}
            assert isinstance(replicas_of(side, ledger_id)[123]["j4"], NoSuchEntryError)
            with running([bkctl_autorecovery(uri, tmp_path / "ours")]):
                eventually(lambda: not asyncio.run(marked(uri)), "no mark is left", REPAIR_S)
            assert "j4" in members(side, ledger_id), "it got the entry, and keeps its place"
            assert_same_entries(replicas_of(side, ledger_id), ledger_id, "CRC32C")
        side.close()


async def forget_check(uri: str, check: Check) -> None:
    store = await MetadataStore.open(uri)
    try:
        with contextlib.suppress(NoNodeError):
            await store.tree.delete(f"{store.root}/underreplication/{check}", ANY_VERSION)
    finally:
        await store.close()
