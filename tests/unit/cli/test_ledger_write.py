"""The options of `ledger write` and `ledger create`, and their behaviour in an outage."""

import asyncio
import io
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from bkctl.__main__ import main
from bkctl.cli import confirm
from bkctl.cli.commands.ledger.write import _write
from bkctl.cli.shared.entry_source import EntrySource
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import BadInputError
from bkctl.formats.cookie import make_cookie
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.metadata.store import MetadataStore
from bkctl.operations.ledgers.create import NewLedger
from bkctl.operations.ledgers.framing import Framing
from bkctl.operations.ledgers.unterminated_lines import UNTERMINATED_LINES_KEY, UnterminatedLines
from bkctl.types import BookieId, DigestType, LedgerId
from tests.support.polling import eventually_async
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.metadata_fixtures import in_store
from tests.unit.cli.results import items
from tests.unit.cli.terminal_output import four_bookies
from tests.unit.client.fake_cluster import FakeCluster
from tests.unit.operations.sqlite_cluster import bookie, stored_ids

pytestmark = pytest.mark.slow

__all__ = ["four_bookies"]  # fixtures


class _Endless(EntrySource):
    """One piece of a line that is too long for an entry, then silence."""

    async def batches(self) -> AsyncIterator[list[bytes]]:
        self.unterminated.add(0)
        yield [b"piece"]
        await asyncio.Event().wait()


async def test_an_interrupted_writer_ends_as_interrupted_whatever_the_store_says(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with FakeCluster(3).client(add_timeout_ms=200) as client:

        async def connect(uri: str, **settings: object) -> BookKeeper:
            return client

        monkeypatch.setattr(BookKeeper, "connect", connect)
        notes: list[str] = []
        monkeypatch.setattr(confirm, "note", notes.append)
        wanted = NewLedger(3, 3, 2, DigestType.CRC32C, {}, None, None)
        writing = asyncio.create_task(
            _write("memory://", wanted, None, _Endless(Framing.LINE, ()), False, ids := io.StringIO())
        )
        await eventually_async(ids.getvalue)
        assert isinstance(client.metadata.tree, MemoryTree)
        client.metadata.tree.suspend()
        writing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await writing
        assert notes == ["ledger 0: stored up to entry 0 before it stopped"]


class _Unreadable(EntrySource):
    async def batches(self) -> AsyncIterator[list[bytes]]:
        raise BadInputError("the input is cut off")
        yield []


@pytest.mark.parametrize("keep_open", [False, True])
async def test_a_write_that_fails_before_its_first_entry_leaves_no_closed_ledger(
    uri: str, tmp_path: Path, keep_open: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(confirm, "note", lambda _text: None)
    wanted = NewLedger(1, 1, 1, DigestType.CRC32C, {}, LedgerId(7), None)
    async with bookie(uri, tmp_path):
        with pytest.raises(BadInputError):
            await _write(uri, wanted, None, _Unreadable(Framing.LINE, ()), keep_open, None)
    assert await stored_ids(uri) == ([7] if keep_open else [])


@pytest.mark.instant
async def test_unended_lines_are_stored_when_the_store_is_back() -> None:
    async with FakeCluster(3).client() as client, await client.create_ledger() as ledger:
        assert isinstance(client.metadata.tree, MemoryTree)
        lines = UnterminatedLines()
        lines.add(0)
        client.metadata.tree.suspend()
        stored = asyncio.create_task(lines.store(client.metadata.ledgers, ledger.ledger_id, timeout_ms=None))
        await asyncio.sleep(0.01)
        client.metadata.tree.resume()
        await stored
        found = (await client.metadata.ledgers.read(ledger.ledger_id)).value
        assert found.custom_metadata == {UNTERMINATED_LINES_KEY: b"0"}


@pytest.mark.parametrize("there", [1, 2, 3])
def test_an_outage_reduces_the_replicas_to_two_at_most(bkctl: Bkctl, uri: str, there: int) -> None:
    """As right after an outage that ended the sessions of bookies."""
    bookies = [BookieId(f"b{n}:3181") for n in (1, 2, 3)]

    async def register(store: MetadataStore) -> None:
        for bookie_id in bookies:
            await store.cookies.create(bookie_id, make_cookie(bookie_id, ["/j"], ["/l"], None))
        for bookie_id in bookies[:there]:
            await store.tree.create(f"{store.root}/available/{bookie_id}", parents=True)

    in_store(uri, register)
    told = "only 2 of 3 bookies are writable, so the ensemble size is 2, and each entry gets 2 replicas"
    made = bkctl("ledger", "create", "-u", uri, "--quiet")
    assert (made.code, told in made.err) == (6 if there == 1 else 0, there == 2)
    assert ("only 1 of 3 bookies is writable, but a new ledger needs 2" in made.err) == (there == 1)
    assert bkctl("ledger", "create", "-u", uri, "--ensemble", "1").code == 0
    assert told not in bkctl("ledger", "create", "-u", uri, "--ensemble", "2").err


async def test_an_interrupted_writer_keeps_its_ledger_open_on_request(four_bookies, uri, monkeypatch):
    monkeypatch.setattr(confirm, "note", lambda _text: None)
    wanted, ids = NewLedger(3, 3, 2, DigestType.CRC32C, {}, 7, None), io.StringIO()
    writing = asyncio.create_task(_write(uri, wanted, None, _Endless(Framing.LINE, ()), True, ids))
    await eventually_async(ids.getvalue)
    writing.cancel()
    with pytest.raises(asyncio.CancelledError):
        await writing
    assert ids.getvalue() == '{"entry_id":0,"ledger_id":7}\n'
    async with await BookKeeper.connect(uri) as client:
        assert not (await client.metadata.ledgers.read(7)).value.closed


def test_an_existing_ledger_takes_files_and_metadata_but_keeps_its_quorums(
    bkctl, four_bookies, tmp_path, capsys
):
    (tmp_path / "a.bin").write_text("payload")
    bkctl("ledger", "create", "--id", "101", "--meta", "team=a")
    options = ["--meta", "app=audit", "-E", "3"]
    for other in ("-Q", "2"), ("--digest", "mac"):
        assert bkctl("ledger", "write", "101", str(tmp_path / "a.bin"), *other).code == 2
    # The fixture would require an undo record, which a writer does not keep.
    assert main(["ledger", "write", "101", "--entry-per", "file", str(tmp_path / "a.bin"), *options]) == 0
    assert capsys.readouterr().err == ""
    (row,) = items(bkctl("ledger", "list", "--meta", "team=a", "--meta", "app=audit", "-o", "json"))
    assert (row["ledger_id"], row["last_entry_id"]) == (101, 0)


def test_a_word_that_names_a_ledger_and_a_file_is_rejected(bkctl, four_bookies, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "101").write_text("payload")
    result = bkctl("ledger", "write", "--entry-per", "file", "101", "101", "-o", "name")
    assert (result.code, "0x65 for the ledger, or ./101 for the file" in result.err) == (2, True)
    assert bkctl("ledger", "write", "--entry-per", "file", "./101", "101", "-o", "name").out == "0\n"
