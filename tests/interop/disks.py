"""One bookie's directories, served by an Apache or a bkctl bookie, and their expected content.

The cluster has only this bookie (E=1), so no other replica can hide a lost entry.
"""

import asyncio
import socket
import struct
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from bkctl.client.blocking import BlockingBookKeeper
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import BkctlError, BookieStartError
from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.availability import Availability
from bkctl.formats.entry import Digester, master_key
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.metadata.store import MetadataStore
from bkctl.storage.fs import OsFs
from bkctl.storage.journal.files import read_last_marks, replay
from bkctl.types import INVALID_ENTRY_ID, BookieId, DigestType, EntryId, LedgerId
from tests.interop.apache import (
    DB_STORAGE,
    SESSION_MS,
    Apache,
    JavaBookie,
    JavaClient,
    JavaDriver,
    forget,
)
from tests.interop.payload import digest, expected, payload
from tests.support.bookie_process import BookieProcess, numbered
from tests.support.polling import eventually

NAME = BookieId("b1")
PASSWORD = b"pw"
KEY, WRONG_KEY = master_key(PASSWORD), master_key(b"wrong")
PASSWORD_TEXT = "cHc="  # PASSWORD in Base64, for the driver
_DIGESTER = Digester(DigestType.CRC32C, PASSWORD)
_BULK_ENTRIES = 1_000_000  # more than a writer can add before the kill
_READ_AT_ONCE = 5_000  # a Java bookie queues at most 10,000 reads
_ONE = {"ensemble": 1, "write": 1, "ack": 1}
_ONE_OF_OURS = {"ensemble_size": 1, "write_quorum_size": 1, "ack_quorum_size": 1}


@dataclass(slots=True)
class Kept:
    """The expected content of a ledger: entries 0 to `last`, and no others if `exact` is set."""

    ledger_id: int
    last: int
    size: int = 100
    exact: bool = True
    open: bool = False  # neither recovered nor closed
    fenced: bool = False
    explicit_lac: bytes | None = None
    # Java's replay fills the rest of a torn entry with zeros. That entry was never acknowledged, but with a
    # single replica the ledger cannot be recovered, so its end stays unknown.
    end_unknown: bool = False


@dataclass(slots=True)
class Disks:
    """Two bookies that share directories, id and cluster. `held_by` is the running one, if any."""

    java: JavaBookie
    bkctl: BookieProcess
    uri: str
    driver: JavaDriver
    journals: list[Path]
    ledgers: list[Path]
    indexes: list[Path]
    storage: str  # the ledger storage of `java`
    kept: list[Kept] = field(default_factory=list)
    held_by: JavaBookie | BookieProcess | None = None

    @property
    def address(self) -> str:
        assert self.held_by is not None
        return self.held_by.address

    def start(self, bookie: JavaBookie | BookieProcess) -> None:
        bookie.start()
        self.held_by = bookie
        eventually(lambda: asyncio.run(_resolved(self.uri)) == bookie.address, "its registration")

    def stop(self, *, collecting: bool = False) -> None:
        """Stop the running bookie. `collecting` means that garbage collection may be in progress.

        If that prevents a Java bookie from closing its entry logs, it exits with 2 (Main, ComponentStarter).
        Its journal still has the unflushed entries.
        """
        assert self.held_by is not None
        code = self.held_by.stop()
        expected = {0, 143}  # a JVM exits with 128 + 15 after SIGTERM
        if collecting and self.held_by is self.java:
            expected.add(2)
        assert code in expected, code
        self.held_by = None

    def kill(self) -> None:
        assert self.held_by is not None
        self.held_by.kill()
        self.held_by = None
        forget(self.uri, NAME)

    def flush(self) -> None:
        """Wait until lastMark covers the whole journal."""
        if self.held_by is self.java:
            self.stop()
            self.start(self.java)
        eventually(self._flushed, "a flush of everything")

    def _flushed(self) -> bool:
        try:
            return self.unflushed_records() == 0
        except OSError, BookieStartError:  # a checkpoint has just deleted the journal
            return False

    def unflushed_records(self) -> int:
        currents = [directory / "current" for directory in self.ledgers]
        count = 0
        for number, directory in enumerate(self.journals):
            mark = read_last_marks(OsFs(), currents, number, len(self.journals))
            for batch in replay(directory / "current", OsFs(), mark):
                count += len(batch)
        return count

    @contextmanager
    def clients(self) -> Iterator[tuple[JavaClient, BlockingBookKeeper]]:
        java = self.driver.client(f"{self.java.name}-{id(self)}", self.uri)
        try:
            with BlockingBookKeeper(self.uri) as ours:
                yield java, ours
        finally:
            java.close()


