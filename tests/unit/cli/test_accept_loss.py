"""What an operator sees of lost entries: prompts, `ledger accept-loss`, and commands that read ledgers."""

import io
import itertools
import json
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from bkctl.errors import MetadataLostError
from bkctl.metadata.cookies import CookieManager
from bkctl.metadata.ledgers import LedgerManager
from bkctl.operations.bookies import evacuation
from bkctl.types import LedgerId, MetadataState
from tests.unit.cli.conftest import Bkctl, Result
from tests.unit.cli.inspection_helpers import flip
from tests.unit.cli.results import item, items
from tests.unit.cli.small_cluster import SmallCluster, small_cluster
from tests.unit.cli.terminal_output import answer_prompts

pytestmark = pytest.mark.slow

PAYLOADS = [b"entry %d" % n for n in range(10)]
GIVEN_UP = "entry 4 had no intact replica and was given up by an operator on 20"


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SmallCluster]:
    with small_cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.ledger(7, PAYLOADS, sizes=(2, 2, 2))
        cluster.keep("filled")
        yield cluster


@pytest.fixture
def cluster(shared: SmallCluster, monkeypatch: pytest.MonkeyPatch) -> SmallCluster:
    """Ledger 7 is on a, where entry 4 is corrupt, and on b, which is down."""
    monkeypatch.setenv("BKCTL_METADATA_URI", shared.uri)
    monkeypatch.setattr(evacuation, "_POLL_S", 0.001)
    shared.bring_back("filled")
    shared["d"].limbo = False
    flip(shared, "a", 7, 4)
    shared.store("available/b", None)
    shared.store("cookies/b", b"cookie")
    return shared


def typed(bkctl: Bkctl, answer: str, *words: str) -> Result:
    with pytest.MonkeyPatch.context() as patch:
        answer_prompts(patch, lambda: answer)
        return bkctl(*words)


def row(bkctl: Bkctl, line: str, code: int = 0) -> dict[str, Any]:
    return item(bkctl(*line.split(), "-o", "json"), code)


def test_decommission_names_a_corrupt_entry_and_asks_before_it_gives_it_up(
    bkctl: Bkctl, cluster: SmallCluster, tmp_path: Path
) -> None:
    first = row(bkctl, "bookie decommission b --yes", 7)
    assert (first["lost"], first["ledgers"][0]["lost"]) == (0, ["7:4-4"])
    (tmp_path / "loss").write_text("7")
    words = ["bookie", "decommission", "b", "--accept-loss", str(tmp_path / "loss")]
    before, plan = cluster.nodes(), "gives up 1 entry of 1 ledger permanently"
    assert plan in bkctl(*words, "--plan").err
    for refused in (bkctl(*words), typed(bkctl, "y", *words)):
        assert (refused.code, plan in refused.err, cluster.nodes()) == (4, True, before)
    done = typed(bkctl, "b", *words, "-o", "table")
    assert done.code == 0, done
    head, values = done.out.splitlines()
    assert ("removed" in values, values[head.index("LOST") :].split()[0]) == (True, "1")


def test_decommission_still_accepts_a_loss_with_yes(
    bkctl: Bkctl, cluster: SmallCluster, tmp_path: Path
) -> None:
    (tmp_path / "loss").write_text("7:4-4")
    done = row(bkctl, f"bookie decommission b --yes --accept-loss {tmp_path}/loss")
    assert (done["state"], done["lost"], done["given_up"]) == ("removed", 1, ["7:4-4"])


