"""A bookie that was killed and lost an index serves every entry after a rebuild, as a real process."""

import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from tests.support.bookie_process import BookieProcess, bkctl
from tests.support.cluster import Cluster
from tests.support.polling import eventually

pytestmark = pytest.mark.long

SETTINGS = ("flushInterval=200", "logSizeLimit=65536", "dbStorage_writeCacheMaxSizeMb=4")
LINES = 1500


def lines_of(number: int) -> bytes:
    return b"".join(b"%d of %d %s\n" % (i, number, b"x" * 200) for i in range(LINES))


def written(uri: str, number: int) -> str:
    """Write and close a ledger with the lines for `number`, and return its id."""
    done = bkctl(
        "ledger", "write", "-u", uri, "-E", "1", "-Q", "1", "-A", "1", "-o", "json", stdin=lines_of(number)
    )
    assert done.returncode == 0, done.stderr
    return str(json.loads(done.stdout)["items"][0]["ledger_id"])


def items(*arguments: str) -> list[dict[str, Any]]:
    done = bkctl(*arguments, "-o", "json")
    assert done.returncode == 0, (arguments, done.stderr)
    return json.loads(done.stdout)["items"]  # type: ignore[no-any-return]


def place(bookie: BookieProcess, *, journal: bool = True) -> list[str]:
    found = ["-l", str(bookie.directory / "ledgers")]
    return [*found, "-j", str(bookie.directory / "journal")] if journal else found


def served(uri: str, ledgers: list[str]) -> None:
    for number, ledger in enumerate(ledgers):
        read = bkctl("ledger", "read", ledger, "-u", uri, "--raw")
        assert read.returncode == 0, read.stderr
        assert read.stdout.replace(b"\n", b"") == lines_of(number).replace(b"\n", b"")


@pytest.mark.parametrize("lost", ["nothing", "both"])
def test_a_killed_bookie_serves_everything_after_a_rebuild(tmp_path: Path, lost: str) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    with Cluster(tmp_path, 1, SETTINGS, uri=uri) as (bookie,):
        ledgers = [written(uri, 0)]
        here = place(bookie, journal=False)
        eventually(lambda: items("index", "stats", *here)[0]["entries"] >= LINES, "the entries are flushed")
        ledgers.append(written(uri, 1))
        for command in ("locations", "ledgers"):
            named = place(bookie, journal=command == "ledgers")
            refused = bkctl("index", "rebuild", command, *named, "--yes")
            assert (refused.returncode, b"stop the bookie first" in refused.stderr) == (4, True)
        assert bkctl("journal", "replay", *place(bookie), "--yes").returncode == 4
        bookie.kill()
        if lost == "both":
            for name in ("locations", "ledgers"):
                shutil.rmtree(bookie.directory / "ledgers" / "current" / name)
            [row] = items("index", "rebuild", "ledgers", *place(bookie), "--yes")
            assert (row["state"], row["ledgers"], row["limbo_ledgers"]) == ("rebuilt", 2, 2)
        [row] = items("index", "rebuild", "locations", *(place(bookie) if lost == "both" else here), "--yes")
        assert (row["state"], row["damaged_logs"]) == ("rebuilt", 0)
        assert items("index", "verify", *here) == []
        bookie.start()
        served(uri, ledgers)
        assert bookie.stop() == 0
        assert items("index", "verify", *here) == []
        [stats] = items("index", "stats", *here)
        assert (stats["ledgers"], stats["entries"]) == (2, 2 * LINES)
        bookie.start()
        served(uri, ledgers)
        assert bookie.stop() == 0


def test_a_bookie_starts_behind_what_was_replayed_without_it(tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    with Cluster(tmp_path, 1, ("flushInterval=3600000",), uri=uri) as (bookie,):
        ledgers = [written(uri, 0), written(uri, 1)]
        bookie.kill()
        [row] = items("journal", "replay", *place(bookie), "--yes")
        assert (row["state"], row["entries"], row["in_index"]) == ("replayed", 2 * LINES, 0)
        bookie.start()
        assert bookie.log.read_bytes().count(b"replayed 0 records") == 2  # the first start, and this one
        served(uri, ledgers)
        assert bookie.stop() == 0
