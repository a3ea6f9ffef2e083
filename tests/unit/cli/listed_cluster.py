"""A cluster of real bookies in which the commands that only read have something to list."""

import io
import json
import os
import shlex
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from unittest.mock import patch

import pytest

from bkctl.__main__ import main
from bkctl.formats.small_files import LogMark, encode_last_mark
from tests.unit.cli.conftest import Result
from tests.unit.cli.metadata_fixtures import open_store
from tests.unit.cli.threaded_bookie import ThreadedBookie
from tests.unit.offline.bookie_disks import DB, copied
from tests.unit.offline.sample_files import flipped, usual_journal, usual_log
from tests.unit.pulsar.broker_bytes import cursor, managed_ledger

BOOKIES = ("b10", "b2")


class ListedCluster:
    """Runs command lines in this process. In a line, `{work}` stands for the directory with all files."""

    def __init__(self, work: Path) -> None:
        self.work, self.uri = work, f"sqlite://{work}/metadata.db"
        self.bookies: list[ThreadedBookie] = []
        self._variables = {f"XDG_{name}_HOME": str(work / "xdg") for name in ("CONFIG", "STATE", "CACHE")}
        self._variables["BKCTL_METADATA_URI"] = self.uri

    def run(self, line: str, *more: str, data: bytes = b"") -> Result:
        (self.work / "stdin").write_bytes(data)
        words = [*shlex.split(line.replace("{work}", str(self.work))), *more]
        out, err = (io.TextIOWrapper(io.BytesIO(), "utf-8", write_through=True) for _ in range(2))
        with (
            (self.work / "stdin").open() as stdin,
            patch.multiple(sys, stdin=stdin, stdout=out, stderr=err),
            patch.dict(os.environ, self._variables),
        ):
            code = main(words)
        return Result(code, out.buffer.getvalue().decode(errors="replace"), err.buffer.getvalue().decode())

    def done(self, line: str, *more: str, data: bytes = b"") -> str:
        result = self.run(line, *more, data=data)
        assert result.code == 0, (line, result)
        return result.out


@pytest.fixture(scope="module")
def listed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ListedCluster]:
    cluster = ListedCluster(tmp_path_factory.mktemp("listed"))
    cluster.done("cluster init")
    cluster.done("metadata backup {work}/empty.backup")
    with ExitStack() as stack:
        for name in BOOKIES:
            cluster.bookies.append(
                ThreadedBookie(cluster.uri, cluster.work / name, peers=True, bookieId=name)
            )
            stack.callback(cluster.bookies[-1].end)
        _fill_cluster(cluster)
        _write_files(cluster.work)
        yield cluster


def _fill_cluster(cluster: ListedCluster) -> None:
    cluster.done("ledger write --id 101", data=b"keep 10\ndrop\n\xff\nkeep 9\nlast without newline")
    cluster.done("ledger write --id 102 --meta application=billing", data=b"x" * 2000)
    cluster.done("ledger write --id 103 -E 1", data=b"y" * 2000)
    cluster.done("ledger create --id 99")
    cluster.done("ledger create --id 104 --meta application=audit")
    cluster.done("log write orders", data=b"keep 10\ndrop\n")
    cluster.done("log write orders", data=b"keep 9\n")
    cluster.done("log write mixed", data=b"text\n\xff\n")
    cluster.done("log create o9 o10")
    cluster.done("log subscribers orders --set slow=1,0,0")
    cluster.done("rack set /r1 b2 b10 --yes")
    for name in ("c9", "c10"):
        cluster.done(f"context add {name} {cluster.uri}")
    cluster.bookies[0].call(_write_nodes(cluster.uri))
    cluster.done("ledger write --id 105", data=b"deleted")
    cluster.done("ledger delete 105 --confirm 1")
    cluster.done("metadata backup {work}/full.backup")


async def _write_nodes(uri: str) -> None:
    topics = "/managed-ledgers/public/default/persistent"
    nodes = {
        f"{topics}/t": managed_ledger([(102, 1, 2000), (900, 1, 5), (901, 2, 7)], 104),
        f"{topics}/t/reader": cursor((102, 0)),
        f"{topics}/new": b"",
        "/admin/clusters/here": b"{}",
    }
    async with open_store(uri) as store:
        for path, data in nodes.items():
            await store.tree.create(path, data, parents=True)
        await store.underreplication.prepare()
        for ledger_id, bookie_id in ((101, "b2"), (102, "b10"), (103, "b2")):
            await store.underreplication.add_missing(ledger_id, [bookie_id], ledger_id)


def _write_files(work: Path) -> None:
    """Write an indexed disk `ledgers`, and the directories `j` and `l`, whose last files are corrupt."""
    copied(work, DB)
    for name, suffix, data in (("j", "txn", usual_journal()), ("l", "log", usual_log())):
        current = work / name / "current"
        current.mkdir(parents=True)
        (current / f"1.{suffix}").write_bytes(data)
        (current / f"2.{suffix}").write_bytes(data)
        (current / f"3.{suffix}").write_bytes(flipped(data, 512 if suffix == "txn" else 1024))
    (work / "l/current/lastMark").write_bytes(encode_last_mark(LogMark(1, 512)))
    for name, rate in (("a", 100), ("b", 150)):
        (work / f"{name}.json").write_text(
            json.dumps({"benchmark": "write", "adds_per_s": rate, "p99_ms": 5})
        )
    (work / "b2.conf").write_text(
        f"bookieId=b2\njournalDirectories={work}/b2/journal\nledgerDirectories={work}/b2/ledgers\n"
        "advertisedAddress=127.0.0.1\nallowLoopback=true\nnoSuchKey=1\njournalSyncData=false\n"
    )