async def _resolved(uri: str) -> str:
    store = await MetadataStore.open(uri)
    try:
        return str(await store.registration.resolve(NAME))
    except BkctlError:
        return ""
    finally:
        await store.close()


@contextmanager
def disks(
    apache: Apache,
    driver: JavaDriver,
    uri: str,
    home: Path,
    *,
    several: bool = False,
    settings: Mapping[str, object] | None = None,
    flush_ms: int = 600_000,
    storage: str = DB_STORAGE,
) -> Iterator[Disks]:
    """Yield new directories. Afterwards, stop both bookies and check the bkctl bookie's log.

    `several` creates two directories of each kind, with separate index directories. `storage` applies to the
    Java bookie, and `flush_ms` to the bkctl bookie.

    The Java bookie flushes only when it stops, because of a race: an add that stalls in WriteCache.put while
    that cache is flushed and cleared leaves a key that points to another entry's bytes, and the next flush
    stores those bytes as this entry.
    """
    count = 2 if several else 1
    shared = {"zkTimeout": SESSION_MS, **(settings or {})}
    journals, ledgers = numbered(home, "journal", count), numbered(home, "ledgers", count)
    indexes = numbered(home, "index", count) if several else ledgers
    if several:
        shared["indexDirectories"] = ",".join(map(str, indexes))
    java_settings = {**shared, "flushInterval": 600_000}
    java = JavaBookie(apache, uri, home, NAME, java_settings, storage=storage, journals=count, ledgers=count)
    # bkctl's journals become entry logs even with small groups, so that the Java bookie has to read those.
    own = {"flushInterval": flush_ms, "bkctl.journalPieceBytesMin": 1}
    ours = [f"{key}={value}" for key, value in {**shared, **own}.items()]
    bkctl = BookieProcess(uri, home, NAME, ours, journals=count, ledgers=count)
    made = Disks(java, bkctl, uri, driver, journals, ledgers, indexes, storage)
    try:
        yield made
    finally:
        for bookie in (java, bkctl):
            if bookie.process is not None:
                bookie.kill()
    if bkctl.log.exists():
        assert "Traceback" not in bkctl.log.read_text()


# -- what the two clients write -------------------------------------------------------------------


def write(disks: Disks) -> None:
    """Write three ledgers with each client: open with an explicit LAC, fenced by the other, and closed.

    The closed ledgers come last, one in each directory, because a Java bookie loses fences and LACs if it
    stores no further entry before its next flush.
    """
    with disks.clients() as (java, ours):
        disks.kept += [_left_open_by_java(disks, java), _left_open_by_bkctl(disks, ours)]
        disks.kept += [_fenced_by_bkctl(java, ours), _fenced_by_java(java, ours)]
        disks.kept += [closed_by_java(java), closed_by_bkctl(ours)]


def _left_open_by_java(disks: Disks, java: JavaClient) -> Kept:
    ledger_id = java.call("create", handle="open", password=PASSWORD_TEXT, **_ONE)["id"]
    assert java.call("add", handle="open", count=20)["acked"] == 20
    return Kept(ledger_id, 19, open=True, explicit_lac=_write_lac(disks, ledger_id, 19))


def _left_open_by_bkctl(disks: Disks, ours: BlockingBookKeeper) -> Kept:
    writer = ours.create_ledger(password=PASSWORD, **_ONE_OF_OURS)
    writer.append_many([payload(n, 100) for n in range(20)])
    return Kept(writer.ledger_id, 19, open=True, explicit_lac=_write_lac(disks, writer.ledger_id, 19))


def _write_lac(disks: Disks, ledger_id: int, lac: int) -> bytes:
    packet = _DIGESTER.pack_lac(ledger_id, lac)
    request = v3.new_request(pb.WRITE_LAC, 1)
    request.writeLacRequest.ledgerId = ledger_id
    request.writeLacRequest.lac = lac
    request.writeLacRequest.masterKey = KEY
    request.writeLacRequest.body = packet
    assert ask_v3(disks.address, request).status == pb.EOK
    return packet


