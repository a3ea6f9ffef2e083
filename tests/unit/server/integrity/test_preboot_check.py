"""A bookie that may have lost data says "unknown" of what it may have held, from its start on."""

import asyncio
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from bkctl.config.bookie import load_bookie_settings
from bkctl.errors import BkctlError
from bkctl.formats import cookie as cookie_format
from bkctl.formats import journal as journal_format
from bkctl.formats import request_v2 as v2
from bkctl.formats.entry import master_key
from bkctl.formats.ledger_path import ledger_path
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.metadata.store import MetadataStore
from bkctl.server import identity
from bkctl.server.integrity import preboot_check as data_integrity
from bkctl.server.integrity import unclean_shutdown
from bkctl.server.integrity.preboot_check import LossAction, LostDirectories, loss_action_for
from bkctl.server.start_stop import BookieServer
from bkctl.storage import unchecked
from bkctl.storage.fs import OsFs
from bkctl.storage.index import open_ledgers_offline
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, MetadataState, Segment
from tests.support.embedded_bookie import (
    KEY,
    Wire,
    add,
    entry,
    fence,
    metadata_store,
    read,
    remove_labels,
    running_bookie,
)

pytestmark = [pytest.mark.simulated, pytest.mark.slow]

ME, A, B, C = (BookieId(name) for name in ("bookie-1", "a:1", "b:1", "c:1"))
OPEN, IN_RECOVERY, CLOSED = MetadataState.OPEN, MetadataState.IN_RECOVERY, MetadataState.CLOSED
ACCEPT = {"dataIntegrityChecking": "true", "dataIntegrityStampMissingCookies": "true"}
EUNKNOWN = ResultCode.EUNKNOWNLEDGERSTATE


def ledger(state: MetadataState, *ensembles: tuple[BookieId, ...], password: bytes = b"") -> LedgerMetadata:
    segments = tuple(Segment(EntryId(10 * n), ensemble) for n, ensemble in enumerate(ensembles))
    last = EntryId(10 * len(ensembles) - 1 if state is CLOSED else -1)
    return LedgerMetadata(3, 3, 2, segments, state, 0, last, password=password)


async def create(store: MetadataStore, ledger_id: int, metadata: LedgerMetadata) -> None:
    await store.ledgers.create(metadata, LedgerId(ledger_id), creator_token=1)


async def cluster(metadata: MemoryStore, ledgers: dict[int, LedgerMetadata]) -> None:
    store = await metadata_store(metadata)
    for ledger_id, described in ledgers.items():
        await create(store, ledger_id, described)
    await store.close()


def traces(server: BookieServer) -> dict[int, tuple[bool, bool]]:
    """(in limbo, fenced) of every ledger that the bookie knows."""
    found = [d for directory in server.storage.directories for d in directory.ledgers.values()]
    return {d.ledger_id: (bool(d.limbo), d.fenced) for d in sorted(found, key=lambda d: d.ledger_id)}


async def refusal(directory: Path, metadata: MemoryStore, **overrides: str) -> str:
    with pytest.raises(BkctlError) as caught:
        async with running_bookie(directory, metadata=metadata, **overrides):
            pass
    assert "\n" not in str(caught.value)
    return str(caught.value)


# -- the rule ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("metadata", "trace"),
    [
        (ledger(OPEN, (ME, A, B)), LossAction.FENCED),
        (ledger(OPEN, (A, B, C), (A, ME, C)), LossAction.FENCED),
        (ledger(OPEN, (ME, A, B), (A, B, C)), LossAction.LIMBO),
        (ledger(OPEN, (A, B, C)), LossAction.NOTHING),
        (ledger(CLOSED, (ME, A, B)), LossAction.FENCED),
        (ledger(CLOSED, (ME, A, B), (A, B, C)), LossAction.FENCED),
        (ledger(CLOSED, (A, B, C)), LossAction.NOTHING),
        (ledger(IN_RECOVERY, (ME, A, B), (A, B, C)), LossAction.FENCED),
        (ledger(IN_RECOVERY, (A, B, C)), LossAction.FENCED),  # the recovery may have written here
    ],
)
def test_the_metadata_determines_whether_a_lost_ledger_is_fenced_or_only_in_limbo(
    metadata: LedgerMetadata, trace: LossAction
) -> None:
    assert loss_action_for(metadata, ME) is trace


