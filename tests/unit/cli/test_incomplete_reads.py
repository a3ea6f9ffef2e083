"""Commands do not exit with 0 if they leave out entries that a dead writer may have acknowledged."""

import json

import pytest

from bkctl.cli.exit_codes import ExitCode
from bkctl.client import reader
from bkctl.client.transport.channel import BookieChannel
from bkctl.formats.entry import Digester
from bkctl.inspection import verify
from bkctl.types import DigestType, MetadataState
from tests.support.module_time import shorten_sleeps
from tests.unit.cli.inspection_helpers import flip
from tests.unit.cli.results import items
from tests.unit.inspection.scripted_cluster import scripted_cluster

pytestmark = pytest.mark.slow

PAYLOADS = [b"%d" % n for n in range(10)]
OPEN, IN_RECOVERY = MetadataState.OPEN, MetadataState.IN_RECOVERY


@pytest.fixture
def cluster(uri, monkeypatch):
    """Ledger 42 has ten entries, of which seven are confirmed. Ledger 43 is closed."""
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    shorten_sleeps(monkeypatch, reader, verify)
    with scripted_cluster(uri) as cluster:
        cluster.ledger(42, PAYLOADS, state=OPEN, lac=6)
        cluster.ledger(43, PAYLOADS)
        yield cluster
        assert cluster.changes == []


@pytest.mark.usefixtures("cluster")
@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("ledger read 42", 9),
        ("ledger read 42 --raw -q", 9),
        ("ledger read 42:8-", 9),
        ("ledger read 42:0-8", 9),
        ("shell readledger -l 42", 9),
        ("shell readledger -l 42 -le 100", 9),
        ("ledger read 42:0-6", 0),
        ("ledger read 42:10-", 0),
        ("ledger read 42 --limit 7", 0),
        ("ledger read 42 --unconfirmed", 0),
        ("ledger verify 43 42", 0),
        ("shell readledger -l 42 -le 6", 0),
    ],
)
def test_a_command_fails_exactly_if_it_needs_the_unconfirmed_entries(bkctl, line, code):
    result = bkctl(*line.split())
    assert (result.code, "entries 7 to 9" in result.err) == (code, code != 0)


@pytest.mark.usefixtures("cluster")
def test_the_confirmed_entries_are_still_a_valid_document(bkctl):
    result = bkctl("ledger", "read", "42", "-o", "json")
    assert [row["entry_id"] for row in json.loads(result.out)["items"]] == list(range(7))


def test_a_restored_ledger_without_a_confirmed_entry_is_not_empty(bkctl, cluster):
    cluster.ledger(44, PAYLOADS, state=IN_RECOVERY, lac=-1)
    result = bkctl("ledger", "read", "44")
    assert (result.code, "its recovery has not finished" in result.err) == (ExitCode.PARTIAL, True)
    assert bkctl("ledger", "verify", "44").err.startswith("1 ledger, 10 entries, 30 replicas")


def test_a_corrupt_replica_of_an_unconfirmed_entry_is_found(bkctl, cluster):
    flip(cluster, "a", 42, 8)
    assert bkctl("ledger", "verify", "42").code == ExitCode.INTEGRITY


def test_a_missing_replica_of_an_unconfirmed_entry_is_neither_bad_nor_checked(bkctl, cluster):
    del cluster["a"].entries[42][8]
    result = bkctl("ledger", "verify", "42", "-o", "json")
    assert (items(result, ExitCode.PARTIAL), "entries 7 to 9" in result.err) == ([], True)
    assert bkctl("ledger", "verify", "42:0-7").code == ExitCode.DONE


def test_a_lac_that_too_few_bookies_report_is_partial(bkctl, cluster):
    cluster.down("a")
    assert bkctl("ledger", "show", "42", "-o", "json").code == ExitCode.DONE
    cluster.down("b")
    assert bkctl("ledger", "show", "42", "-o", "json").code == ExitCode.PARTIAL
    assert bkctl("ledger", "show", "43", "-o", "json").code == ExitCode.DONE


def test_an_explicit_lac_of_zero_is_reported(bkctl, cluster, monkeypatch):
    read_lac = BookieChannel.read_lac

    async def with_explicit_lac(channel, ledger_id):
        return Digester(DigestType.CRC32C, b"").pack_lac(ledger_id, 0), (await read_lac(channel, ledger_id))[
            1
        ]

    monkeypatch.setattr(BookieChannel, "read_lac", with_explicit_lac)
    cluster.ledger(44, PAYLOADS[:1], state=OPEN)
    rows = items(bkctl("ledger", "lac", "44", "-o", "json"))
    assert [(row["lac"], row["explicit_lac"], row["last_entry_id"]) for row in rows] == [(0, 0, 0)] * 3
