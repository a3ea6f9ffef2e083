"""`bkctl autorecovery` and its old names: the switch, the auditor, the marks and the locks in the store."""

import contextlib
import json
import time

import pytest

from bkctl.cli.commands.autorecovery.workers import classify_workers
from bkctl.metadata.store import MetadataStore
from bkctl.metadata.underreplication import AutorecoveryProcess, ReplicationLock
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, Segment
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.metadata_fixtures import held_session, in_store, node, registered_bookies
from tests.unit.cli.results import items
from tests.unit.pulsar.broker_bytes import made_for

pytestmark = pytest.mark.slow


def mark(uri: str, **missing: str) -> None:
    """`l7="b1"`: ledger 7 lacks the copies of b1. Ledger 9 has a mark that nobody can read."""

    async def make(store: MetadataStore) -> None:
        for name, bookie_id in missing.items():
            await store.underreplication.add_missing(LedgerId(int(name[1:])), [BookieId(bookie_id)], 1000)
        path = f"{store.root}/underreplication/ledgers/0000/0000/0000/0009/urL0000000009"
        await store.tree.create(path, b"what", parents=True)

    in_store(uri, make)


def test_marked_ledgers_are_listed_with_the_lost_bookies(bkctl: Bkctl, uri: str) -> None:
    assert items(bkctl("autorecovery", "list", "-u", uri, "-o", "json")) == []
    mark(uri, l7="b1:3181", l8="b2:3181")

    async def of_pulsar(store: MetadataStore) -> None:
        made = made_for("managed-ledger", managed_ledger="public/default/persistent/orders")
        segment = Segment(EntryId(0), (BookieId("b2:3181"),))
        await store.ledgers.create(
            LedgerMetadata(1, 1, 1, (segment,), custom_metadata=made), LedgerId(8), creator_token=1
        )

    in_store(uri, of_pulsar)
    listed = bkctl("autorecovery", "list", "-u", uri, "-o", "json")
    marked = {"marked": "1970-01-01T00:00:01.000Z", "worker": None, "locked": None, "reason": "bookie_lost"}
    marked["worker_id"] = None
    nobody = {"owner": None, "topic": None}
    orders = "persistent://public/default/orders"
    assert items(listed, 9) == [
        {"ledger_id": 7, "missing": ["b1:3181"], **marked, **nobody},
        {"ledger_id": 8, "missing": ["b2:3181"], **marked, "owner": orders, "topic": orders},
        {"ledger_id": 9, "missing": [], **marked, "marked": None, "reason": None, **nobody},
    ]
    assert "the marker of ledger 9 cannot be read" in listed.err
    named = bkctl("autorecovery", "list", "-u", uri, "--filter", "missing=b2:3181", "-o", "name")
    assert named.out == "8\n"


def test_the_switch_may_be_used_twice(bkctl: Bkctl, uri: str) -> None:
    for verb, enabled in (("off", False), ("off", False), ("on", True), ("on", True)):
        (row,) = items(bkctl("autorecovery", verb, "-u", uri, "-o", "json"))
        assert (row["enabled"], row["marked_ledgers"], row["auditor"]) == (enabled, 0, None)


def restoring(uri: str, name: str, *locked: int) -> contextlib.AbstractContextManager[None]:
    """An elected process with the locks of some ledgers, as long as this lasts."""

    async def hold(store: MetadataStore) -> None:
        marks = store.underreplication
        await marks.prepare()
        await marks.set_lost_bookie_delay(30, if_missing=True)
        await marks.wait_until_elected(BookieId(name))
        for ledger_id in locked:
            assert await marks.lock(LedgerId(ledger_id), "host-of-" + name)

    return held_session(uri, hold)


def delay_writes(uri: str) -> int:
    """How often the delay was written: each time after the first one asks for an audit."""
    return node(uri, "/ledgers/underreplication/lostBookieRecoveryDelay")[1]