def test_a_lost_directory_concerns_the_ledgers_that_map_to_it(tmp_path: Path) -> None:
    names = {
        kind: [str(tmp_path / f"{kind}{n}") for n in range(count)] for kind, count in (("j", 2), ("l", 3))
    }
    indexes = [str(tmp_path / f"i{n}") for n in range(3)]
    settings = load_bookie_settings(
        None,
        {
            "journalDirectories": ",".join(names["j"]),
            "ledgerDirectories": ",".join(names["l"]),
            "indexDirectories": ",".join(indexes),
        },
    )

    def concerned(*lost: str) -> list[int]:
        loss = LostDirectories.of(settings, [Path(name, "current") for name in lost])
        assert bool(loss) == bool(lost)
        return [ledger_id for ledger_id in range(12) if loss.concerns(LedgerId(ledger_id))]

    assert concerned() == []
    assert concerned(names["l"][1]) == [1, 4, 7, 10]
    assert concerned(indexes[1]) == [1, 4, 7, 10]
    assert concerned(names["j"][1]) == [1, 3, 5, 7, 9, 11]
    assert concerned(names["j"][0], names["l"][1]) == [0, 1, 2, 4, 6, 7, 8, 10]


# -- the first start --------------------------------------------------------------------------------

_LEDGERS = {
    1: ledger(OPEN, (ME, A, B)),
    2: ledger(OPEN, (ME, A, B), (A, B, C)),
    3: ledger(CLOSED, (ME, A, B)),
    4: ledger(IN_RECOVERY, (A, B, C)),
    5: ledger(OPEN, (A, B, C)),
}
_TRACES = {1: (True, True), 2: (True, False), 3: (True, True), 4: (True, True)}


@pytest.mark.fault("F33")
async def test_a_first_start_notes_every_ledger_that_names_the_bookie(tmp_path: Path) -> None:
    metadata = MemoryStore()
    await cluster(metadata, _LEDGERS)
    async with running_bookie(tmp_path, metadata=metadata) as server:
        assert traces(server) == _TRACES
        assert server.storage.needs_integrity_check()
        await create(server.store, 6, ledger(OPEN, (ME, A, B)))
    async with running_bookie(tmp_path, metadata=metadata) as server:
        assert traces(server) == _TRACES  # ledger 6 came later, and keeps its writer
        assert server.storage.needs_integrity_check()


async def test_a_new_bookie_that_no_ledger_names_needs_no_check(tmp_path: Path) -> None:
    metadata = MemoryStore()
    await cluster(metadata, {5: _LEDGERS[5]})
    async with running_bookie(tmp_path, metadata=metadata) as server:
        assert traces(server) == {}
        assert not server.storage.needs_integrity_check()


async def test_a_ledger_in_limbo_gets_unknown_instead_of_any_denial(tmp_path: Path) -> None:
    metadata = MemoryStore()
    await cluster(metadata, _LEDGERS)
    async with running_bookie(tmp_path, metadata=metadata) as server:
        wire, plain = await Wire.to(server), await Wire.to(server)
        for ledger_id in (1, 2, 3):
            assert (await wire.ask_v3(pb.READ_ENTRY, ledgerId=ledger_id, entryId=0)).status == EUNKNOWN.status
            assert (
                await wire.ask_v3(pb.READ_ENTRY, ledgerId=ledger_id, entryId=-1)
            ).status == EUNKNOWN.status
            assert (await wire.ask_v3(pb.READ_LAC, ledgerId=ledger_id)).status == EUNKNOWN.status
            long_poll = {"ledgerId": ledger_id, "entryId": -1, "previousLAC": 5, "timeOut": 60_000}
            assert (await wire.ask_v3(pb.READ_ENTRY, **long_poll)).status == EUNKNOWN.status
            listed = await wire.ask_v3(pb.GET_LIST_OF_ENTRIES_OF_LEDGER, ledgerId=ledger_id)
            assert listed.status == EUNKNOWN.status
            assert (
                await wire.ask_v3(pb.FORCE_LEDGER, ledgerId=ledger_id)
            ).status == ResultCode.EFENCED.status
            assert (await plain.ask(read(ledger_id, 0))).rc == ResultCode.ETOOMANYREQUESTS.rc
            assert (await plain.ask(fence(ledger_id))).rc == ResultCode.EIO.rc
        assert (await plain.ask(read(5, 0))).rc == ResultCode.ENOLEDGER.rc  # it never had one of these


