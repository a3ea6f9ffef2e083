"""A cluster whose state can be saved and restored between commands."""

import copy
import io
import os
import shutil
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from bkctl.__main__ import main
from bkctl.formats import ledger_metadata, request_v3
from bkctl.formats.entry import read_header
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.request_v2 import (
    FENCING,
    RECOVERY_ADD,
    AddRequest,
    AddResponse,
    ReadRequest,
    ReadResponse,
)
from bkctl.formats.result_code import ResultCode
from bkctl.types import BookieId, EntryId, LedgerMetadata
from tests.unit.cli.conftest import Result
from tests.unit.cli.killed_commands import Commands
from tests.unit.inspection.scripted_cluster import ScriptedBookie, ScriptedCluster

Nodes = dict[str, bytes]

STOPPED = BookieId("f")  # commands give it other names
_DISK_BYTES = 1 << 30


class StoringBookie(ScriptedBookie):
    """Stores what it is told to, and fences ledgers."""

    def __init__(self) -> None:
        super().__init__()
        self.fenced: set[int] = set()
        self.free_bytes = _DISK_BYTES // 2

    def _answer(self, request: Any) -> bytes | None:
        if isinstance(request, AddRequest):
            code = self._add(request.body, recovers=bool(request.flags & RECOVERY_ADD))
            header = read_header(request.body)
            return AddResponse(code.rc, header.ledger_id, header.entry_id).encode()
        if isinstance(request, ReadRequest):
            fences = bool(request.flags & FENCING)
            code, body = self._read_one(request.ledger_id, request.entry_id, fences=fences)
            return ReadResponse(code.rc, request.ledger_id, request.entry_id, body).encode()
        if isinstance(request, pb.Request):
            if request.HasField("readRequest"):
                return self._read_v3(request)
            if request.HasField("addRequest"):
                flagged = request.addRequest.flag == pb.AddRequest.RECOVERY_ADD
                return request_v3.encode_response(
                    request, self._add(request.addRequest.body, recovers=flagged)
                )
            if request.HasField("getBookieInfoRequest"):
                return request_v3.encode_response(
                    request, ResultCode.EOK, totalDiskCapacity=_DISK_BYTES, freeDiskSpace=self.free_bytes
                )
            if request.HasField("forceLedgerRequest") or request.HasField("writeLacRequest"):
                return request_v3.encode_response(request, ResultCode.EOK)
        return super()._answer(request)

    def _read_one(self, ledger_id: int, entry_id: int, *, fences: bool) -> tuple[ResultCode, bytes]:
        if fences:
            self.fenced.add(ledger_id)
            self.entries.setdefault(ledger_id, {})
        last = max(self.entries.get(ledger_id, {}), default=-1)
        return self._read(ledger_id, last if entry_id == -1 else entry_id)

    def _read_v3(self, request: pb.Request) -> bytes:
        asked = request.readRequest
        fences = asked.HasField("flag") and asked.flag == pb.ReadRequest.FENCE_LEDGER
        code, body = self._read_one(asked.ledgerId, asked.entryId, fences=fences)
        return request_v3.encode_response(request, code, **({"body": body} if body else {}))

    def _add(self, body: bytes, *, recovers: bool) -> ResultCode:
        header = read_header(body)
        if header.ledger_id in self.fenced and not recovers:
            return ResultCode.EFENCED
        self.entries.setdefault(header.ledger_id, {})[header.entry_id] = bytes(body)
        return ResultCode.EOK


