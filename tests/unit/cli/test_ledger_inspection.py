"""`bkctl ledger replicas`, `verify` and `diagnose` with missing, corrupt or unlisted replicas."""

import io
import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bkctl.cli import progress
from bkctl.cli.exit_codes import ExitCode
from bkctl.client.bookkeeper import BookKeeper
from bkctl.formats import underreplication
from bkctl.formats.result_code import ResultCode
from bkctl.inspection import replicas, verify
from bkctl.replicas import reader
from bkctl.types import DigestType, LedgerId, MetadataState
from tests.support.module_time import shorten_sleeps, step_clock
from tests.unit.cli.conftest import Bkctl, Result
from tests.unit.cli.inspection_helpers import flip
from tests.unit.cli.results import item, items
from tests.unit.inspection.scripted_cluster import ScriptedCluster, scripted_cluster

pytestmark = pytest.mark.slow

OPEN, IN_RECOVERY = MetadataState.OPEN, MetadataState.IN_RECOVERY


@pytest.fixture
def cluster(uri: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[ScriptedCluster]:
    """Five bookies; who is silent is not waited for long. Nobody may have fenced or changed anything."""
    connect = BookKeeper.connect

    async def impatient(metadata_uri: str, **settings: Any) -> BookKeeper:
        silent = not all(bookie.lists for bookie in cluster.bookies.values())
        return await connect(metadata_uri, read_timeout_ms=1_000 if silent else 60_000, **settings)

    monkeypatch.setattr(BookKeeper, "connect", impatient)
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    with scripted_cluster(uri, 5) as cluster:
        yield cluster
        assert cluster.changes == []


@pytest.fixture
def hasty(monkeypatch: pytest.MonkeyPatch) -> None:
    """Copies that may be on their way are looked for again at once."""
    shorten_sleeps(monkeypatch, replicas)
    monkeypatch.setattr(verify, "_REREAD_S", 0.0)


@pytest.fixture(autouse=True)
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the small ledgers of these tests span several batches."""
    monkeypatch.setattr(reader, "_BATCH_ENTRIES", 64)


def asks_for(request: Any, entry_id: int) -> bool:
    """Return whether a single or a batch read includes this entry."""
    return 0 <= entry_id - getattr(request, "entry_id", -1) < getattr(request, "count_max", 1)


def lose(cluster: ScriptedCluster, names: str, ledger_id: int, *entry_ids: int) -> None:
    for name in names:
        for entry_id in entry_ids:
            del cluster[name].entries[ledger_id][entry_id]


# -- replicas --------------------------------------------------------------------------------------


def test_replicas_of_a_whole_ledger(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42)
    result = bkctl("ledger", "replicas", "42", "-o", "json")
    assert (result.code, result.err) == (0, "")
    assert json.loads(result.out) == {
        "apiVersion": "bkctl/v1",
        "kind": "LedgerReplicaList",
        "items": [
            {
                "ledger_id": 42, "segment": 0, "bookie_id": name, "state": "ok", "registered": "rw",
                "expected": 10, "present": 10, "missing": 0, "missing_ranges": [], "lac": 8, "fenced": None,
                "beyond": 0, "given_up": 0, "error": None,
            }
            for name in "abc"
        ],
    }  # fmt: skip


def test_replicas_reports_the_missing_ranges_of_each_segment(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42, [b"x"] * 20, sizes=(3, 2, 2), segments={0: "abc", 10: "abd"})
    lose(cluster, "a", 42, 0, 2, 11)
    lose(cluster, "d", 42, 10, 11, 13, 14, 16, 17, 19)
    result = bkctl("ledger", "replicas", "42", "-o", "json")
    found = {(r["segment"], r["bookie_id"]): (r["state"], r["missing_ranges"]) for r in items(result, 7)}
    assert found == {
        (0, "a"): ("missing", [[0, 2]]),  # 1 does not belong there
        (0, "b"): ("ok", []),
        (0, "c"): ("ok", []),
        (10, "a"): ("missing", [[11, 11]]),
        (10, "b"): ("ok", []),
        (10, "d"): ("missing", [[10, 19]]),
    }


def test_missing_shows_the_gaps_alone(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42)
    lose(cluster, "b", 42, 2, 3, 4, 7)
    result = bkctl("ledger", "replicas", "42", "--missing", "-o", "jsonl")
    assert result.code == 7
    common = {"ledger_id": 42, "segment": 0, "bookie_id": "b"}
    assert [json.loads(line) for line in result.out.splitlines()] == [
        common | {"first_entry_id": 2, "last_entry_id": 4, "entries": 3},
        common | {"first_entry_id": 7, "last_entry_id": 7, "entries": 1},
    ]
    within = bkctl("ledger", "replicas", "42:0-6", "--missing", "-o", "json")
    assert [row["entries"] for row in items(within, 7)] == [3]
    assert items(bkctl("ledger", "replicas", "42:8-", "--missing", "-o", "json")) == []


def test_a_bookie_that_does_not_know_the_ledger_lacks_all_of_it(
    bkctl: Bkctl, cluster: ScriptedCluster
) -> None:
    cluster.ledger(42)
    del cluster["c"].entries[42]
    row = items(bkctl("ledger", "replicas", "42", "-o", "json"), 7)[2]
    assert (row["state"], row["missing"], row["missing_ranges"]) == ("missing", 10, [[0, 9]])


def test_a_bookie_that_is_down_is_unreachable_and_the_others_count(
    bkctl: Bkctl, cluster: ScriptedCluster
) -> None:
    cluster.ledger(42)
    cluster.down("b")
    result = bkctl("ledger", "replicas", "42", "-o", "json")
    row = items(result, 9)[1]
    assert (row["state"], row["present"], row["missing"], row["registered"]) == (
        "unreachable",
        None,
        None,
        "rw",
    )
    assert "b does not respond: connection refused" in result.err
    lose(cluster, "a", 42, 4)
    assert bkctl("ledger", "replicas", "42").code == 7
    cluster.down("a", "c")
    assert bkctl("ledger", "replicas", "42").code == 6


def test_bookies_that_list_nothing_are_read_if_wished(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    """Apache BookKeeper with DbLedgerStorage never answers the list."""
    cluster.ledger(42, [b"x"] * 150, sizes=(3, 2, 2))
    for name in "abc":
        cluster[name].lists = False
    lose(cluster, "b", 42, 3, 4, 100)
    first = bkctl("ledger", "replicas", "42", "-o", "json")
    assert {row["state"] for row in items(first, 6)} == {"not_told"}
    assert "it does not list its entries" in first.err
    rows = items(bkctl("ledger", "replicas", "42", "--read", "-o", "json"), 7)
    assert [(row["state"], row["missing_ranges"]) for row in rows] == [
        ("ok", []),
        ("missing", [[3, 4], [100, 100]]),
        ("ok", []),
    ]


def test_what_cannot_be_read_is_not_taken_for_missing(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42)
    cluster["a"].lists = False
    cluster["a"].errors[42, 5] = ResultCode.EIO
    row = items(bkctl("ledger", "replicas", "42", "--read", "-o", "json"), 9)[0]
    assert (row["state"], row["present"], row["missing"]) == ("not_told", 9, 0)


def test_a_bookie_in_limbo_lacks_nothing_for_certain(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42)
    cluster["a"].limbo = True
    cluster["a"].entries.clear()
    assert items(bkctl("ledger", "replicas", "42", "-o", "json"), 9)[0]["state"] == "not_told"


def test_entries_after_the_last_confirmed_one_are_beyond(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42, state=OPEN, lac=6)
    lose(cluster, "b", 42, 8, 9)
    rows = items(bkctl("ledger", "replicas", "42", "-o", "json"))
    assert [(r["expected"], r["present"], r["beyond"]) for r in rows] == [(7, 7, 3), (7, 7, 1), (7, 7, 3)]


def test_replicas_in_flight_to_a_bookie_are_not_missing(
    bkctl: Bkctl, cluster: ScriptedCluster, hasty: None
) -> None:
    cluster.ledger(42, state=OPEN)
    late = cluster["c"].entries[42].pop(8)
    lists = 0

    def arrives(request: Any) -> None:
        nonlocal lists
        lists += hasattr(request, "HasField") and request.HasField("getListOfEntriesOfLedgerRequest")
        if lists == 2:
            cluster["c"].entries[42][8] = late

    cluster["c"].before_answer = arrives
    assert bkctl("ledger", "replicas", "42").code == 0
    assert lists == 2


def test_replicas_that_moved_meanwhile_are_read_from_their_new_bookies(
    bkctl: Bkctl, cluster: ScriptedCluster
) -> None:
    cluster.ledger(42)

    def moved(request: Any) -> None:
        listing = hasattr(request, "HasField") and request.HasField("getListOfEntriesOfLedgerRequest")
        if listing and 42 in cluster["c"].entries:
            cluster.write_metadata(42, None)
            cluster.ledger(42, segments={0: "abd"})
            del cluster["c"].entries[42]

    cluster["c"].before_answer = moved
    rows = items(bkctl("ledger", "replicas", "42", "-o", "json"))
    assert [(row["bookie_id"], row["state"]) for row in rows] == [("a", "ok"), ("b", "ok"), ("d", "ok")]


def test_replicas_of_a_ledger_deleted_meanwhile_are_not_missing(
    bkctl: Bkctl, cluster: ScriptedCluster
) -> None:
    cluster.ledger(42)

    def collected(request: Any) -> None:
        if 42 in cluster["c"].entries and request.HasField("getListOfEntriesOfLedgerRequest"):
            cluster.write_metadata(42, None)
            del cluster["c"].entries[42]

    cluster["c"].before_answer = collected
    result = bkctl("ledger", "replicas", "42")
    assert (result.code, result.out) == (3, "")


def test_an_open_ledger_whose_end_no_bookie_reports_gives_no_result(
    bkctl: Bkctl, cluster: ScriptedCluster
) -> None:
    cluster.ledger(42, state=OPEN)
    cluster.down("a", "b", "c")
    assert bkctl("ledger", "replicas", "42").code == 6
    ranged = bkctl("ledger", "replicas", "42:0-5")
    assert (ranged.code, ranged.out) == (6, "")


def test_replicas_of_nothing(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    assert bkctl("ledger", "replicas", "1").code == 3
    cluster.ledger(42)
    beyond = bkctl("ledger", "replicas", "42:0-10")
    assert (beyond.code, beyond.out) == (3, "")
    assert "the last one is 9" in beyond.err
    assert bkctl("ledger", "replicas", "42", "--missing", "--heatmap").code == 2
    cluster.ledger(43, [])
    rows = items(bkctl("ledger", "replicas", "43", "-o", "json"))
    assert [(row["state"], row["expected"]) for row in rows] == [("ok", 0)] * 3


def test_the_heat_map_is_as_wide_as_the_terminal(
    bkctl: Bkctl, cluster: ScriptedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.ledger(42, [b"x"] * 96, segments={0: "abc", 48: "abd"})
    lose(cluster, "b", 42, *range(24, 60))
    lose(cluster, "a", 42, 90)
    cluster.down("d")
    monkeypatch.setenv("COLUMNS", "35")
    monkeypatch.setenv("NO_COLOR", "1")
    result = bkctl("ledger", "replicas", "42", "--heatmap")
    assert result.code == 7
    assert result.out.splitlines()[:-1] == [
        "   0" + f"{95:>31}",
        "a  " + "#" * 30 + "+" + "#",
        "b  " + "#" * 8 + "x" * 12 + "#" * 12,
        "c  " + "#" * 16 + "." * 16,
        "d  " + "." * 16 + "?" * 16,
    ]
    monkeypatch.delenv("NO_COLOR")
    drawn = bkctl("ledger", "replicas", "42", "--heatmap", "--color", "always").out
    assert "\x1b[31m✗\x1b[0m" in drawn
    assert "\x1b" not in bkctl("ledger", "replicas", "42", "--heatmap").out


def test_the_heat_map_as_data(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42, [b"x"] * 4, sizes=(3, 2, 2))
    lose(cluster, "b", 42, 1)
    rows = items(bkctl("ledger", "replicas", "42", "--heatmap", "-o", "json"), 7)
    assert rows[1] == {
        "ledger_id": 42,
        "bookie_id": "b",
        "bucket_entries": 1,
        "expected": [1, 1, 0, 1],
        "present": [1, 0, 0, 1],
    }


# -- verify ----------------------------------------------------------------------------------------


def verified(result: Result, code: int) -> list[tuple[Any, ...]]:
    keys = ("ledger_id", "entry_id", "last_entry_id", "entries", "bookie_id", "what")
    return [tuple(row[key] for key in keys) for row in items(result, code)]


def test_verify_of_good_replicas_says_how_many(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42)
    cluster.ledger(43, [b"x"] * 200, sizes=(4, 2, 1))
    result = bkctl("ledger", "verify", "42", "43", "-o", "json")
    assert items(result) == []
    assert result.err == "2 ledgers, 210 entries, 430 replicas read: none bad\n"


def test_verify_reports_each_kind_of_bad_replica(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42)
    cluster.ledger(43, [b"other"] * 10)
    flip(cluster, "a", 42, 3)
    lose(cluster, "b", 42, 5, 6, 7)
    cluster["c"].entries[42][9] = cluster["c"].entries[42][8]
    cluster["c"].errors[42, 1] = ResultCode.EIO
    result = bkctl("ledger", "verify", "42", "43", "-o", "json")
    assert sorted(verified(result, 7)) == [
        (42, 1, 1, 1, "c", "unreachable"),
        (42, 3, 3, 1, "a", "digest"),
        (42, 5, 7, 3, "b", "missing"),
        (42, 9, 9, 1, "c", "digest"),
    ]
    assert "2 digest, 3 missing, 1 unreachable" in result.err
    assert set(json.loads(result.out)["items"][0]) == {
        "ledger_id", "entry_id", "last_entry_id", "entries", "bookie_id", "what", "error",
    }  # fmt: skip


@pytest.mark.parametrize("sizes", [(3, 3, 2), (3, 2, 2)])
def test_verify_finds_every_flipped_copy(
    bkctl: Bkctl, cluster: ScriptedCluster, sizes: tuple[int, int, int]
) -> None:
    cluster.ledger(42, [b"%d" % i for i in range(300)], sizes=sizes)
    flipped = {
        (name, i) for name in "abc" for i in cluster[name].entries[42] if (i * 7 + ord(name)) % 11 == 0
    }
    for name, entry_id in flipped:
        flip(cluster, name, 42, entry_id)
    found = verified(bkctl("ledger", "verify", "42", "-o", "json"), 7)
    assert {(row[4], row[1]) for row in found} == flipped
    assert len(found) == len(flipped)
    assert {row[5] for row in found} == {"digest"}


def test_dummy_replicas_are_compared_only(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42, digest_type=DigestType.DUMMY)
    flip(cluster, "b", 42, 4)
    result = bkctl("ledger", "verify", "42", "-o", "json")
    assert verified(result, 7) == [(42, 4, 4, 1, "b", "differs")]
    assert "without a digest: their replicas were only compared" in result.err
    assert "omit --bookie to compare" in bkctl("ledger", "verify", "42", "--bookie", "b").err


def test_mac_replicas_take_the_password_as_read_does(
    bkctl: Bkctl, cluster: ScriptedCluster, tmp_path: Path
) -> None:
    cluster.ledger(42, digest_type=DigestType.MAC, password=b"secret")
    assert bkctl("ledger", "verify", "42").code == 0  # that of the metadata
    (tmp_path / "right").write_text("secret\n")
    (tmp_path / "wrong").write_text("guess\n")
    assert bkctl("ledger", "verify", "42", "--password-file", str(tmp_path / "right")).code == 0
    wrong = bkctl("ledger", "verify", "42", "--password-file", str(tmp_path / "wrong"))
    assert (wrong.code, wrong.out) == (5, "")
    flip(cluster, "a", 42, 0)
    assert verified(bkctl("ledger", "verify", "42", "-o", "json"), 7) == [(42, 0, 0, 1, "a", "digest")]


def test_ranges_and_bookies_narrow_what_is_read(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42)
    flip(cluster, "a", 42, 3)
    flip(cluster, "b", 42, 8)
    assert bkctl("ledger", "verify", "42:4-7").code == 0
    assert verified(bkctl("ledger", "verify", "42:0-5", "-o", "json"), 7) == [(42, 3, 3, 1, "a", "digest")]
    only_b = bkctl("ledger", "verify", "42", "--bookie", "b", "-o", "json")
    assert verified(only_b, 7) == [(42, 8, 8, 1, "b", "digest")]
    assert only_b.err.startswith("1 ledger, 10 entries, 10 replicas read")
    assert not any(hasattr(r, "entry_id") and r.entry_id == 9 for r in cluster["c"].wire.requests)


def test_ledgers_come_from_stdin_and_from_files(
    bkctl: Bkctl, cluster: ScriptedCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for ledger_id in (42, 43, 44):
        cluster.ledger(ledger_id)
    flip(cluster, "a", 43, 3)
    flip(cluster, "a", 44, 4)
    names = bkctl("ledger", "list", "-o", "name").out
    monkeypatch.setattr("sys.stdin", io.StringIO(names))
    piped = bkctl("ledger", "verify", "-", "-o", "json")
    assert [row[:2] for row in verified(piped, 7)] == [(43, 3), (44, 4)]
    (tmp_path / "ledgers").write_text("43:0-2 44\n")
    listed = bkctl("ledger", "verify", f"@{tmp_path}/ledgers", "-o", "json")
    assert [row[:2] for row in verified(listed, 7)] == [(44, 4)]
    monkeypatch.setattr("sys.stdin", io.StringIO("42 nonsense\n"))
    assert bkctl("ledger", "verify", "-").code == 2
    assert bkctl("ledger", "verify", f"@{tmp_path}/none").code == 2


def test_a_ledger_that_cannot_be_checked_stops_no_other(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42)
    cluster.store("00/0000/L0043", b"nonsense")
    cluster.ledger(44)
    result = bkctl("ledger", "verify", "41", "43", "44", "42", "--summary", "-o", "json")
    rows = items(result, 9)
    assert [(row["ledger_id"], row["state"], row["copies"]) for row in rows] == [
        (41, "gone", 0),
        (43, "error", 0),
        (44, "ok", 30),
        (42, "ok", 30),
    ]
    assert "no such ledger: 41" in result.err
    assert rows[2] == {
        "ledger_id": 44, "state": "ok", "entries": 10, "copies": 30, "size_bytes": 30 * (32 + 4 + 7),
        "missing": 0, "digest": 0, "differs": 0, "unreachable": 0, "given_up": 0, "digest_type": "CRC32C",
        "error": None,
    }  # fmt: skip
    assert bkctl("ledger", "verify", "41").code == 3


def test_replicas_on_a_bookie_that_is_down_are_one_row(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42, [b"x"] * 500)
    cluster.down("b")
    result = bkctl("ledger", "verify", "42", "-o", "json")
    assert verified(result, 9) == [(42, 0, 499, 500, "b", "unreachable")]
    lose(cluster, "a", 42, 7)
    assert bkctl("ledger", "verify", "42").code == 7


def test_a_ledger_deleted_meanwhile_has_no_bad_replicas(
    bkctl: Bkctl, cluster: ScriptedCluster, hasty: None
) -> None:
    cluster.ledger(42, [b"x"] * 300)

    def collected(request: Any) -> None:  # this entry is requested after the first batch has been checked
        if asks_for(request, 280) and 42 in cluster["a"].entries:
            cluster.write_metadata(42, None)
            for bookie in cluster.bookies.values():
                bookie.entries.pop(42, None)

    cluster["a"].before_answer = collected
    result = bkctl("ledger", "verify", "42", "--summary", "-o", "json")
    assert [row["state"] for row in items(result, 9)] == ["gone"]


def test_replicas_that_moved_meanwhile_are_read_where_they_are(
    bkctl: Bkctl, cluster: ScriptedCluster, hasty: None
) -> None:
    cluster.ledger(42, [b"x"] * 100)

    def moved(request: Any) -> None:
        if asks_for(request, 50) and 42 in cluster["c"].entries:
            entries = cluster["c"].entries.pop(42)
            cluster.write_metadata(42, None)
            cluster.ledger(42, [b"x"] * 100, segments={0: "abd"})
            cluster["d"].entries[42] = entries

    cluster["c"].before_answer = moved  # its own answer, then, is that it has nothing
    assert items(bkctl("ledger", "verify", "42", "-o", "json")) == []
    assert 42 in cluster["d"].entries


def test_replicas_of_an_open_ledger_may_be_in_flight(
    bkctl: Bkctl, cluster: ScriptedCluster, hasty: None
) -> None:
    cluster.ledger(42, state=OPEN)
    late = cluster["c"].entries[42].pop(8)
    asked = 0

    def arrives(request: Any) -> None:
        nonlocal asked
        asked += getattr(request, "entry_id", 0) == 8
        if asked == 2:
            cluster["c"].entries[42][8] = late

    cluster["c"].before_answer = arrives
    result = bkctl("ledger", "verify", "42:0-8", "-o", "json")
    assert items(result) == []
    assert result.err.startswith("1 ledger, 9 entries, 27 replicas")


def test_a_sample_is_the_same_for_the_same_seed(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42, [b"x"] * 1_000)

    def read(*options: str) -> list[int]:
        cluster["a"].wire.requests.clear()
        assert bkctl("ledger", "verify", "42", *options).code == 0
        return [r.entry_id for r in cluster["a"].wire.requests if hasattr(r, "entry_id")]

    first = read("--sample", "2%", "--seed", "7")
    assert len(first) == 20
    assert read("--sample", "2%", "--seed", "7") == first
    assert read("--sample", "20", "--seed", "8") != first
    for nonsense in ("0", "0%", "101%", "x", "-3", "nan%"):
        assert bkctl("ledger", "verify", "42", "--sample", nonsense).code == 2


def test_a_rate_slows_it_down(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42, [b"x"] * 100)
    began = time.monotonic()
    assert bkctl("ledger", "verify", "42", "--rate", "200").code == 0
    assert time.monotonic() - began >= 64 / 200  # the last batch leaves when the ones before are due


def test_off_a_terminal_progress_is_a_line_now_and_then(
    bkctl: Bkctl, cluster: ScriptedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.ledger(42, [b"x"] * 100)
    assert "verifying" not in bkctl("ledger", "verify", "42").err
    step_clock(monkeypatch, progress, 10)
    told = bkctl("ledger", "verify", "42").err.splitlines()
    assert len(told) == 3  # batches of 64 and 36 entries, and the summary
    assert told[1].startswith("verifying: 100 entries, at ledger 42, ")
    assert bkctl("ledger", "verify", "42", "-q").err == ""


# -- diagnose --------------------------------------------------------------------------------------


def test_diagnose_as_data(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42, state=IN_RECOVERY)
    cluster.down("b", "c")
    row = item(bkctl("ledger", "diagnose", "42", "--watch", "0", "-o", "json"), 10)
    for bookie in row["bookies"]:
        bookie["error"] = bookie["error"] and "refused"
    silent = {
        "registered": "rw", "answer": "silent", "last_ensemble": True, "lac": None, "last_entry_id": None,
        "fenced": None, "expected": 9, "missing": None, "error": "refused",
    }  # fmt: skip
    text = "too few bookies of its last ensemble respond to fence it: 1 of b, c must come back"
    assert row == {
        "ledger_id": 42,
        "verdict": "RECOVERY_BLOCKED",
        "state": "IN_RECOVERY",
        "summary": text,
        "action": "restart b, c",
        "next_command": "bkctl bookie show b",
        "loss_command": "bkctl ledger accept-loss 42 --lost-bookie b --lost-bookie c --dry-run",
        "stream": None,
        "can_read": True,
        "can_recover": False,
        "can_write": False,
        "last_entry_id": 8,
        "moved": None,
        "findings": [
            {"code": "RECOVERY_BLOCKED", "text": text, "bookies": ["b", "c"], "entries": None, "ranges": []},
            {
                "code": "BOOKIES_DOWN",
                "text": "b, c do not respond: connection refused",
                "bookies": ["b", "c"],
                "entries": None,
                "ranges": [],
            },
        ],
        "bookies": [
            {
                "bookie_id": "a", "registered": "rw", "answer": "entries", "last_ensemble": True, "lac": 8,
                "last_entry_id": 9, "fenced": None, "expected": 9, "missing": 0, "error": None,
            },
            {"bookie_id": "b"} | silent,
            {"bookie_id": "c"} | silent,
        ],
        "mark": None,
    }  # fmt: skip


@pytest.mark.parametrize("verb", ["read", "recover"])
def test_a_ledger_whose_bookies_are_unavailable_leads_to_its_diagnosis(
    bkctl: Bkctl, cluster: ScriptedCluster, verb: str
) -> None:
    cluster.ledger(42, state=IN_RECOVERY)
    cluster.down("a", "b", "c")
    result = bkctl("ledger", verb, "42", "--yes")
    assert result.code == 6
    assert result.err.endswith("connection refused; why: bkctl ledger diagnose 42\n")


@pytest.mark.fault("F76")
def test_tail_waits_for_unavailable_bookies_until_its_timeout(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42, state=IN_RECOVERY)
    cluster.down("a", "b", "c")
    assert bkctl("ledger", "tail", "42", "--timeout", "1").code == ExitCode.TIMED_OUT


def test_diagnose_in_words_ends_with_verdict_and_next_command(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42)
    lose(cluster, "abc", 42, 4)
    result = bkctl("ledger", "diagnose", "42", "--color", "never")
    assert result.code == 7
    assert result.out.splitlines() == [
        "ledger 42: CLOSED, last entry 9, E/Qw/Qa 3/3/2, 1 segment",
        "  a: rw, last entry 9, 9 of 10 replicas",
        "  b: rw, last entry 9, 9 of 10 replicas",
        "  c: rw, last entry 9, 9 of 10 replicas",
        "",
        "✗ entry 4 is on no bookie that should have it",
        "✗ 3 replicas are missing on a, b, c",
        "",
        "to do: import it from an export if you have one, or else decide to give up what is lost",
        "verdict: ENTRIES_LOST",
        "next: bkctl ledger accept-loss 42 --dry-run",
    ]


def test_diagnose_sees_a_writer_at_work(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42, state=OPEN)
    quiet = item(bkctl("ledger", "diagnose", "42", "--watch", "10ms", "-o", "json"), 0)
    assert (quiet["verdict"], quiet["moved"]) == ("WRITER_UNKNOWN", False)
    late = cluster["a"].entries[42].pop(9)
    looks = 0

    def added(request: Any) -> None:
        nonlocal looks
        looks += hasattr(request, "HasField") and request.HasField("readLacRequest")
        if looks == 2:
            cluster["a"].entries[42][9] = late

    cluster["a"].before_answer = added
    alive = item(bkctl("ledger", "diagnose", "42", "--watch", "10ms", "-o", "json"), 0)
    assert (alive["verdict"], alive["moved"], looks) == ("WRITER_ALIVE", True, 2)


def test_a_bookie_whose_last_entry_decreases_is_not_taken_for_a_writer(
    bkctl: Bkctl, cluster: ScriptedCluster
) -> None:
    cluster.ledger(42, state=OPEN)
    looks = 0

    def forgotten(request: Any) -> None:
        nonlocal looks
        looks += hasattr(request, "HasField") and request.HasField("readLacRequest")
        if looks == 2:
            cluster["a"].entries[42].pop(9, None)

    cluster["a"].before_answer = forgotten
    row = item(bkctl("ledger", "diagnose", "42", "--watch", "10ms", "-o", "json"), 0)
    assert (row["verdict"], row["moved"], looks) == ("WRITER_UNKNOWN", False, 2)


def test_diagnose_reports_markers_and_their_worker(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(42)
    lose(cluster, "b", 42, 1)
    marked = underreplication.encode_ledger(underreplication.UnderreplicatedLedger(("b",), 1))
    cluster.store(underreplication.ledger_path("", LedgerId(42)).lstrip("/"), marked)
    locked = underreplication.encode_bookie("worker-1")
    cluster.store(underreplication.lock_path("", LedgerId(42)).lstrip("/"), locked)
    row = item(bkctl("ledger", "diagnose", "42", "-o", "json"), 7)
    assert (row["verdict"], row["mark"]) == ("REPLICAS_MISSING", {"missing": ["b"], "worker": "worker-1"})


def test_diagnose_of_corrupt_metadata_is_a_verdict(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.store("00/0000/L0042", b"BookieMetadataFormatVersion\t3\nxx")
    row = item(bkctl("ledger", "diagnose", "42", "-o", "json"), 7)
    assert (row["verdict"], row["state"], row["bookies"]) == ("METADATA_DAMAGED", None, [])
    words = bkctl("ledger", "diagnose", "42").out.splitlines()
    assert words[-2:] == ["verdict: METADATA_DAMAGED", "next: bkctl metadata verify"]


@pytest.mark.parametrize("segments", [{0: "aab"}, {3: "abc"}])
def test_metadata_that_describes_no_ledger_is_corrupt(
    bkctl: Bkctl, cluster: ScriptedCluster, segments: dict[int, str]
) -> None:
    cluster.ledger(42, [], segments=segments)
    row = item(bkctl("ledger", "diagnose", "42", "-o", "json"), 7)
    assert row["verdict"] == "METADATA_DAMAGED"
    assert bkctl("ledger", "replicas", "42").code == 7
    assert bkctl("ledger", "verify", "42").code == 7


def test_diagnose_of_nothing(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    assert bkctl("ledger", "diagnose", "1").code == 3
    assert bkctl("ledger", "diagnose", "42", "--watch", "soon").code == 2