def _fenced_by_bkctl(java: JavaClient, ours: BlockingBookKeeper) -> Kept:
    ledger_id = java.call("create", handle="fenced", password=PASSWORD_TEXT, **_ONE)["id"]
    assert java.call("add", handle="fenced", count=5)["acked"] == 5
    with ours.open_ledger(ledger_id, PASSWORD) as reader:
        assert reader.last_add_confirmed == 4
    assert java.call("add", handle="fenced", count=1)["error"] == "BKLedgerFencedException"
    return Kept(ledger_id, 4, fenced=True)


def _fenced_by_java(java: JavaClient, ours: BlockingBookKeeper) -> Kept:
    writer = ours.create_ledger(password=PASSWORD, **_ONE_OF_OURS)
    writer.append_many([payload(n, 100) for n in range(5)])
    opened = java.call("open", handle="r", id=writer.ledger_id, password=PASSWORD_TEXT, recovery=True)
    assert opened["lac"] == 4
    return Kept(writer.ledger_id, 4, fenced=True)


def closed_by_java(java: JavaClient) -> Kept:
    ledger_id = java.call("create", handle="closed", password=PASSWORD_TEXT, **_ONE)["id"]
    assert java.call("add", handle="closed", count=800, size=1000)["acked"] == 800
    java.call("close", handle="closed")
    return Kept(ledger_id, 799, size=1000)


def closed_by_bkctl(ours: BlockingBookKeeper, *, entries: int = 800, size: int = 1000) -> Kept:
    with ours.create_ledger(password=PASSWORD, **_ONE_OF_OURS) as writer:
        writer.append_many([payload(n, size) for n in range(entries)])
        return Kept(writer.ledger_id, entries - 1, size=size)


def write_until_killed(disks: Disks, threshold: int) -> None:
    """Pipeline adds from both clients, and kill the bookie once Java's LAC exceeds `threshold`."""
    name = f"killed-{id(disks)}-{threshold}"
    java = disks.driver.client(name, disks.uri)
    try:
        ledger_id = java.call("create", handle="w", password=PASSWORD_TEXT, **_ONE)["id"]
        java.call("start_adds", handle="w", count=_BULK_ENTRIES, size=300, outstanding=500)

        def kill() -> None:
            eventually(lambda: java.call("handle", handle="w")["lac"] > threshold, "bulk adds")
            disks.kill()

        ours = asyncio.run(_write_until(disks.uri, kill))
        done = java.call("wait_adds", handle="w")
        assert done["ended"]
        assert done["failed"]
        disks.kept.append(Kept(ledger_id, done["last_acked"], size=300, exact=False))
        disks.kept.append(ours)
    finally:
        java.close()


async def _write_until(uri: str, kill: Callable[[], None]) -> Kept:
    """Write with bkctl while `kill` runs in a thread, and return what was acknowledged."""
    async with await BookKeeper.connect(uri, add_timeout_ms=1000) as client:
        writer = await client.create_ledger(password=PASSWORD, **_ONE_OF_OURS)
        await writer.append_many([payload(n, 300) for n in range(10)])
        killing = asyncio.get_running_loop().run_in_executor(None, kill)
        pending: list[asyncio.Future[tuple[int, int]]] = []
        try:
            for first in range(10, _BULK_ENTRIES, 50):
                await writer.wait_writable()
                pending.append(writer.append_many([payload(first + n, 300) for n in range(50)]))
                await asyncio.sleep(0)
                if killing.done():
                    break
        except BkctlError:
            pass
        await killing
        last = 9
        for done in await asyncio.gather(*pending, return_exceptions=True):
            if isinstance(done, BaseException):
                assert isinstance(done, BkctlError), done
            else:
                last = max(last, done[1])
        return Kept(writer.ledger_id, last, size=300, exact=False, open=True)


# -- what must be there ---------------------------------------------------------------------------


def check(disks: Disks) -> None:
    """Verify all expected ledgers, both with raw requests and through each client."""
    for kept in disks.kept:
        kept.end_unknown |= not kept.exact and disks.held_by is disks.java
        check_bookie(disks, kept)
    with disks.clients() as (java, ours):
        for kept in disks.kept:
            if not kept.exact and not kept.end_unknown:
                _recover(java, ours, kept)
            opened = java.call("open", handle="r", id=kept.ledger_id, password=PASSWORD_TEXT)
            kept.open = opened["state"] != "CLOSED"
            assert kept.open or opened["last_entry_id"] >= kept.last, (kept, opened)
            if kept.explicit_lac is not None:
                assert java.call("read_lac", handle="r", how="explicit") == kept.last, kept
            _check_read_by_java(java, kept)
            if kept.end_unknown and kept.open:
                continue
            with ours.open_ledger_no_recovery(LedgerId(kept.ledger_id), PASSWORD) as reader:
                if kept.open:
                    reader.read_last_add_confirmed()
                assert reader.last_add_confirmed >= kept.last, kept
                entries = reader.read(EntryId(0), EntryId(kept.last))
            found = digest((e.entry_id, bytes(e.payload)) for e in entries)
            assert found == expected(0, kept.last, kept.size), kept


