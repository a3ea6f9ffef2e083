"""Lists the rows of the table in docs/compatibility.md, and records their results.

The table has a row for each test module and a column for each release of Apache BookKeeper. Each run of
`make interop` leaves its results in the cache, and the table counts only tests that ran.
"""

import ast
import json
from collections.abc import Iterable
from pathlib import Path

_HERE = Path(__file__).parent
RESULTS = _HERE.parent.parent / ".cache" / "interop" / "results"

FEATURES = {
    "Java client with bkctl bookies": {
        "test_java_client": "Adds and reads over protocols v2 and v3",
        "test_java_client_tailing": "Tailing, forcing, fencing and recovery",
        "test_java_client_failures": "Killed, paused and read-only bookies",
        "test_store_pauses": "Idle writers and a topic's takeover while ZooKeeper pauses",
    },
    "bkctl client with Apache bookies": {
        "test_bkctl_client": "Adds and reads",
        "test_bkctl_client_open_ledgers": "Open ledgers, closing and recovery",
        "test_bkctl_client_readers": "New readers of a ledger with a busy writer",
        "test_bkctl_client_faults": "Failed, stalled and read-only bookies",
        "test_bkctl_client_commands": "Ledger commands",
        "test_bkctl_operator_commands": "Inspection commands for operators",
        "test_java_http": "Commands that use the HTTP admin API",
    },
    "Mixed clusters": {
        "test_metrics": "Names and labels of metrics",
        "test_mixed_ensembles": "Ensembles with both kinds of bookie",
        "test_mixed_failures": "Ensemble changes from one kind of bookie to the other",
        "test_mixed_recovery": "Recovery during the other client's pipelined adds, or beside a second writer",
        "test_reused_address": "Recovery while a bookie's address leads to another bookie",
        "test_placement": "Placement policies accept and reject the same ensembles",
        "test_removals": "Recovery and decommissioning of the other kind of bookie",
        "test_over_replication": "Continued moves to an Apache bookie, and deletion of the moved replica",
    },
    "Autorecovery": {
        "test_autorecovery": "Apache AutoRecovery with bkctl bookies",
        "test_autorecovery_kills": "Resuming the other implementation's interrupted work",
        "test_autorecovery_pulsar": "Auditor election and resumption with Pulsar's metadata driver",
        "test_rolling_restart": "Rolling restarts and maintenance beside the Java auditor",
        "test_failed_directory": "Loss and replacement of a ledger directory under load",
        "test_lost_entries": "Split segments and records of accepted losses",
        "test_imports": "Unfinished and repeated imports, read by the Java client",
        "test_scrub": "Repair of corrupt replicas from an Apache bookie",
    },
    "Metadata": {
        "test_oxia": "Pulsar 5.0's client, bookie and autorecovery on a test double of Oxia",
        "test_metadata_clusters": "Cluster layouts, URIs and ledger ids",
        "test_metadata_bookies": "Bookie registrations and cookies",
        "test_metadata_ledgers": "Ledger metadata",
        "test_metadata_changes": "Changes by both implementations to ledgers in use",
        "test_metadata_files": "Metadata dump files",
        "test_event_history": "Java tools beside the history of events",
    },
    "Disks and configuration": {
        "test_disks": "Switching implementations on the same directories",
        "test_disks_bkctl_gc": "Garbage collection of the other implementation's files",
        "test_disks_java_tools": "Apache BookKeeper's GC and tools on bkctl's files; other storage classes",
        "test_disks_holes": "Apache BookKeeper's entry loggers and compactors on logs with holes",
        "test_disks_converted": "Index conversion to and from other storage classes",
        "test_configuration": "Configuration file syntax",
        "test_identities": "Bookie ids and addresses",
    },
    "Security": {
        "test_tls": "TLS with each type of key store, and rejected peers",
        "test_key_stores": "Key files and trust stores",
        "test_sasl": "Password and Kerberos authentication",
        "test_sasl_over_tls": "Authentication over TLS",
        "test_sasl_rejected": "Failed authentication",
        "test_certificate_roles": "Certificate roles",
        "test_secured_zookeeper": "ZooKeeper with authentication and ACLs",
    },
    "Tools and applications": {
        "test_admin_responses": "HTTP admin API: bookie and ledger routes",
        "test_autorecovery_responses": "HTTP admin API: autorecovery routes",
        "test_http_changes": "HTTP admin API: effects of the changing routes",
        "test_old_shell": "`bookkeeper shell` command lines",
        "test_migration_guide": "The migration guide with relative directories, and its rollback",
        "test_old_scripts": "Scripts that wrap `bookkeeper shell`",
        "test_streams": "DistributedLog streams in both directions",
        "test_pulsar_broker": "A Pulsar broker on bkctl bookies",
    },
}
"""Maps each section of the table to its test modules and their row titles."""


def claims() -> dict[str, tuple[str, list[str]]]:
    """Return {module: (title, test names)} for the test modules in the tree."""
    titles = {module: title for section in FEATURES.values() for module, title in section.items()}
    paths = {path.stem: path for path in _HERE.glob("test_*.py")}
    assert paths.keys() == titles.keys(), f"update FEATURES: {sorted(paths.keys() ^ titles.keys())}"
    return {module: (title, _test_names(paths[module])) for module, title in titles.items()}


def _test_names(path: Path) -> list[str]:
    return [
        node.name
        for node in ast.parse(path.read_text()).body
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith("test_")
    ]


def record(version: str, facts: dict[str, str], outcomes: Iterable[tuple[str, str, bool]]) -> None:
    """Record the (module, test, passed) of each case. Tests that did not run keep their earlier results."""
    tests: dict[str, dict[str, list[int]]] = {}
    for module, test, passed in outcomes:
        counts = tests.setdefault(module, {}).setdefault(test, [0, 0])
        counts[0] += passed
        counts[1] += 1
    path = RESULTS / f"{version}.json"
    before = json.loads(path.read_text())["tests"] if path.exists() else {}
    RESULTS.mkdir(parents=True, exist_ok=True)
    kept = before | {module: before.get(module, {}) | found for module, found in tests.items()}
    path.write_text(json.dumps({"facts": facts, "tests": kept}, indent=1))
