"""The records' changes, and the commands without an example, run in every output format."""

from unittest.mock import AsyncMock

import pytest

from bkctl.cli.options import Output
from bkctl.cli.traits import traits_of
from bkctl.operations import BookKeeperAdmin, MigrationCheck, MigrationFinding, MigrationRepair
from tests.commands import CHANGES, EXAMPLES, METADATA_CHANGES, RECORDS, states
from tests.commands.record import WithoutBookies
from tests.support.format_check import check_all_formats
from tests.unit.cli.changing_fixtures import cluster
from tests.unit.cli.declared_traits import NODES, PREVIEWED

pytestmark = pytest.mark.system

__all__ = ["cluster"]  # fixtures

WITH_FORMATS = {" ".join(node.path) for node in NODES if traits_of(node.command).applies("--output")}

# These need a real local cluster, so test_cli_cluster.py and test_cli_demo.py run them in every format.
ELSEWHERE = {
    "demo", "cluster up", "cluster down",
    *(f"cluster bookie {verb}" for verb in ("add", "kill", "start", "stop")),
}  # fmt: skip

# These distinguish formats in a branch that their example does not reach. The others are in the long tier.
BRANCHING = ("bookie decommission", "cluster rebalance", "ledger delete")


@pytest.fixture(autouse=True)
def _stubs(monkeypatch):
    """A migration needs ZooKeeper and Oxia, so its commands print a given result."""
    check = MigrationCheck(
        "COMPLETED", "oxia://o/n", (MigrationFinding("BOOKIE_DOWN", "warning", "a", "down"),)
    )
    monkeypatch.setattr(BookKeeperAdmin, "check_migration", AsyncMock(return_value=check))
    repair = MigrationRepair("oxia://o/n", 1, 1 << 32, confirmed=True)
    monkeypatch.setattr(BookKeeperAdmin, "repair_migration", AsyncMock(return_value=repair))


def without_source(cluster):
    for name in "ab":
        del cluster[name].entries[2][4]


def movable(cluster):
    cluster.done("rack delete a b --yes")  # racks would restrict the moves
    states.full_disk(cluster)


def with_auditor(cluster):
    cluster.done("autorecovery delay 60")
    cluster.store("underreplication/auditorelection/V_0000000001", b'bookieId: "a"\n')


def with_conf(settings):
    def write(cluster):
        directories = f"journalDirectories={cluster.work}/new/j\nledgerDirectories={cluster.work}/new/l"
        (cluster.work / "new.conf").write_text(
            f"metadataServiceUri={cluster.uri}\nallowLoopback=true\n{directories}\n{settings}\n"
        )

    return write


def named_by_address(cluster):
    with_conf("listeningInterface=lo\nbookiePort=1\nuseHostNameAsBookieID=true")(cluster)
    cluster.store("available/localhost:1", b"")


# The arguments and the state of the commands whose record does not print their full result on this cluster.
SPECIAL = {
    "bookie decommission": ("f --yes", without_source),
    "metadata check-migration": ("", states.nothing),
    "cluster rebalance": ("--yes", movable),
    "autorecovery auditor": ("", with_auditor),
    "shell whoisauditor": ("", with_auditor),
    "shell triggeraudit": ("", with_auditor),
    "shell bookiesanity": ("-conf {work}/new.conf", with_conf("bookieId=a")),
    "shell initbookie": ("-conf {work}/new.conf", with_conf("bookieId=new")),
    "shell cookie_create": ("f -cf {work}/f.cookie", states.after("cookie delete f --yes")),
    "shell updatecookie": ("-conf {work}/wider.conf -e", states.nothing),
    "shell updateledgers": ("-conf {work}/new.conf -b hostname", named_by_address),
    "shell metaformat": ("-n -f", states.all_stopped),
    "shell nukeexistingcluster": ("-p /ledgers -f", states.all_stopped),
}


def run_of(name):
    """Return the arguments and the preparation."""
    if name in SPECIAL:
        return SPECIAL[name]
    (fact,) = [CHANGES[name]] if name in CHANGES else RECORDS[name].all(WithoutBookies)
    return fact.words, getattr(fact, "before", None) or states.nothing


CASES = [
    pytest.param(name, mode, marks=[pytest.mark.long] * (name not in BRANCHING))
    for name in RECORDS
    if name in WITH_FORMATS - ELSEWHERE and (name in METADATA_CHANGES or name not in EXAMPLES)
    for mode in ("", "--dry-run")[: 1 + (name in PREVIEWED)]
]


@pytest.mark.parametrize(("command", "mode"), CASES)
def test_every_format_gives_the_same_result(cluster, command, mode):
    words, prepare = run_of(command)
    cluster.bring_back("filled")
    prepare(cluster)
    cluster.keep("before")
    results = {}
    for form in Output:
        cluster.bring_back("before")
        ended = cluster.run(*cluster.words(f"{RECORDS[command].line(words)} {mode} -o {form}"))
        assert ended.out or form is not Output.JSON, ended.err
        results[form] = ended.code, ended.out
    check_all_formats(results)