def _check_read_by_java(java: JavaClient, kept: Kept) -> None:
    how = "unconfirmed" if kept.open else "sync"
    for first in range(0, kept.last + 1, _READ_AT_ONCE):
        last = min(kept.last, first + _READ_AT_ONCE - 1)
        found = java.call("read", handle="r", first=first, last=last, how=how)
        assert found["sha256"] == expected(first, last, kept.size), kept


def _recover(java: JavaClient, ours: BlockingBookKeeper, kept: Kept) -> None:
    """Recover a ledger after a kill, assert that no acknowledged entry is missing, and record its end."""
    closed = java.call("ledger_metadata", id=kept.ledger_id)["state"] == "CLOSED"  # by its writer
    with ours.open_ledger(LedgerId(kept.ledger_id), PASSWORD) as reader:
        last = reader.last_add_confirmed
    kept.fenced = not closed
    assert last >= kept.last, (kept, last)
    kept.last, kept.open = last, False
    kept.exact = True


def check_bookie(disks: Disks, kept: Kept) -> None:
    """Check a ledger directly on the bookie: last entry, LAC, master key, fence and list of entries."""
    ours = disks.held_by is disks.bkctl
    (last,) = ask_v2(disks.address, v2.ReadRequest(0, kept.ledger_id, INVALID_ENTRY_ID))
    assert isinstance(last, v2.ReadResponse)
    assert last.rc == 0, (kept, last)
    if not kept.end_unknown:
        header = _DIGESTER.open_last_entry(last.entry, kept.ledger_id)
        assert header.entry_id >= kept.last, kept
    if ours or disks.storage == DB_STORAGE:  # others accept any first key after a start
        (probe,) = ask_v2(disks.address, _add(kept, WRONG_KEY))
        # DbLedgerStorage returns EIO if it has not opened the ledger since it started.
        refusals = [ResultCode.EUA.rc] if ours else [ResultCode.EUA.rc, ResultCode.EIO.rc]
        assert probe.rc in refusals, (kept, probe)
    if kept.fenced:
        (refused,) = ask_v2(disks.address, _add(kept, KEY))
        assert refused.rc == ResultCode.EFENCED.rc, (kept, refused)
    if kept.explicit_lac is not None:
        request = v3.new_request(pb.READ_LAC, 1)
        request.readLacRequest.ledgerId = kept.ledger_id
        answer = ask_v3(disks.address, request)
        assert (answer.status, answer.readLacResponse.lacBody) == (pb.EOK, kept.explicit_lac), kept
    if ours:  # DbLedgerStorage does not respond to this request
        request = v3.new_request(pb.GET_LIST_OF_ENTRIES_OF_LEDGER, 1)
        request.getListOfEntriesOfLedgerRequest.ledgerId = kept.ledger_id
        listed = ask_v3(disks.address, request).getListOfEntriesOfLedgerResponse
        found = list(Availability.decode(listed.availabilityOfEntriesOfLedger))
        assert found[: kept.last + 1] == list(range(kept.last + 1)), kept
        assert not kept.exact or len(found) >= kept.last + 1


def _add(kept: Kept, key: bytes) -> v2.AddRequest:
    """Return an add far beyond the ledger's end, which the bookie must reject."""
    body = struct.pack(">qqqq", kept.ledger_id, kept.last + 1_000_000, kept.last, 1) + b"refuse me"
    return v2.AddRequest(0, key, body)


def ask_v2(address: str, *requests: v2.AddRequest | v2.ReadRequest) -> list[v2.Response]:
    return [v2.decode_response(_exchange(address, request.encode())) for request in requests]


def ask_v3(address: str, request: pb.Request) -> pb.Response:
    return v3.decode_response(_exchange(address, v3.encode(request)))


def _exchange(address: str, frame: bytes) -> bytes:
    host, _, port = address.rpartition(":")
    with socket.create_connection((host, int(port)), 10) as connection, connection.makefile("rb") as answers:
        connection.sendall(frame)
        (length,) = struct.unpack(">i", answers.read(4))
        return answers.read(length)