def test_the_reason_distinguishes_lost_bookies_from_those_that_are_back(bkctl: Bkctl, uri: str) -> None:
    mark(uri, l7="10.0.0.1:3181", l8="gone:3181")
    with registered_bookies(uri):
        rows = items(bkctl("autorecovery", "list", "-u", uri, "-o", "json"), 9)
        back = bkctl("autorecovery", "list", "-u", uri, "--filter", "reason=bookies_back", "-o", "name")
    assert [row["reason"] for row in rows] == ["bookies_back", "bookie_lost", None]
    assert back.out == "7\n"


def test_marks_of_one_bookie_are_listed_and_counted(bkctl: Bkctl, uri: str) -> None:
    mark(uri, l7="b1:3181", l8="b2:3181")
    of_one = ("-u", uri, "--bookie", "b1:3181")
    assert bkctl("autorecovery", "list", *of_one, "-o", "name").out == "7\n"
    assert items(bkctl("autorecovery", "list", *of_one, "--count", "-o", "json"), 9) == [
        {"marked_ledgers": 1}
    ]
    assert bkctl("autorecovery", "list", "-u", uri, "--count", "-o", "name").out == "3\n"
    assert bkctl("autorecovery", "list", "-u", uri, "--bookie", "b 1").code == 2


def test_the_auditor_is_shown_and_triggered(bkctl: Bkctl, uri: str) -> None:
    nobody = bkctl("autorecovery", "auditor", "-u", uri)
    assert (nobody.code, nobody.out) == (3, "")
    assert "no auditor is elected" in nobody.err
    assert bkctl("autorecovery", "audit", "-u", uri).code == 4
    with restoring(uri, "b1:3181"):
        assert bkctl("autorecovery", "auditor", "-u", uri, "-o", "name").out == "b1:3181\n"
        before = delay_writes(uri)
        assert bkctl("autorecovery", "audit", "-u", uri, "-o", "name").out == "b1:3181\n"
        assert delay_writes(uri) == before + 1
        assert bkctl("autorecovery", "delay", "-u", uri, "-o", "name").out == "30\n"
        assert bkctl("autorecovery", "off", "-u", uri).code == 0
        refused = bkctl("autorecovery", "audit", "-u", uri)
        assert (refused.code, delay_writes(uri)) == (4, before + 1)
        assert "bkctl autorecovery on" in refused.err


def test_the_delay_is_set_also_to_zero_and_the_same_one_asks_for_nothing(bkctl: Bkctl, uri: str) -> None:
    assert items(bkctl("autorecovery", "delay", "-u", uri, "-o", "json")) == [{"lost_bookie_delay_s": None}]
    for seconds, versions in (("600", 0), ("600", 0), ("0", 1), ("0", 1)):
        assert bkctl("autorecovery", "delay", seconds, "-u", uri, "-o", "name").out == f"{seconds}\n"
        assert delay_writes(uri) == versions
    assert "bkctl autorecovery delay 0" in bkctl("autorecovery", "delay", "7", "-u", uri).err
    for wrong in ("1000000000", "1.5", "soon"):
        assert bkctl("autorecovery", "delay", wrong, "-u", uri).code == 2
    assert bkctl("autorecovery", "delay", "-u", uri, "--read-only", "-o", "name").out == "7\n"


def test_checks_are_due_again_once_their_times_are_reset(bkctl: Bkctl, uri: str) -> None:
    again = bkctl("autorecovery", "audit", "--check", "all", "--check", "replicas", "-u", uri, "-o", "json")
    (row,) = items(again)
    assert "takes effect within a minute" in again.err
    long_ago = time.strftime("%Y-%m-%dT", time.gmtime(time.time() - 21 * 86_400))
    assert row["all_checked"].startswith(long_ago)
    assert row["replicas_checked"].startswith(long_ago)
    assert row["placement_checked"] is None
    counted = {
        "underreplicated": 0,
        "underreplicated_complete": True,
        "summary": "0 ledgers are under-replicated",
    }
    assert items(bkctl("autorecovery", "status", "-u", uri, "-o", "json")) == [row | counted]


