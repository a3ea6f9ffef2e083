"""`bkctl shell recover` and `decommissionbookie`: the text of Apache's shell, and what they leave alone."""

import pytest

from bkctl.formats.cookie import make_cookie
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, MetadataState, Segment
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.json_output import items
from tests.unit.cli.metadata_fixtures import in_store

# The new spellings of these commands are in `make test`. No bookie runs at the registered addresses.
pytestmark = [pytest.mark.system, pytest.mark.usefixtures("reachable_bookies")]

B1, B2, B3, B4 = (BookieId(f"b{n}:3181") for n in range(1, 5))


@pytest.fixture
def cluster(uri: str) -> str:
    """b1 is gone; ledger 5 is closed and has two segments; ledger 6 is open and empty."""

    async def make(store: MetadataStore) -> None:
        for bookie_id in (B2, B3, B4):
            await store.tree.create(f"{store.root}/available/{bookie_id}", parents=True)
        await store.cookies.create(B1, make_cookie(B1, ["/j"], ["/l"], "instance"))
        segments = (Segment(EntryId(0), (B1, B2)), Segment(EntryId(7), (B3, B2)))
        closed = LedgerMetadata(2, 2, 1, segments, MetadataState.CLOSED, 100, EntryId(9))
        opened = LedgerMetadata(2, 2, 1, (Segment(EntryId(0), (B3, B1)),))
        await store.ledgers.create(closed, LedgerId(5), creator_token=1)
        await store.ledgers.create(opened, LedgerId(6), creator_token=1)

    in_store(uri, make)
    return uri


def test_the_query_marks_the_bookies(bkctl: Bkctl, cluster: str) -> None:
    result = bkctl("shell", "recover", "-q", B1, "-l", "5", "-u", cluster)
    assert result.code == 0
    assert result.out.splitlines() == [
        "NOTE: Bookies in inspection list are marked with '*'.",
        "ledger 5 : CLOSED",
        *("0:\t", B1, "*", " ", B2, " ", " ", ""),
        *("7:\t", B3, " ", " ", B2, " ", " ", ""),
        *("summary: [", "0=1, ", "7=0, ", "]", ""),
        "Done",
    ]


def test_the_plan_shows_old_and_new_ensembles(bkctl: Bkctl, cluster: str) -> None:
    result = bkctl("shell", "recover", "-dr", "-l", "5", f"{B1},b9", "-u", cluster)
    new = result.out.splitlines()[-2].partition("[")[2].partition(" ")[0]
    assert new in (B3, B4)
    assert result.out.splitlines() == [
        "Recovered ledger 5 : ",
        "  Fragment [0 - 6] : ",
        f"    old ensemble : [{B1}*, {B2} ]",
        f"    new ensemble : [{new} , {B2} ]",
        "Recovered ledger 5.",
    ]
    result = bkctl("shell", "recover", "-dr", "-l", "6", f"{B1},{B2},{B4}", "-u", cluster)
    assert result.out.splitlines() == [
        "Recovered ledger 6 : [fence required]",
        "  Fragment [0 - -1] : Not enough non-faulty bookies available",
        "Recovered ledger 6.",
    ]
    assert len(items(bkctl, "ledger", "list", "--bookie", B1, "-u", cluster)) == 2, "nothing was changed"


def test_cookies_stay_while_ledgers_need_their_bookies(bkctl: Bkctl, cluster: str) -> None:
    asked = bkctl("shell", "recover", B1, "-u", cluster)
    assert (asked.code, "add --yes to do it" in asked.err) == (4, True)
    result = bkctl("shell", "recover", "-f", "-d", "-sk", "-l", "6", B1, "-u", cluster)
    assert (result.code, result.out) == (9, "Recovered ledger 6.\n")
    assert f"the cookies are kept because 2 ledgers may need {B1}" in result.err
    assert items(bkctl, "cookie", "show", B1, "-u", cluster)


def test_the_cookie_of_a_bookie_that_takes_new_ledgers_stays(bkctl: Bkctl, uri: str) -> None:
    async def make(store: MetadataStore) -> None:
        for bookie_id in (B1, B2):
            await store.cookies.create(bookie_id, make_cookie(bookie_id, ["/j"], ["/l"], "instance"))
        await store.tree.create(f"{store.root}/available/{B1}", parents=True)

    in_store(uri, make)
    result = bkctl("shell", "recover", "-f", "-d", f"{B1},{B2}", "-u", uri)
    assert (result.code, f"the cookie of {B1} is kept because the bookie is running" in result.err) == (
        9,
        True,
    )
    assert [row["bookie_id"] for row in items(bkctl, "cookie", "list", "-u", uri)] == [B1]


def test_a_bookie_without_ledgers_is_removed_without_a_prompt(bkctl: Bkctl, uri: str) -> None:
    async def make(store: MetadataStore) -> None:
        await store.cookies.create(B1, make_cookie(B1, ["/j"], ["/l"], "instance"))

    in_store(uri, make)
    result = bkctl("shell", "decommissionbookie", "-bookieid", B1, "-u", uri)
    assert (result.code, result.out.splitlines()) == (
        0,
        [
            f"The ledgers stored in the given decommissioning bookie: {B1} are properly replicated",
            f"Cookie of the decommissioned bookie: {B1} is deleted successfully",
        ],
    )
    assert items(bkctl, "cookie", "list", "-u", uri) == []
    gone = bkctl("shell", "--java-exit", "decommissionbookie", "-bookieid", B1, "-u", uri)
    assert (gone.code, gone.out) == (255, "")


def test_the_java_log_tells_an_operator_whether_a_bookie_is_empty(bkctl: Bkctl, cluster: str) -> None:
    def log(*words: str) -> str:
        return bkctl("shell", "--java-exit", "--java-log", "pulsar", *words, "-u", cluster).out

    async def make_read_only(store: MetadataStore) -> None:
        await store.tree.delete(f"{store.root}/available/{B4}", ANY_VERSION)
        await store.tree.create(f"{store.root}/available/readonly/{B4}", parents=True)

    in_store(cluster, make_read_only)
    completed, failed = "completed with rc: OK: No problem", "Received Exception while processing ledgers"
    assert completed not in log("recover", "-dr", B1)
    assert completed in log("recover", "-f", B4)
    assert bkctl("shell", "recover", "-f", B4, "-u", cluster).out == ""
    assert f"No cookie to remove for {B4}" in log("recover", "-f", "-d", B4)
    assert log("listledgers", "-meta", "-bookieid", B4) == ""

    async def corrupt(store: MetadataStore) -> None:
        await store.tree.set(f"{store.root}/00/0000/L0005", b"corrupt", ANY_VERSION)

    in_store(cluster, corrupt)
    assert failed in log("listledgers", "-meta", "-bookieid", B4)
    result = log("recover", "-f", "-d", B4)
    assert completed not in result
    assert "No cookie" not in result
