"""The records of `cluster`, and of the commands that watch a whole cluster."""

from tests.commands import states
from tests.commands.record import (
    Change,
    Command,
    Example,
    Exempt,
    MetadataChange,
    MetadataOnly,
    NeedsBookies,
    OtherChange,
    Rows,
    TestedIn,
    Trips,
    WithoutBookies,
)
from tests.commands.shared import ALL, MARK, NO_START, PARTLY, SERVER, STOP, TRIED, UNCOLLECTED

_GONE = "no cluster"
_PROCESSES = Exempt("It manages processes on this machine.", [Trips, WithoutBookies])
_LOCAL_TEST = "tests/integration/test_cli_cluster.py"
_ON_LOCAL_CLUSTER = TestedIn(_LOCAL_TEST, "needs a local cluster")
_OF_LOCAL_BOOKIE = OtherChange("1", test=_LOCAL_TEST, failing=["1", "9"], opens_store=False)

RECORDS = (
    Command("top", Example("--once"), Trips(24, "--once"), MetadataOnly("--once"), Rows("state", "--once")),
    # METADATA_UNREACHABLE is one of its problems.
    Command("health", Example(without_store=6), Trips(20, code=10), Trips(20, "--detail", (MARK,), code=10),
            Rows("code count", "--filter code~LEDGERS"), Rows("code severity", "--codes")),
    Command("events", Example("--timeout 30", endless="--follow"), Trips(14), MetadataOnly(),
            Rows("subject kind", "--filter kind=ledger_created")),
    Command("demo", TestedIn("tests/integration/test_cli_demo.py", "takes seconds"),
            Change("--timeout 5", no_dry_run=SERVER)),
    Command("cluster status", Example(endless="--watch"), Trips(20, code=10), Rows("ledgers open")),
    Command("cluster df", Trips(9), Rows("name bookies", "--sort name")),
    Command("cluster rebalance", Example("--plan"), Trips(105, "--yes"),
            MetadataChange("--yes", "--dry-run", UNCOLLECTED, PARTLY, before=states.full_disk, failing=[])),
    # It also waits for the store. Its wait can end before the scan that finds LEDGERS_SINGLE_REPLICA.
    Command("cluster wait-healthy",
            Example("--code METADATA_UNREACHABLE", endless="--code BOOKIE_LOST", without_store=124),
            Trips(14, "--code METADATA_UNREACHABLE"), NeedsBookies("--fail-on BOOKIE_UNREACHABLE"),
            Rows("code subject", "--code BOOKIE_LOST --filter code!=LEDGERS_SINGLE_REPLICA", empty=True)),
    Command("cluster init", Trips(16), MetadataOnly(),
            MetadataChange("-u {uri}?root=/other", long=False, needs_store=False,
                           failing=["-u nonsense", "-u sqlite://{work}/missing/new.db",
                                    "-u sqlite://{work}/entries"])),
    Command("cluster info", Trips(6), MetadataOnly()),
    Command("cluster self-test", Trips(94, code=9),
            MetadataChange(left=TRIED, makes=True, over=9, failing=[])),
    Command("cluster certificates", Example("b1 --dir {certificates}"),
            Change("h1 --dir {work}/new",
                   failing=["h1 authority --dir {work}/new", "h1 --client me=a/b --dir {work}/new"])),
    Command("cluster up", TestedIn(_LOCAL_TEST, "runs until Ctrl-C"),
            Change("--dir {work}/new --timeout 5", no_dry_run=SERVER, unlisted="It runs processes.")),
    Command("cluster down", _ON_LOCAL_CLUSTER, _PROCESSES,
            Change(opens_store=False, unlisted="It runs processes.", needs_store=False,
                   failing=["--dir {work}/f"])),
    Command("cluster bookie stop", _ON_LOCAL_CLUSTER, _PROCESSES, _OF_LOCAL_BOOKIE),
    Command("cluster bookie kill", _ON_LOCAL_CLUSTER, _PROCESSES, _OF_LOCAL_BOOKIE),
    Command("cluster bookie start", _ON_LOCAL_CLUSTER, _PROCESSES, _OF_LOCAL_BOOKIE),
    Command("cluster bookie add", _ON_LOCAL_CLUSTER, _PROCESSES,
            OtherChange(test=_LOCAL_TEST, opens_store=False, failing=[""])),
    Command("cluster bookie logs", _ON_LOCAL_CLUSTER, _PROCESSES),
    Command("cluster rolling-restart",
            TestedIn("tests/unit/cli/test_maintenance_commands.py", "restarts bookies"),
            Trips(41, "--exec 'true {{bookie}}' --dry-run"),
            OtherChange("a --exec {work}/restart-{{bookie}} --yes", left=PARTLY,
                        test="tests/unit/operations/bookies/test_rolling_restart.py",
                        failing=["nobody --exec {work}/restart-{{bookie}} --yes"])),
    Command("cluster nuke", TestedIn("tests/unit/cli/test_cluster_removal.py", "deletes a cluster"),
            Trips(104, "--confirm {instance_id}", (STOP,)), MetadataOnly(),
            MetadataChange("--confirm {instance_id}", "--dry-run", ALL, NO_START, before=states.all_stopped,
                           over=3, between=_GONE, failing=["--confirm wrong"])),
)  # fmt: skip