async def test_a_ledger_in_limbo_serves_its_entries_but_not_its_last_entry_or_lac(tmp_path: Path) -> None:
    """A recovery or a repair may bring entries; what is newer may be missing all the same."""

    metadata = MemoryStore()
    await cluster(metadata, _LEDGERS)
    async with running_bookie(tmp_path, metadata=metadata) as server:
        wire, plain = await Wire.to(server), await Wire.to(server)
        assert (await plain.ask(add(1, 4, flags=v2.RECOVERY_ADD))).rc == 0
        assert (await plain.ask(read(1, 4))).entry == entry(1, 4)
        answer = await wire.ask_v3(pb.READ_ENTRY, ledgerId=1, entryId=4)
        assert (answer.status, answer.readResponse.body) == (0, entry(1, 4))
        assert not answer.readResponse.HasField("maxLAC")
        packet = (1).to_bytes(8, "big") + (4).to_bytes(8, "big") + bytes(4)
        kept = await wire.ask_v3(pb.WRITE_LAC, ledgerId=1, lac=4, masterKey=KEY, body=packet)
        assert kept.status == 0
        lac = await wire.ask_v3(pb.READ_LAC, ledgerId=1)
        last = await wire.ask_v3(pb.READ_ENTRY, ledgerId=1, entryId=-1)
        waiting = {"ledgerId": 1, "entryId": -1, "previousLAC": 50, "timeOut": 60_000}
        polled = await wire.ask_v3(pb.READ_ENTRY, **waiting)
        assert [lac.status, last.status, polled.status] == [EUNKNOWN.status] * 3


async def test_a_ledger_in_limbo_rejects_normal_adds(tmp_path: Path) -> None:
    """One whose ledger names the bookie last is fenced; another finds a bookie that lost nothing."""

    metadata = MemoryStore()
    await cluster(metadata, _LEDGERS)
    async with running_bookie(tmp_path, metadata=metadata) as server:
        wire = await Wire.to(server)
        codes = [(await wire.ask(add(ledger_id, 0))).rc for ledger_id in (1, 2, 3, 4)]
        fenced, io_error = ResultCode.EFENCED.rc, ResultCode.EIO.rc
        assert codes == [fenced, io_error, fenced, fenced]


async def test_the_key_of_a_lost_ledger_is_that_of_its_metadata(tmp_path: Path) -> None:
    """Not the first one that somebody offers."""

    metadata = MemoryStore()
    await cluster(metadata, {1: ledger(OPEN, (ME, A, B), password=b"secret")})
    async with running_bookie(tmp_path, metadata=metadata) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(fence(1, key=master_key(b"wrong")))).rc == ResultCode.EUA.rc
        right = add(1, 0, key=master_key(b"secret"), flags=v2.RECOVERY_ADD)
        assert (await wire.ask(right)).rc == 0


def test_limbo_is_stored_as_apache_bookkeeper_stores_it(tmp_path: Path) -> None:
    async def scenario() -> None:
        metadata = MemoryStore()
        await cluster(metadata, {1: ledger(OPEN, (ME, A, B)), 2: _LEDGERS[2]})
        async with running_bookie(tmp_path, metadata=metadata):
            pass

    asyncio.run(scenario())
    with open_ledgers_offline(tmp_path / "ledgers" / "current") as ledgers:
        records = dict(record for batch in ledgers.records() for record in batch)
    key = master_key(b"")
    assert records == {
        (1).to_bytes(8, "big"): b"\x08\x01\x10\x01\x1a\x14" + key + b"\x28\x01",
        (2).to_bytes(8, "big"): b"\x08\x01\x10\x00\x1a\x14" + key + b"\x28\x01",
        bytes.fromhex("ffffffffffff1103"): (1).to_bytes(8, "big"),
    }