def test_decommission_gives_up_only_what_the_prompt_showed(
    bkctl: Bkctl, cluster: SmallCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def answer() -> str:
        flip(cluster, "a", 7, 8)
        return "b"

    answer_prompts(monkeypatch, answer)
    (tmp_path / "loss").write_text("7")
    assert (
        "7:8-8" in row(bkctl, f"bookie decommission b --accept-loss {tmp_path}/loss", 7)["ledgers"][0]["lost"]
    )


@pytest.mark.parametrize("line", ["bookie decommission b --yes", "shell recover -f -d -sku b"])
def test_the_cookie_stays_while_corrupt_metadata_may_name_the_bookie(
    bkctl: Bkctl, cluster: SmallCluster, line: str
) -> None:
    cluster.store("00/0000/L0007", b"corrupt")
    result = bkctl(*line.split())
    assert result.code == (9 if "decommission" in line else 0), result
    assert "/ledgers/cookies/b" in cluster.nodes()


def test_decommission_moves_every_ledger_of_the_listing(bkctl: Bkctl, cluster: SmallCluster) -> None:
    cluster.write_metadata(7, None)
    for ledger_id, ensemble in ((1, "acd"), (2, "abc"), (20_000, "abc")):
        cluster.ledger(ledger_id, segments={0: ensemble})
    assert row(bkctl, "bookie decommission b --yes")["moved"] == 2


def test_the_cookie_stays_if_the_last_listing_ends_early(
    bkctl: Bkctl, cluster: SmallCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    ranges, listings = LedgerManager.ranges, itertools.count()

    async def fails_later(*arguments: Any, **options: Any) -> AsyncIterator[list[LedgerId]]:
        if next(listings):
            raise MetadataLostError("the session has expired")
        async for ledger_ids in ranges(*arguments, **options):
            yield ledger_ids

    monkeypatch.setattr(LedgerManager, "ranges", fails_later)
    assert bkctl("bookie", "decommission", "b", "--yes").code == 6
    assert "/ledgers/cookies/b" in cluster.nodes()


def test_the_cookie_stays_if_it_was_rewritten_meanwhile(
    bkctl: Bkctl, cluster: SmallCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    delete = CookieManager.delete

    async def after_a_rewrite(cookies: CookieManager, *arguments: Any) -> None:
        await cookies._tree.set("/ledgers/cookies/b", b"of a new bookie", -1)
        await delete(cookies, *arguments)

    cluster.write_metadata(7, None)
    monkeypatch.setattr(CookieManager, "delete", after_a_rewrite)
    assert bkctl("bookie", "decommission", "b", "--yes").code == 8
    assert "/ledgers/cookies/b" in cluster.nodes()


def test_recover_names_the_entry_and_the_way_forward(bkctl: Bkctl, cluster: SmallCluster) -> None:
    result = bkctl("bookie", "recover", "b", "--yes", "-o", "json")
    assert items(result, 9)[0]["lost"] == ["7:4-4"]
    assert "bkctl ledger accept-loss" in result.err


def test_accept_loss_needs_the_bookie_declared_and_the_id_typed(bkctl: Bkctl, cluster: SmallCluster) -> None:
    before = cluster.nodes()
    found = row(bkctl, "ledger diagnose 7", 10)
    assert found["loss_command"] == "bkctl ledger accept-loss 7 --lost-bookie b --dry-run"
    planned = row(bkctl, found["loss_command"].removeprefix("bkctl "))
    assert (planned["state"], planned["lost"]) == ("lost", ["7:4-4"])
    for line, code, text in (
        ("--confirm 7", 4, "start it, or add --lost-bookie b"),
        ("--lost-bookie b --yes", 4, "this gives up entry 4 of ledger 7 permanently"),
        ("--lost-bookie b --confirm 8", 4, "is not the ledger id"),
        ("--lost-bookie z --confirm 7", 2, "has no replica on z"),
    ):
        result = bkctl("ledger", "accept-loss", "7", *line.split())
        assert (result.code, text in result.err) == (code, True), result
    assert cluster.nodes() == before
    assert row(bkctl, "ledger accept-loss 7 --lost-bookie b --confirm 7")["state"] == "given_up"
    assert row(bkctl, "ledger accept-loss 7")["state"] == "intact"
    assert row(bkctl, "ledger accept-loss 7 --lost-bookie b --confirm 7")["state"] == "intact"
    assert items(bkctl("autorecovery", "list", "-o", "json")) == []


def test_every_command_reports_an_entry_that_was_given_up(
    bkctl: Bkctl, cluster: SmallCluster, tmp_path: Path
) -> None:
    row(bkctl, "ledger accept-loss 7 --lost-bookie b --confirm 7")
    read = bkctl("ledger", "read", "7", "--raw")
    assert (read.code, read.out.encode().splitlines(), GIVEN_UP in read.err) == (7, PAYLOADS[:4], True)
    assert {found["what"] for found in items(bkctl("ledger", "verify", "7", "-o", "json"))} == {"given_up"}
    replicas = bkctl("ledger", "replicas", "7", "-o", "json")
    assert [(r["missing"], r["given_up"], r["present"]) for r in items(replicas)] == [(0, 0, 10), (0, 1, 9)]
    assert GIVEN_UP in replicas.err
    found = row(bkctl, "ledger diagnose 7")
    assert [each["code"] for each in found["findings"]] == ["HEALTHY", "GIVEN_UP"]
    assert (found["can_read"], found["loss_command"]) == (False, None)
    cluster.ledger(8)
    exported = items(bkctl("ledger", "export", "7", "8", "--to", str(tmp_path / "a.tar"), "-o", "json"), 9)
    assert [(each["state"], GIVEN_UP in str(each["error"])) for each in exported] == [
        ("failed", True),
        ("exported", False),
    ]


def test_undo_brings_back_a_ledger_with_entries_that_were_given_up(
    bkctl: Bkctl, cluster: SmallCluster, tmp_path: Path
) -> None:
    del cluster["a"].entries[7][4]
    row(bkctl, "ledger accept-loss 7 --lost-bookie b --confirm 7")
    assert bkctl("ledger", "delete", "7", "--confirm", "1", "--undo-file", str(tmp_path / "undo")).code == 0
    assert bkctl("undo", "apply", str(tmp_path / "undo"), "--yes").code == 0
    read = bkctl("ledger", "read", "7:4")
    assert (read.code, GIVEN_UP in read.err) == (3, True)


def test_an_unknown_end_is_diagnosed_read_and_given_up(bkctl: Bkctl, cluster: SmallCluster) -> None:
    cluster.ledger(9, PAYLOADS, sizes=(2, 2, 1), segments={0: "cd"}, state=MetadataState.IN_RECOVERY)
    cluster["d"].limbo = True
    del cluster["d"].entries[9]
    found = row(bkctl, "ledger diagnose 9 --watch 0", 10)
    assert found["summary"].endswith("d is running but has lost data")
    assert found["next_command"] == "bkctl ledger accept-loss 9 --dry-run"
    read = bkctl("ledger", "read", "9", "--unconfirmed", "--raw")
    assert (read.code, read.out.encode().splitlines()) == (9, PAYLOADS)
    assert "may have entries after 9" in read.err
    assert "closes it at entry 9 and gives up all later entries" in bkctl("ledger", "accept-loss", "9").err
    assert row(bkctl, "ledger accept-loss 9 --confirm 9")["lost"] == ["9:10-"]
    read = bkctl("ledger", "read", "9", "--raw")
    assert (read.code, read.out.encode().splitlines()) == (0, PAYLOADS)
    assert "any entries after 9 were given up" in read.err


def test_prompts_and_diagnoses_name_the_stream_and_its_subscribers(
    bkctl: Bkctl, cluster: SmallCluster, tmp_path: Path
) -> None:
    (tmp_path / "records").write_text("one\ntwo\n")
    for line in (
        "log bind",
        f"log write orders {tmp_path}/records --entry-per file",
        "log subscribers orders --set billing=1,0,0",
    ):
        assert bkctl(*line.split()).code == 0
    (ledger_id,) = {n for bookie in cluster.bookies.values() for n in bookie.entries} - {7}
    holders = [name for name, bookie in cluster.bookies.items() if ledger_id in bookie.entries]
    for name in holders:
        flip(cluster, name, ledger_id, 0)
    cluster.store(f"available/{holders[-1]}", None)
    (tmp_path / "loss").write_text(str(ledger_id))
    for line in (
        f"ledger diagnose {ledger_id}",
        f"ledger accept-loss {ledger_id}",
        f"bookie decommission {holders[-1]} --accept-loss {tmp_path}/loss",
        f"bookie recover {holders[-1]} --ledger {ledger_id} --yes",
    ):
        result = bkctl(*line.split())
        assert "(segment 1; subscriber billing)" in result.out + result.err, result
    read = bkctl("ledger", "accept-loss", str(ledger_id), "--confirm", str(ledger_id))
    assert read.code == 0, read
    read = bkctl("log", "read", "orders")
    assert (read.code, "1,0,0" in read.err, "given up" in read.err) == (7, True, True), read
    assert json.loads(bkctl("ledger", "diagnose", str(ledger_id), "-o", "json").out)["items"][0]["stream"]


def test_the_prompt_of_a_cookie_deletion_counts_the_entries_at_stake(
    bkctl: Bkctl, cluster: SmallCluster
) -> None:
    assert "replicas of 1 ledger, and each entry is also assigned" in bkctl("cookie", "delete", "b").err
    cluster.ledger(8, PAYLOADS, sizes=(2, 1, 1))
    refused = bkctl("cookie", "delete", "b")
    assert refused.code == 4
    assert "2 ledgers, and 5 entries of 1 ledger are on no running bookie" in refused.err


def test_a_list_is_confirmed_by_its_length_and_continues_after_a_failure(bkctl, cluster):
    cluster.ledger(8, PAYLOADS, sizes=(1, 1, 1), segments={0: "c"})
    cluster.ledger(9, PAYLOADS, sizes=(2, 2, 1), segments={0: "cd"}, state=MetadataState.IN_RECOVERY)
    cluster["d"].limbo = True
    del cluster["d"].entries[9]
    before = cluster.nodes()

    def states(line, code):
        return [
            each["state"] for each in items(bkctl("ledger", "accept-loss", *line.split(), "-o", "json"), code)
        ]

    assert states("7,8,9 --dry-run", 9) == ["error", "intact", "lost"]
    for line, code, text in (
        ("--lost-bookie b --yes", 4, "1 entry of 1 ledger (7) permanently; fences and closes 1 ledger (9)"),
        ("--lost-bookie b --confirm 7", 4, "is not the number of listed ledgers, 3"),
        ("--lost-bookie z --confirm 3", 2, "none of the ledgers has a replica on z"),
    ):
        result = bkctl("ledger", "accept-loss", "7", "8", "9", *line.split())
        assert (result.code, text in result.err) == (code, True), result
    assert cluster.nodes() == before
    assert states("99 7 8 9 --lost-bookie b --confirm 4", 9) == ["error", "given_up", "intact", "given_up"]
    assert states("7 8 9", 0) == states("7 8 9 --lost-bookie b --confirm 3", 0) == ["intact"] * 3


def test_a_recorded_loss_does_not_excuse_a_mistyped_bookie_while_another_loss_is_new(bkctl, cluster):
    cluster.ledger(9, PAYLOADS, sizes=(1, 1, 1), segments={0: "b"})
    row(bkctl, "ledger accept-loss 7 --lost-bookie b --confirm 7")
    result = bkctl("ledger", "accept-loss", "7", "9", "--lost-bookie", "b", "--lost-bookie", "z", "--dry-run")
    assert (result.code, "has a replica on z" in result.err) == (2, True)


def test_a_single_ledger_is_confirmed_by_a_count_only_if_it_is_on_stdin(bkctl, cluster, monkeypatch):
    assert bkctl("ledger", "accept-loss", "7", "--lost-bookie", "b", "--confirm", "1").code == 4
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"7\n")))
    found = row(bkctl, "ledger accept-loss - --lost-bookie b --confirm 1")
    assert (found["state"], found["error"]) == ("given_up", None)