def test_the_status_distinguishes_enabled_from_running_and_counts_without_an_auditor(
    bkctl: Bkctl, uri: str
) -> None:
    async def on_a_lost_bookie(store: MetadataStore) -> None:
        metadata = LedgerMetadata(1, 1, 1, (Segment(EntryId(0), (BookieId("gone:3181"),)),))
        for ledger_id in (1, 2):
            await store.ledgers.create(metadata, LedgerId(ledger_id), creator_token=1)

    def status(verb: str) -> tuple[object, ...]:
        result = bkctl("autorecovery", verb, "-u", uri, "-o", "json")
        (row,) = items(result)
        assert ("autorecovery is not running" in result.err) is not row["running"]
        return row["enabled"], row["running"], row["underreplicated"], row["marked_ledgers"]

    in_store(uri, on_a_lost_bookie)
    assert status("status") == status("on") == (True, False, 2, 0)
    with restoring(uri, "b1:3181"):
        assert status("status") == (True, True, 2, 0)
        assert bkctl("autorecovery", "off", "-u", uri).code == 0
        assert status("status") == (False, True, 2, 0)


def test_workers_are_reported_with_their_locks(bkctl: Bkctl, uri: str) -> None:
    mark(uri, l7="b1:3181", l8="b2:3181")
    nobody = bkctl("autorecovery", "workers", "-u", uri, "-o", "json")
    assert (nobody.code, json.loads(nobody.out)["items"]) == (10, [])
    with restoring(uri, "b1:3181", 8, 7):
        (row,) = items(bkctl("autorecovery", "workers", "-u", uri, "-o", "json"))
        listed = items(bkctl("autorecovery", "list", "-u", uri, "-o", "json"), 9)
        assert {(each["worker_id"], each["worker"]) for each in listed[:2]} == {(row["worker"], row["host"])}
        assert row.pop("locked")
        assert sorted(row.pop("ledger_ids")) == [7, 8]
        assert row == {
            "worker": "b1:3181",
            "state": "copying",
            "auditor": True,
            "host": "host-of-b1:3181",
            "reason": None,
        }
    assert bkctl("autorecovery", "workers", "-u", uri, "--stuck-after", "soon").code == 2


MINUTE = 60_000


@pytest.mark.parametrize(
    ("locked_min", "waiting_min", "state", "reason"),
    [
        (10, 500, "copying", None),
        (90, None, "stuck", "has had ledger 7 for 1h30m"),
        (None, None, "idle", None),
        (None, 10, "idle", None),
        (None, 61, "stuck", "is idle, though a ledger has waited for 1h1m"),
    ],
)
def test_a_worker_seems_stuck_if_a_ledger_takes_or_waits_too_long(
    locked_min: int | None, waiting_min: int | None, state: str, reason: str | None
) -> None:
    now_ms = 1_000 * MINUTE
    locks = [] if locked_min is None else [ReplicationLock(LedgerId(7), "h", now_ms - locked_min * MINUTE, 5)]
    waiting_ms = None if waiting_min is None else now_ms - waiting_min * MINUTE
    (row,) = classify_workers(
        [AutorecoveryProcess("b1", 0, 5, is_auditor=True)], locks, waiting_ms, now_ms, 60 * MINUTE
    )
    assert (row["state"], row["reason"]) == (state, reason)


def test_a_lock_without_a_vote_has_a_row_of_its_own_and_the_oldest_lock_comes_first() -> None:
    locks = [
        ReplicationLock(LedgerId(7), "other", 0, 6),
        ReplicationLock(LedgerId(8), "h", 0, 5),
        ReplicationLock(LedgerId(9), "h", -1, 5),
    ]
    rows = classify_workers([AutorecoveryProcess("b1", 0, 5, is_auditor=True)], locks, None, 1, MINUTE)
    assert [(row["worker"], row["auditor"], row["ledger_ids"]) for row in rows] == [
        ("b1", True, [9, 8]),
        ("other", False, [7]),
    ]


