"""Prepares a cluster for each command that changes metadata."""

from collections.abc import Iterator

import pytest

from bkctl.types import MetadataState
from tests.commands import METADATA_CHANGES
from tests.commands.record import MetadataChange
from tests.commands.states import after
from tests.unit.cli.small_cluster import STOPPED, SmallCluster, small_cluster

_STREAM_AND_EXPORTS = (
    "log bind", *2 * ["log write orders {work}/entries --entry-per file"],
    "ledger export 1 --to {work}/1.tar", "metadata export 1 {work}/1.dump",
)  # fmt: skip


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SmallCluster]:
    with small_cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        _fill(cluster)
        cluster.keep("ledgers")
        after(*_STREAM_AND_EXPORTS)(cluster)
        cluster.keep("new")  # no setting has had a value
        cluster.bring_back("ledgers")
        after("rack set /r1 a b --yes", *_STREAM_AND_EXPORTS, "log subscribers orders --set me=1,0,0")(
            cluster
        )
        cluster.keep("filled")
        yield cluster


def _fill(cluster: SmallCluster) -> None:
    """Add the files of stopped bookies, and ledgers."""
    work = cluster.work
    for name, bookie_id, home, more in (
        ("f", "f", "f", ""), ("g", "g", "f", ""), ("wider", "f", "f", f",{work}/f/more"), ("o", "o", "o", ""),
    ):  # fmt: skip
        (work / f"{name}.conf").write_text(
            f"bookieId={bookie_id}\njournalDirectories={work}/{home}/journal\n"
            f"ledgerDirectories={work}/{home}/ledgers{more}\nmetadataServiceUri={cluster.uri}\n"
        )
    cluster.done("cookie generate -c {work}/f.conf --to {work}/f.cookie")
    cluster.done("cookie create f --file {work}/f.cookie")
    cookie = (work / "f.cookie").read_text()
    (work / "other.cookie").write_text(cookie.replace("/ledgers", "/others"))
    for name in ("journal", "ledgers"):
        (work / "f" / name / "current").mkdir(parents=True)
        (work / "f" / name / "current/VERSION").write_text(cookie)
    for name in ("journal", "ledgers"):  # of a bookie with a very old layout
        (work / "o" / name).mkdir(parents=True)
        (work / "o" / name / "VERSION").write_text("2\n")
    (work / "o/journal/1.txn").write_bytes(b"")
    (work / "entries").write_text("one\ntwo\n")
    cluster.ledger(1)
    cluster.ledger(2, segments={0: "abf"})
    cluster.ledger(3, state=MetadataState.OPEN)
    cluster.store(f"available/{STOPPED}", None)


def prepare_command(cluster: SmallCluster, command: str) -> tuple[MetadataChange, list[str]]:
    """The cluster as the command needs it; the command line."""
    change = METADATA_CHANGES[command]
    cluster.bring_back("filled")
    after(*change.settings)(cluster)
    change.before(cluster)
    return change, [*command.split(), *cluster.words(change.words)]
