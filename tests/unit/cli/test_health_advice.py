"""An operator pastes what `bkctl -C prod health` prints into a shell whose current context is another one.

Within three commands, the problem is gone, or the text says what a person must do. The incidents are real,
apart from the scenarios with `injected`, which gives the reason. Their commands still run against a bookie.
"""

import re
import shlex
from dataclasses import dataclass
from pathlib import Path

import click
import pytest

from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.shared.command_words import parse_command
from bkctl.monitoring.health_codes import EXPLANATIONS
from bkctl.server.saturation import report
from bkctl.server.saturation.rule import Resource, Verdict
from tests.support.polling import eventually
from tests.unit.cli import health_scenarios as s
from tests.unit.cli import space_causes
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.filling_bookie import FULL, OTHER, UNDER_PRESSURE
from tests.unit.cli.health_scenarios import Cause, directory, reported, space, started
from tests.unit.cli.terminal_output import terminal
from tests.unit.cli.troubled_cluster import TroubledCluster, troubled_cluster
from tests.unit.server.gc_world import ME

__all__ = ["terminal"]  # a fixture

STEPS_MAX = 3  # including `health`
ENDS = "the problem is gone"
# A command ends with its line, its quotes, or its cell of a table.
_COMMAND = re.compile(r"(?:(?<=: )|(?<=['`])|(?<=&& ))bkctl (.*?)(?=$|['`\t]|  | &&)", re.MULTILINE)
_REMEDY = re.compile(r"^(to do|next|last resort), for ([A-Z_, ]+): (.*)", re.MULTILINE)
_FINDINGS = (7, 9, ExitCode.UNHEALTHY)  # the exit codes of a check that has worked

PULSAR = "needs a migration between ZooKeeper and Oxia"
DISK = "needs a disk that is slow or fails, and the time to notice that"
LOAD = "needs 24 s of overload"
BRIEF = "lasts only while a copy is running"
TLS = "needs a cluster with TLS; the tests of bkctl.security produce what the bookie reports"
BUILD = "needs another build of bkctl"
ACL = "needs a store that rejects some requests"


@dataclass(frozen=True)
class Scenario:
    """`cause` produces `code`, and the advice leads to `end`: ENDS, or words that say what a person must do.

    Attributes:
        evidence: A pattern for what the next commands show, and `health` did not. A command needs it unless
            it ends the problem.
        causes: How many independent problems there are, apart from the absence of autorecovery.
    """

    code: str
    cause: Cause
    end: str
    evidence: str = ""
    injected: str = ""
    causes: int = 1