def test_old_names_print_what_java_prints(bkctl: Bkctl, uri: str) -> None:
    """The texts of upstream 4.17, from org.apache.bookkeeper.tools.cli.commands.autorecovery."""

    def shell(*words: str) -> str:
        result = bkctl("shell", *words, "-u", uri)
        assert result.code == 0, result.err
        return result.out

    marks = "7\n\tCtime : 1000\n{}8\n\tCtime : 1000\nUnder replicated ledger count: 2\n"

    async def add(store: MetadataStore) -> None:
        for ledger_id, bookie_id in ((7, "b1:3181"), (8, "b2:3181")):
            await store.underreplication.add_missing(LedgerId(ledger_id), [BookieId(bookie_id)], 1000)

    in_store(uri, add)
    assert shell("listunderreplicated") == marks.format("")
    assert shell("listunderreplicated", "-mr", "b1:3181", "-c") == "Under replicated ledger count: 1\n"
    hexadecimal = shell("listunderreplicated", "-emr", "b1:3181", "-pmr", "-l", "uuid")
    assert hexadecimal.splitlines()[0] == "00000000-0000-0000-0000-000000000008"
    assert hexadecimal.splitlines()[2] == "\tMissingReplica : b2:3181"
    assert shell("queryautorecoverystatus") == "CurrentRecoverLedgerInfo:\n\t No Ledger is being recovered.\n"
    nobody = bkctl("shell", "--java-exit", "whoisauditor", "-u", uri)
    assert (nobody.code, nobody.err) == (255, "bkctl: No auditor elected\n")
    assert bkctl("shell", "triggeraudit", "-u", uri).code == 4
    with restoring(uri, "b1:3181", 7):
        assert shell("whoisauditor") == "Auditor: b1:3181\n"
        worker = "\tReplicationWorkerId : host-of-b1:3181\n"
        assert shell("listunderreplicated", "-prw") == marks.format(worker)
        in_work = "CurrentRecoverLedgerInfo:\n\tLedgerId:7\tBookieId:host-of-b1:3181\n"
        assert shell("queryautorecoverystatus") == in_work
        before = delay_writes(uri)
        assert (
            shell("triggeraudit") == "Resetting LostBookieRecoveryDelay value: 30, to kickstart audit task\n"
        )
        assert delay_writes(uri) == before + 1


def test_old_switches_print_what_java_prints(bkctl: Bkctl, uri: str) -> None:
    def shell(*words: str) -> str:
        return bkctl("shell", *words, "-u", uri).out

    assert shell("autorecovery") == "Autorecovery is enabled.\n"
    assert shell("autorecovery", "-e") == "Autorecovery already enabled. Doing nothing\n"
    assert shell("autorecovery", "-disable") == "Disabling autorecovery\n"
    assert shell("autorecovery", "-d") == "Autorecovery already disabled. Doing nothing\n"
    assert shell("autorecovery") == "Autorecovery is disabled.\n"
    assert shell("autorecovery", "-e") == "Enabling autorecovery\n"
    delay = "LostBookieRecoveryDelay value in ZK: "
    assert bkctl("shell", "lostbookierecoverydelay", "-g", "-u", uri).code == 3
    assert shell("lostbookierecoverydelay", "-s", "0") == f"Successfully set {delay}0\n"
    assert shell("lostbookierecoverydelay", "-s", "0") == f"Successfully set {delay}0\n"
    assert delay_writes(uri) == 1, "the same value again asks for an audit"
    assert shell("lostbookierecoverydelay", "-g") == f"{delay}0\n"
    reset = shell("forceauditchecks", "-calc", "-ppc").splitlines()
    day = time.strftime("%Y-%m-%d ", time.localtime(time.time() - 21 * 86_400))
    assert reset[0].startswith(f"Resetting CheckAllLedgersCTime to : {day}")
    assert reset[1].startswith(f"Resetting PlacementPolicyCheckCTime to : {day}")
    for wrong in ("autorecovery -e -d", "lostbookierecoverydelay", "lostbookierecoverydelay -g -s 1"):
        assert bkctl("shell", *wrong.split(), "-u", uri).code == 2
    assert bkctl("shell", "forceauditchecks", "-u", uri).code == 2