# -- nothing on a guess -----------------------------------------------------------------------------


@pytest.mark.fault("F42")
async def test_a_ledger_with_corrupt_metadata_is_fenced_and_put_in_limbo(tmp_path: Path) -> None:
    """A new bookie starts all the same, beside a node among the ledgers that is none."""

    metadata = MemoryStore()
    await cluster(metadata, _LEDGERS)
    store = await metadata_store(metadata)
    path = ledger_path(store.root, store.layout.manager, LedgerId(3))
    await store.tree.set(path, b"no metadata", -1)
    await store.tree.create(f"{path}-backup", b"")
    async with running_bookie(tmp_path, metadata=metadata) as server:
        assert traces(server) == _TRACES | {3: (True, True)}
    await store.close()


class KilledError(Exception):
    """Stands for a kill: nothing of this process goes on."""


def _fails_at(
    patched: pytest.MonkeyPatch, owner: Any, name: str, number: int = 1, *, after: bool = False
) -> None:
    """Die at the `number`-th call of a function; `after`: once it has done its work."""
    real: Callable[..., Any] = getattr(owner, name)
    calls = 0

    def dying(*arguments: Any, **named: Any) -> Any:
        nonlocal calls
        calls += 1
        if calls == number and not after:
            raise KilledError
        result = real(*arguments, **named)
        if calls == number:
            raise KilledError
        return result

    patched.setattr(owner, name, dying)


STEPS: list[tuple[str, Any, str, int, bool]] = [
    ("before the first marker", unchecked, "write_file", 1, False),
    ("between two markers", unchecked, "write_file", 1, True),
    ("behind the markers", unchecked, "write_file", 2, True),
    ("before the record is durable", data_integrity, "_make_durable", 1, False),
    ("once the record is durable", data_integrity, "_make_durable", 1, True),
    ("before the cookie", identity.cookie_format, "encode", 1, False),
    ("between cookie and VERSION", identity, "write_file", 1, False),
    ("between two VERSIONs", identity, "write_file", 2, False),
    ("behind the VERSIONs", identity, "write_file", 2, True),
    ("before the replay", data_integrity, "read_last_marks", 1, False),
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "name", "number", "after"), [s[1:] for s in STEPS], ids=[s[0] for s in STEPS]
)
async def test_a_start_that_dies_at_any_step_is_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, owner: Any, name: str, number: int, *, after: bool
) -> None:
    metadata = MemoryStore()
    await cluster(metadata, _LEDGERS)
    with monkeypatch.context() as patched:
        _fails_at(patched, owner, name, number, after=after)
        with pytest.raises(KilledError):
            async with running_bookie(tmp_path, metadata=metadata):
                pass
    async with running_bookie(tmp_path, metadata=metadata) as server:
        assert traces(server) == _TRACES
        assert await server.store.cookies.read(ME) is not None
    assert not list(tmp_path.glob(f"*/current/{identity.UNCHECKED}"))
    assert len(list(tmp_path.glob("*/current/VERSION"))) == 2


# -- a known bookie that lost a directory -----------------------------------------------------------

TWO = ("l0", "l1")


def _two(tmp_path: Path, **more: str) -> dict[str, str]:
    return {"ledgerDirectories": ",".join(str(tmp_path / name) for name in TWO), **more}


async def _written(tmp_path: Path, metadata: MemoryStore) -> None:
    """Ledgers 2 and 3 with an entry each, in l0 and l1; 4 and 5 closed, without one here."""
    members = (ME, A, B)
    await cluster(metadata, {n: ledger(OPEN if n < 4 else CLOSED, members) for n in (2, 3, 4, 5)})
    async with running_bookie(tmp_path, metadata=metadata, **_two(tmp_path)) as server:
        for found in server.storage.directories:
            for descriptor in found.ledgers.values():  # as after a check
                descriptor.fenced = False
                found.clear_limbo(descriptor)
        server.storage.set_needs_integrity_check(False)
        wire = await Wire.to(server)
        for ledger_id in (2, 3):
            assert (await wire.ask(add(ledger_id, 0))).rc == 0