_LATENCY = r"ok\s+add\s"
_COLLECTOR = "RECLAIMED"  # a pipe lacks the parts of the disk, which `gc status` shows on a terminal
_STORE = "check the load of the metadata store"
_RACKS = "set repairedPlacementPolicyNotAdheringBookieEnabled=true"
_FULL_DISK = space(space_causes.without_space_to_copy)
SCENARIOS = [
    # The metadata store
    Scenario("METADATA_UNREACHABLE", s.without_zookeeper, "check the store's servers",
             injected="a real connection attempt takes 10 s"),
    Scenario("METADATA_MIGRATED", started(lambda c: c.migrate("COMPLETED")), "restart the bookies and"),
    Scenario("METADATA_MIGRATING", started(lambda c: c.migrate("COPYING")), "wait for Pulsar"),
    Scenario("METADATA_URI_OUTDATED", s.store_state(followed_uri="oxia://oxia:6648/bookkeeper"),
             "change the URI of all contexts", "BOOKIE_NOT_PARTICIPATING", PULSAR),
    Scenario("PULSAR_MIGRATION_BLOCKED", s.store_state(migration_blockers=(ME,)),
             "before you migrate, stop it", "BOOKIE_NOT_PARTICIPATING", PULSAR),
    Scenario("METADATA_STORE_OLDER", started(s.with_an_older_store), "bring back the current store"),
    Scenario("METADATA_PARENT_MISSING", s.without_a_parent_in_oxia, ENDS),
    Scenario("METADATA_STATE_UNKNOWN", s.denied("shard_check.ShardCheck.newer_bookies"), _STORE,
             injected=ACL),
    Scenario("REPLICATION_UNKNOWN", s.denied("underreplication.Underreplication.scan_markers"), _STORE,
             injected=ACL),
    Scenario("LEDGERS_PARTIALLY_SEEN", s.denied("ledgers.LedgerManager.scan"), _STORE, injected=ACL),
    Scenario("LEDGER_METADATA_DAMAGED", started(s.with_corrupt_metadata),
             "restore their metadata from a backup", r"ledger\s+0\s"),
    Scenario("STREAM_LEDGER_MISSING", started(s.with_a_deleted_segment), "undo the deletion",
             "ledger delete"),
    # Bookies
    Scenario("NO_BOOKIE_REACHABLE", started(s.all_unreachable), "check the network"),
    Scenario("NO_WRITABLE_BOOKIE", started(f"bookie readonly on {ME}"), ENDS),
    Scenario("TOO_FEW_WRITABLE", started(s.with_an_open_ledger, f"bookie readonly on {OTHER}"), ENDS),
    Scenario("BOOKIE_READONLY", started(s.with_a_peer, f"bookie readonly on {ME}"), ENDS),
    Scenario("BOOKIE_LOST", started(s.lost_replica), "restart it", f"bookie decommission {OTHER}"),
    Scenario("BOOKIE_UNREACHABLE", started(s.unreachable), "check its process", r"127\.0\.0\.1:\d+"),
    Scenario("BOOKIE_IDENTITY_MISMATCH", started(s.impostor), "check the DNS record"),
    Scenario("BOOKIE_WITHOUT_COOKIE", started(s.without_a_cookie), "restore the cookie from a backup"),
    Scenario("BOOKIE_UNCHECKED", started(s.without_admin_service), "make its admin service reachable",
             injected="needs an admin service on another machine"),
    Scenario("BOOKIE_IN_MAINTENANCE", started(s.in_maintenance), f"maintenance stop {ME}", "UNTIL"),
    Scenario("MAINTENANCE_EXPIRED", started(s.in_maintenance, s.hours_later), ENDS),
    Scenario("BOOKIE_NOT_COMPILED", s.statistics(fallback_reason="no compiler"), "install the wheel",
             injected=BUILD),
    Scenario("VERSION_MIXED", started(s.with_mixed_versions), f"old version (bkctl 0.1.0: {OTHER};",
             injected=BUILD),
    Scenario("CERTIFICATE_ENDS", started(reported(certificate_ends_ms=1)), "replace the certificate",
             "(?i)plain|no TLS|without TLS", TLS),
    Scenario("CERTIFICATE_UNUSABLE", started(reported(certificate_ends_ms=2**50, certificate_fault="no key")),
             "correct the files before the bookie restarts", injected=TLS),
    Scenario("INTERNAL_CLIENT_REJECTED", started(reported(internal_client_fault="unknown CA")),
             "correct the bookie's security settings", injected=TLS),
    # Replicas
    Scenario("AUDITOR_MISSING", started(), "run 'bkctl -C prod autorecovery start' as a service", causes=0),
    Scenario("REPLICATION_DISABLED", started("autorecovery off", s.hours_later), ENDS),
    Scenario("LEDGERS_UNDERREPLICATED", started(s.marked), "wait for autorecovery", r"0\s+bookie-9"),
    Scenario("LEDGERS_UNDERREPLICATED", started(s.lost_replica, s.with_an_auditor, "autorecovery off"),
             "restart it", r"ENABLED.*\nyes"),
    Scenario("MARKS_NOT_MOVING", started(s.marked, s.hours_later), "read the log of autorecovery",
             rf"{ME}\s+stuck", causes=2),
    Scenario("WORKER_STUCK", started(s.marked, s.locked, s.hours_later), "restart the worker's process",
             "LOCKED", causes=2),
    Scenario("REPLICATION_BLOCKED", started(s.lost_only_replica), "if those bookies never return",
             "verdict: ENTRIES_UNREACHABLE"),
    Scenario("REPLICATION_BLOCKED", started(s.lost_without_a_spare), "restart it", "bookie decommission"),
    Scenario("REPAIRS_LACK_SPACE", started(s.too_large_for_a_spare(is_lost=True)), f"add space on {OTHER}",
             "USABLE", causes=2),
    Scenario("SPARE_SPACE_LOW", started(s.too_large_for_a_spare(is_lost=False)), "add space on bookie-3",
             "USABLE"),
    Scenario("REPLICAS_SHARE_HOST", started(s.on_one_host), _RACKS, r"0\s+CLOSED"),
    Scenario("COPIES_IN_ONE_RACK", started(s.in_one_rack), _RACKS, r"0\s+CLOSED"),
    Scenario("LEDGERS_IN_RECOVERY", started(s.with_a_ledger_in_recovery), "close these ledgers",
             r"0\s+IN_RECOVERY"),
    Scenario("IMPORT_UNFINISHED", started(s.with_an_interrupted_import), "run the same import again",
             r"0\s+IMPORTING"),
    Scenario("IMPORT_UNFINISHED", started(s.with_a_running_import), "wait for the import that is running",
             r"0\s+IMPORTING"),
    Scenario("REPLICATION_BLOCKED", started(s.marked, s.with_an_interrupted_import),
             "run the same import again", r"0\s+IMPORTING", causes=2),
    Scenario("LEDGERS_SINGLE_REPLICA", started(s.with_a_single_replica), "import them with --new-ids",
             r"0\s+CLOSED"),
    Scenario("DATA_INCOMPLETE", started(reported(integrity="1 of 3 ledgers checked")),
             "wait until it has finished", injected=BRIEF),
    # Space
    Scenario("DIRECTORY_FULL", _FULL_DISK, "foreign files, which use 9", _COLLECTOR),
    Scenario("DISK_NEARLY_FULL", space(space_causes.filled(UNDER_PRESSURE)), "remove foreign files",
             _COLLECTOR),
    Scenario("DIR_SKEW", s.with_two_disks(lambda c: c.fill(0.75)), "remove foreign files", "FREE"),
    Scenario("GC_BLOCKED", space(space_causes.garbage_at(UNDER_PRESSURE), compactionRate="1"),
             "on the bookie's machine, run `bkctl bookie config set compactionRate=auto", _COLLECTOR),
    Scenario("GC_PAUSED", started(f"gc pause {ME}"), ENDS),
    Scenario("GC_PAUSED", space(space_causes.garbage_at(FULL), isForceGCAllowWhenNoSpace="false"),
             "config set isForceGCAllowWhenNoSpace=auto", "STARTED"),
    Scenario("GC_FAILED", space(space_causes.with_undeletable_logs), "remove the cause of the error"),
    Scenario("DELETIONS_PAUSED", started("gc pause --deletions"), ENDS),
    Scenario("ENTRY_LOGS_KEPT", space(space_causes.with_a_ledger_that_the_index_lacks),
             "check the mount of the index directory", "STARTED"),
    Scenario("LEDGERS_RETAINED", space(space_causes.with_a_deleted_ledger_on_an_old_disk),
             f"delete them with 'bkctl -C prod gc release {ME}'", "LEDGER IDS", causes=2),
    # Disks
    Scenario("DIRECTORY_FAILED", started(s.with_a_missing_directory), "check the directory's mount",
             "or decommission it"),
    Scenario("DIRECTORY_OFFLINE", s.with_two_disks(s.with_an_offline_disk), "then replace it",
             r"offline\s+\d"),
    Scenario("DIRECTORY_RESTORING", started(directory("LEDGER", restoring=True)), "wait until the bookie",
             "LEDGERS", BRIEF),
    Scenario("JOURNAL_FILES_RETAINED", started(directory("LEDGER", retained_journal_files=2)),
             "leave these files", "LEDGERS", DISK),
    Scenario("JOURNAL_STUCK", started(directory("JOURNAL", stuck=True)), "check the disk", injected=DISK),
    Scenario("DIRECTORY_STUCK", started(directory("LEDGER", stuck=True)), "check the disk", injected=DISK),
    Scenario("JOURNAL_SLOW", started(s.slower_than_its_peer(1500)), "measure the disk", _LATENCY, DISK),
    Scenario("DISK_SLOW", started(s.slower_than_its_peer(50)), "measure the disk", _LATENCY, DISK),
    Scenario("DISK_UNRELIABLE", started(directory("LEDGER", corruption_incidents=3, corrupt_entries=7)),
             "replace the disk", "LEDGERS", DISK),
    Scenario("ENTRIES_UNREPAIRED", started(s.with_a_corrupt_entry), "if no backup has them", "CRC32C"),
    Scenario("ENTRIES_UNREPAIRED", space(space_causes.with_a_corrupt_log), "bring back the other bookies",
             "CORRUPT", causes=2),
    Scenario("ENTRY_LOG_DAMAGED", s.with_a_repaired_log, ENDS),
    Scenario("SCRUB_FAILED", started(reported(scrub={"error": "cannot read 0.log"})),
             "remove the cause of the error", injected=DISK),
    Scenario("SCRUB_OVERDUE", s.with_an_overdue_scrub, ENDS),
    Scenario("SCRUB_PAUSED", started(f"scrub pause {ME}"), ENDS),
    # Load
    Scenario("DISK_SATURATED", s.waiting_for(Resource.FLUSH, Verdict.SATURATED), "use a faster disk",
             _LATENCY, LOAD),
    Scenario("ADDS_WAITING", s.waiting_for(Resource.FLUSH, Verdict.WAITING), "check the CPU", _LATENCY, LOAD),
    Scenario("ADDS_THROTTLED", s.waiting_for(Resource.THROTTLE, Verdict.WAITING), "enlarge the disk",
             _COLLECTOR, LOAD),
    Scenario("CPU_THROTTLED", s.bottleneck(report.explain_cpu_limit(s.BUSY, 1)), "raise or remove that limit",
             _LATENCY, LOAD),
    Scenario("READS_QUEUED", s.bottleneck(report.explain_queued_reads("/ledgers", 3, s.LOAD)),
             "reduce the reads of backlogs", injected=LOAD),
]  # fmt: skip