class SmallCluster(ScriptedCluster):
    """All files are below `directory`. Bookies a, b, c, … have the registrations of a session without end."""

    def __init__(self, directory: Path, count: int) -> None:
        self.work, self._kept = directory / "work", directory / "kept"
        self.work.mkdir()
        super().__init__(f"sqlite://{self.work}/metadata.db", count)
        self.bookies = {bookie_id: StoringBookie() for bookie_id in self.bookies}
        self._variables = {
            "BKCTL_METADATA_URI": self.uri,
            "XDG_CONFIG_HOME": str(self.work / "config"),
            "XDG_STATE_HOME": str(self.work / "state"),
        }
        self.processes = Commands(self.work, self._variables)
        self._memory: dict[str, Any] = {}

    def keep(self, name: str) -> None:
        """No command may run."""
        shutil.rmtree(self._kept / name, ignore_errors=True)
        shutil.copytree(self.work, self._kept / name)
        self._memory[name] = {
            bookie_id: (copy.deepcopy(bookie.entries), set(bookie.fenced), bookie.free_bytes)
            for bookie_id, bookie in self.bookies.items()
        }

    def bring_back(self, name: str) -> None:
        shutil.rmtree(self.work)
        shutil.copytree(self._kept / name, self.work)
        for bookie_id, (entries, fenced, free_bytes) in self._memory[name].items():
            self.bookies[bookie_id].entries = copy.deepcopy(entries)
            self.bookies[bookie_id].fenced = set(fenced)
            self.bookies[bookie_id].free_bytes = free_bytes

    def nodes(self) -> Nodes:
        """All that do not end with a session."""
        return {path: data for path, (data, _) in self._stored().items()}

    def everything(self) -> dict[str, Any]:
        """The nodes with their versions, and all files."""
        return {**self._stored(), **self.files()}

    def files(self) -> dict[str, bytes]:
        """Those that neither the store nor `undo` has."""
        found = (path for path in self.work.rglob("*") if path.is_file())
        files = {str(path.relative_to(self.work)): path for path in found}
        own = ("metadata.db", "state/")
        return {name: path.read_bytes() for name, path in files.items() if not name.startswith(own)}

    def _stored(self) -> dict[str, tuple[bytes, int]]:
        with closing(sqlite3.connect(self.work / "metadata.db")) as store:
            rows = store.execute("SELECT path, data, version FROM node WHERE owner = 0").fetchall()
        # The history of events grows with every command, and no undo reverts it.
        nodes = {path: (data, version) for path, data, version in rows if "/timeline/events" not in path}
        for suffix in ("/bkctl/timeline", "/bkctl", ""):  # the first event creates these parents
            parent = f"/ledgers/underreplication{suffix}"
            if nodes.get(parent) == (b"", 0):
                del nodes[parent]
        return nodes

    def runs(self) -> list[str]:
        """What `undo list` has, the newest last."""
        files = (self.work / "state/bkctl/changes").glob("*.1.jsonl")
        return sorted(path.name.removesuffix(".1.jsonl") for path in files if path.stat().st_size)

    def words(self, line: str) -> list[str]:
        instance_id = self.nodes().get("/ledgers/INSTANCEID", b"").decode()
        run = (self.runs() or [""])[-1]
        return line.format(uri=self.uri, work=self.work, instance_id=instance_id, run=run).split()

    def run(self, *words: str) -> Result:
        """Run a command in this process. Use `processes` for a command that is to be killed."""
        out, err = (io.TextIOWrapper(io.BytesIO(), "utf-8", write_through=True) for _ in range(2))
        with (
            open(os.devnull) as stdin,
            patch.multiple(sys, argv=["bkctl", *words], stdin=stdin, stdout=out, stderr=err),
            patch.dict(os.environ, self._variables),
        ):
            code = main(words)
        return Result(code, out.buffer.getvalue().decode(), err.buffer.getvalue().decode())

    def done(self, line: str) -> None:
        ended = self.run(*self.words(line))
        assert ended.code == 0, (line, ended)

    def unreadable(self) -> list[int]:
        """Ledgers with an entry that is on fewer bookies than an ack quorum."""
        found = []
        for path, data in self.nodes().items():
            if path.startswith("/ledgers/") and data.startswith(b"BookieMetadata"):
                ledger_id, metadata = int(path.rpartition("/L")[2]), ledger_metadata.decode(data)
                if not all(self._copies(ledger_id, n, metadata) for n in range(metadata.last_entry_id + 1)):
                    found.append(ledger_id)
        return found

    def _copies(self, ledger_id: int, entry_id: int, metadata: LedgerMetadata) -> bool:
        names = metadata.segment_at(EntryId(entry_id)).ensemble
        holders = [names[(entry_id + n) % len(names)] for n in range(metadata.write_quorum_size)]
        renamed = self.bookies[STOPPED]
        there = [entry_id in self.bookies.get(n, renamed).entries.get(ledger_id, {}) for n in holders]
        return sum(there) >= metadata.ack_quorum_size


@contextmanager
def small_cluster(directory: Path, count: int = 6) -> Iterator[SmallCluster]:
    cluster = SmallCluster(directory, count)
    made = cluster.run("cluster", "init")
    assert made.code == 0, made.err
    cluster.start()
    try:
        yield cluster
    finally:
        cluster.stop()
        cluster.processes.close()
