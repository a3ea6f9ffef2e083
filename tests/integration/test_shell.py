"""`bkctl shell` on running bookies: what its commands read, and how `readledger` affects a ledger."""

import asyncio
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.timeouts import connect_client
from tests.support.writers import kill_writer


async def write_open(uri: str) -> None:
    """Write ledger 2, and exit before the bookies learn the LAC of the last adds."""
    async with await connect_client(uri) as client:
        ledger = await client.create_ledger(ack_quorum_size=3)
        assert ledger.ledger_id == 2
        await ledger.append_many([b"entry-%d" % i for i in range(10)])
        await kill_writer(ledger)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Ledgers 0 (on all three bookies, closed), 1 (each entry on two of three), 2 (open)."""
    directory = tmp_path_factory.mktemp("shell")
    uri = f"sqlite://{directory}/metadata.db"
    with Cluster(directory, 3, uri=uri) as running:
        for e, w, a in ("333", "322"):
            words = ["ledger", "write", "-u", uri, "-E", e, "-w", w, "-a", a]
            written = bkctl(*words, stdin=b"".join(b"entry-%d\n" % i for i in range(10)))
            assert written.returncode == 0, written.stderr
        asyncio.run(write_open(uri))
        yield running


def shell(uri: str, *arguments: str, code: int = 0) -> list[str]:
    """Run a shell command, assert its exit code, and return the lines of stdout."""
    result = bkctl("shell", *arguments, "-u", uri)
    assert result.returncode == code, result.stderr
    return result.stdout.decode().split("\n")[:-1]


def test_bookies_are_listed_with_their_disk_space(cluster: Cluster) -> None:
    uri = cluster.uri
    head, *lines = shell(uri, "listbookies", "-rw")
    assert head == "ReadWrite Bookies :"
    places = [
        f"BookieID:{b.name}, IP:127.0.0.1, Port:{b.address.rpartition(':')[2]}, Hostname:" for b in cluster
    ]
    assert [line[: len(place)] for line, place in zip(lines, places, strict=True)] == places
    head, *told, free, total = shell(uri, "bookieinfo")
    assert head == "Free disk space info:"
    size = r"\d+(\(\d+(\.\d+)?[KMGT]B\))?"
    for line, place in zip(told, lines, strict=True):
        assert re.fullmatch(re.escape(place) + rf": \tFree: {size}\tTotal: {size}", line), line
    assert re.fullmatch(rf"Total free disk space in the cluster:\t{size}", free)
    numbers = [int(re.findall(r"Total: (\d+)", line)[0]) for line in told]
    assert total.startswith(f"Total disk capacity in the cluster:\t{sum(numbers)}(")


def test_a_bookie_that_does_not_answer_makes_bookieinfo_partial(cluster: Cluster) -> None:
    uri = cluster.uri
    cluster[2].signal(signal.SIGSTOP)  # it stays registered
    try:
        lines = shell(uri, "bookieinfo", code=9)
        assert len(lines) == 5
        assert not any("BookieID:bookie-3" in line for line in lines)
    finally:
        cluster[2].signal(signal.SIGCONT)


def test_readledger_prints_entries_and_ends_at_the_last_confirmed(cluster: Cluster) -> None:
    """`EntrySize` is the length of the ledger up to the entry, as upstream prints it."""
    uri = cluster.uri
    lines = shell(uri, "readledger", "-l", "0", "-fe", "8", "-le", "500", "-m")
    assert lines == [
        "--------- Lid=0, Eid=8, EntrySize=63 ---------", "entry-8",
        "--------- Lid=0, Eid=9, EntrySize=70 ---------", "entry-9",
    ]  # fmt: skip
    assert len(shell(uri, "readledger", "-ledgerid", "1")) == 10
    assert len(shell(uri, "readledger", "-ledgerid", "1", "-le", "-1")) == 10
    assert shell(uri, "readledger", "-l", "0", "-fe", "50") == []
    assert shell(uri, "-entryformat", "hex", "readledger", "-l", "0", "-le", "0", "-msg")[1] == (
        "00000000 65 6E 74 72 79 2D 30                            entry-0"
    )
    shell(uri, "readledger", "-l", "77", code=3)


def test_readledger_of_one_bookie_prints_what_it_stores(cluster: Cluster) -> None:
    """The output includes entry 9, which upstream omits."""
    uri = cluster.uri
    lines = shell(uri, "readledger", "-l", "0", "-b", "bookie-1", "-fe", "8", "-le", "9", "-m")
    assert [line for line in lines if "Lid" in line] == [
        "--------- Lid=0, Eid=8 ---------",
        "--------- Lid=0, Eid=9 ---------",
    ]
    assert "|00000000| 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00 08 |................|" in lines
    assert sum("entry-9" in line for line in lines) == 1
    found = shell(uri, "readledger", "-l", "1", "-b", "bookie-1", code=9)
    assert 5 < len(found) < 8  # each bookie has two of three entries
    shell(uri, "readledger", "-l", "0", "-b", "bookie-1", "-fe", "10", code=3)
    shell(uri, "readledger", "-l", "77", "-b", "bookie-1", code=3)
    shell(uri, "readledger", "-l", "0", "-b", "nobody", code=6)


def test_readledger_disturbs_no_writer_unless_recovery_is_forced(cluster: Cluster) -> None:
    """1. A plain read leaves the ledger open.  2. -r without --yes is refused.  3. -r --yes closes it."""
    uri = cluster.uri
    assert len(shell(uri, "readledger", "-l", "2", code=9)) < 10  # the last adds are not confirmed to readers
    shell(uri, "readledger", "-l", "2", "-r", code=4)
    assert "state=OPEN" in shell(uri, "ledgermetadata", "-l", "2")[1]
    assert len(shell(uri, "readledger", "-l", "2", "-r", "--yes")) == 10
    assert "state=CLOSED, length=70, lastEntryId=9" in shell(uri, "ledgermetadata", "-l", "2")[1]


def test_the_disks_of_a_running_bookie_can_be_inspected(cluster: Cluster) -> None:
    home = cluster[0].directory
    conf = home / "shell.conf"
    conf.write_text(f"journalDirectories={home}/journal\nledgerDirectories={home}/ledgers\n")
    cluster[0].hold()  # it keeps its locks, and changes no file
    try:
        before = traces(home)
        look_at_disks(home, conf)
        assert traces(home) == before
    finally:
        cluster[0].signal(signal.SIGCONT)


def traces(home: Path) -> dict[Path, tuple[int, int, int]]:
    """Return the inode, size and modification time of everything below `home`."""
    found = {path: path.stat() for path in home.rglob("*")}
    return {path: (stat.st_ino, stat.st_size, stat.st_mtime_ns) for path, stat in found.items()}


def look_at_disks(home: Path, conf: Path) -> None:
    result = bkctl("shell", "-conf", str(conf), "lastmark")
    assert re.fullmatch(rb"LastLogMark : Journal Id - \d+\([0-9a-f]+\.txn\), Pos - \d+\n", result.stdout)
    assert b"is in use by process" in result.stderr
    (journal,) = (home / "journal/current").glob("*.txn")
    shown = bkctl("shell", "-q", "-conf", str(conf), "readjournal", journal.name).stdout.decode()
    assert {f"Lid=0, Eid={i}," for i in range(10)} <= set(re.findall(r"Lid=0, Eid=\d+,", shown))


def test_ledgers_are_written_and_read_to_try_cluster_and_bookie(cluster: Cluster, tmp_path: Path) -> None:
    uri = cluster.uri
    before = shell(uri, "listledgers")
    named, written = shell(uri, "simpletest", "-w", "3", "-n", "1200")
    ledger_id = named.removeprefix("Ledger ID: ")
    assert written == f"1200 entries written to ledger {ledger_id}. Last entry Id 1199"
    conf = tmp_path / "conf"
    conf.write_text(f"bookieId={cluster[0].name}\nmetadataServiceUri={uri}\n")
    read, good = shell(uri, "-conf", str(conf), "bookiesanity", "-t", "30")
    assert re.fullmatch(r"Read 10 entries from ledger \d+", read)
    assert good == "Bookie sanity test succeeded"
    assert shell(uri, "listledgers") == before  # both are deleted
    conf.write_text(f"bookieId=nobody\nmetadataServiceUri={uri}\n")
    assert shell(uri, "--java-exit", "-conf", str(conf), "bookiesanity", code=255) == []