@pytest.mark.slow
@pytest.mark.fault("F32")
async def test_a_wiped_directory_is_accepted_with_consent_and_its_ledgers_go_into_limbo(
    tmp_path: Path,
) -> None:
    """Only the ledgers that were in it are in limbo."""

    metadata = MemoryStore()
    await _written(tmp_path, metadata)
    shutil.rmtree(tmp_path / "l1")
    reason = await refusal(tmp_path, metadata, **_two(tmp_path))
    assert str(tmp_path / "l1") in reason
    assert "--accept-empty" in reason
    assert not list(tmp_path.glob(f"*/current/{identity.UNCHECKED}"))
    async with running_bookie(tmp_path, metadata=metadata, **_two(tmp_path, **ACCEPT)) as server:
        assert traces(server) == {2: (False, False), 3: (True, True), 4: (False, False), 5: (True, True)}
        wire = await Wire.to(server)
        assert (await wire.ask(read(2, 0))).entry == entry(2, 0)
        assert (await wire.ask(read(2, 1))).rc == ResultCode.ENOENTRY.rc
        assert (await wire.ask(read(3, 1))).rc == ResultCode.ETOOMANYREQUESTS.rc
    async with running_bookie(tmp_path, metadata=metadata, **_two(tmp_path)) as server:
        assert traces(server)[3] == (True, True)


async def test_an_interrupted_start_on_a_wiped_directory_needs_no_second_consent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    metadata = MemoryStore()
    await _written(tmp_path, metadata)
    shutil.rmtree(tmp_path / "l0")
    with monkeypatch.context() as patched:
        _fails_at(patched, data_integrity, "_make_durable")
        with pytest.raises(KilledError):
            async with running_bookie(tmp_path, metadata=metadata, **_two(tmp_path, **ACCEPT)):
                pass
    async with running_bookie(tmp_path, metadata=metadata, **_two(tmp_path)) as server:
        assert traces(server) == {2: (True, True), 3: (False, False), 4: (True, True), 5: (False, False)}
        assert server.storage.needs_integrity_check()


@pytest.mark.fault("F32")
async def test_a_directory_with_foreign_data_is_rejected_even_with_consent(tmp_path: Path) -> None:
    metadata = MemoryStore()
    await _written(tmp_path, metadata)
    version = tmp_path / "l1" / "current" / "VERSION"
    ours = version.read_bytes()
    version.unlink()
    assert "is not empty" in await refusal(tmp_path, metadata, **_two(tmp_path, **ACCEPT))
    foreign = cookie_format.make_cookie("bookie-9", ["/j"], ["/l"])
    version.write_bytes(cookie_format.encode(foreign))
    assert "VERSION does not match this bookie" in await refusal(
        tmp_path, metadata, **_two(tmp_path, **ACCEPT)
    )
    version.write_bytes(ours)
    async with running_bookie(tmp_path, metadata=metadata, **_two(tmp_path)) as server:
        assert not any(limbo for limbo, _ in traces(server).values())


@pytest.mark.fault("F16", "F32")
async def test_a_lost_journal_puts_all_its_ledgers_in_limbo(tmp_path: Path) -> None:
    """What entry logs have is served; the mark of the lost files is forgotten."""

    metadata = MemoryStore()
    await _written(tmp_path, metadata)
    shutil.rmtree(tmp_path / "journal")
    assert "--accept-empty" in await refusal(tmp_path, metadata, **_two(tmp_path))
    for _ in range(2):
        async with running_bookie(tmp_path, metadata=metadata, **_two(tmp_path, **ACCEPT)) as server:
            assert traces(server) == dict.fromkeys((2, 3, 4, 5), (True, True))
            wire = await Wire.to(server)
            assert (await wire.ask(read(2, 0))).entry == entry(2, 0)
            assert (await wire.ask(read(3, 7))).rc == ResultCode.ETOOMANYREQUESTS.rc


async def test_a_bookie_formatted_with_its_cookie_kept_needs_consent(tmp_path: Path) -> None:
    metadata = MemoryStore()
    await _written(tmp_path, metadata)
    for name in ("journal", *TWO):
        shutil.rmtree(tmp_path / name)
    assert "--accept-empty" in await refusal(tmp_path, metadata, **_two(tmp_path))
    async with running_bookie(tmp_path, metadata=metadata, **_two(tmp_path, **ACCEPT)) as server:
        assert traces(server) == dict.fromkeys((2, 3, 4, 5), (True, True))