def commands_in(text: str) -> list[str]:
    """Return the commands that a text suggests, each of which must be valid and must address `prod`."""
    found = _COMMAND.findall(text)
    for command in found:
        words = shlex.split(command)
        is_local = "-c" in words or words[0] == "index"  # it works on the files of the bookie's machine
        assert is_local or words[:2] == ["-C", "prod"], command
        assert not isinstance(parse_command(words[2 * (words[0] == "-C") :]).command, click.Group), command
    return found


def advice_for(code: str, cluster: TroubledCluster) -> tuple[str, list[tuple[str, str, str]]]:
    """Return the rows of `health`, and the label, the codes and the text of each remedy."""
    row = eventually(lambda: cluster.problems().get(code), code)
    result = cluster.run("health --timeout 600")
    if row["severity"] == "info" and code not in result.err:
        result = cluster.run("health --timeout 600 --detail")
    return result.out, _REMEDY.findall(result.err)


def paste(bkctl: Bkctl, command: str) -> str:
    result = bkctl(*shlex.split(command))
    assert result.code in (0, *_FINDINGS), (command, result)
    assert command not in commands_in(result.out + result.err), "it suggests itself"
    return result.out + result.err


@pytest.mark.slow
@pytest.mark.usefixtures("addressed_advice")
@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.code)
def test_the_printed_advice_reaches_the_goal(bkctl: Bkctl, tmp_path: Path, scenario: Scenario) -> None:
    code = scenario.code
    with troubled_cluster(bkctl, tmp_path) as cluster:
        scenario.cause(cluster)
        rows, remedies = advice_for(code, cluster)
        own = [(label, text) for label, codes, text in remedies if code in codes.split(", ")]
        related = {code, *(each for _, codes, _ in remedies if code in codes for each in codes.split(", "))}
        lines = [row for row in rows.splitlines() if row.split()[0] in related]
        told = "\n".join([*lines, *map(": ".join, own)])
        commands_in(told)
        incidents = {codes.partition(",")[0] for _, codes, _ in remedies} - {"AUDITOR_MISSING"}
        assert len(incidents) <= scenario.causes, remedies

        commands = [text.removeprefix("bkctl ") for label, text in own if label == "next"]
        shown = "".join(paste(bkctl, command) for command in commands)
        if scenario.end == ENDS:
            if code in cluster.problems():
                commands += (further := commands_in(shown))
                for command in further:
                    paste(bkctl, command)
            assert commands, told
            eventually(lambda: code not in cluster.problems(), f"the end of {code}")
        else:
            assert told.count(scenario.end) == 1, told
            assert bool(commands) == bool(scenario.evidence), told
            assert re.search(scenario.evidence, shown), shown
            assert not (commands and re.search(scenario.evidence, told)), told
        assert 1 + len(commands) <= STEPS_MAX


@pytest.mark.slow
def test_a_full_disk_is_one_problem_on_a_terminal(bkctl: Bkctl, terminal: Bkctl, tmp_path: Path) -> None:
    with troubled_cluster(bkctl, tmp_path) as cluster:
        _FULL_DISK(cluster)
        s.with_an_auditor(cluster)
        eventually(lambda: {"GC_BLOCKED", "NO_WRITABLE_BOOKIE"} <= cluster.problems().keys(), "its effects")
        shown = terminal("-C", "prod", "health", "--timeout", "600").out
    assert re.findall(r"(?m)^\S.*", shown) == [f"DIRECTORY_FULL (warning): {ME}"]
    assert "causes NO_WRITABLE_BOOKIE (error): " in shown
    assert re.findall(r"(?m)^  (to do|next|last resort):", shown) == ["to do", "next"]


def test_every_code_has_a_scenario() -> None:
    assert {scenario.code for scenario in SCENARIOS} == EXPLANATIONS.keys()