async def test_a_directory_with_nothing_but_its_cookie_counts_as_empty(tmp_path: Path) -> None:
    """A cookie that was written anew by hand proves no data."""

    metadata = MemoryStore()
    await _written(tmp_path, metadata)
    current = tmp_path / "l1" / "current"
    version = (current / "VERSION").read_bytes()
    shutil.rmtree(current)
    current.mkdir()
    (current / "VERSION").write_bytes(version)
    async with running_bookie(tmp_path, metadata=metadata, **_two(tmp_path)) as server:
        assert traces(server)[3] == (True, True)
        assert traces(server)[2] == (False, False)


# -- unclean stops ----------------------------------------------------------------------------------


async def _killed(home: Path, metadata: MemoryStore, **overrides: str) -> None:
    """Serve an entry of ledger 2 and leave what a kill leaves."""
    left = home.with_name("left")
    async with running_bookie(home, metadata=metadata, **overrides) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(2, 0))).rc == 0
        shutil.copytree(home, left)
    shutil.rmtree(home)
    left.rename(home)
    remove_labels(home, metadata)
    await cluster(metadata, {2: ledger(OPEN, (ME, A, B))})


@pytest.mark.parametrize("lost", [False, True])
async def test_unsynced_entries_are_lost_only_with_the_kernel_that_had_them(
    tmp_path: Path, *, lost: bool
) -> None:
    metadata = MemoryStore()
    await _killed(tmp_path / "bookie", metadata, journalSyncData="false")
    dirty = tmp_path / "bookie" / "ledgers" / "current" / "DIRTY"
    assert dirty.read_text().startswith("unsynced ")
    if lost:
        dirty.write_text("unsynced 00000000-0000-0000-0000-000000000000\n")
    async with running_bookie(tmp_path / "bookie", metadata=metadata) as server:
        assert traces(server) == {2: (lost, lost)}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("overrides", "lost"),
    [({}, False), ({"journalSyncData": "false"}, True), ({"journalWriteData": "false"}, True)],
)
async def test_a_crash_of_an_apache_bookie_counts_as_a_loss_only_without_journal_syncs(
    tmp_path: Path, overrides: dict[str, str], *, lost: bool
) -> None:
    metadata = MemoryStore()
    await _killed(tmp_path / "bookie", metadata)
    (tmp_path / "bookie" / "ledgers" / "current" / "DIRTY").write_bytes(b"")
    async with running_bookie(tmp_path / "bookie", metadata=metadata, **overrides) as server:
        assert traces(server) == {2: (lost, lost)}


def test_a_clean_stop_loses_nothing(tmp_path: Path) -> None:
    current = tmp_path / "current"
    current.mkdir()
    settings = load_bookie_settings(None, {"journalSyncData": "false"})
    unclean_shutdown.mark_dirty([current], OsFs(), synced=False)
    unclean_shutdown.clear_dirty([current], OsFs())
    assert os.listdir(current) == []
    assert not unclean_shutdown.may_have_lost_unsynced(settings, OsFs(), [current])


@pytest.mark.fault("F14")
async def test_skipping_invalid_journal_records_puts_the_ledgers_in_limbo(tmp_path: Path) -> None:
    metadata = MemoryStore()
    home = tmp_path / "bookie"
    await _killed(home, metadata)
    (path,) = (home / "journal" / "current").glob("*.txn")
    data = bytearray(path.read_bytes())
    start = len(journal_format.entry_log_header(6))
    data[start : start + 4] = b"\xff\xff\xff\x00"  # the length of the first record
    path.write_bytes(data)
    with pytest.raises(Exception, match=r"is corrupt at byte .* 'bkctl journal replay --skip-damaged'"):
        async with running_bookie(home, metadata=metadata):
            pass
    async with running_bookie(home, metadata=metadata, skipReplayJournalInvalidRecord="true") as server:
        assert traces(server) == {2: (True, True)}
    async with running_bookie(home, metadata=metadata) as server:
        assert traces(server) == {2: (True, True)}
