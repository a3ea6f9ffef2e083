"""Generates docs/compatibility.md: `python -m tests.interop.matrix > docs/compatibility.md`.

The table has a row for each test module and a column for each release of Apache BookKeeper. Each run of
`make interop` leaves its results in the cache, and the table counts only tests that ran.
"""

import ast
import json
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from tests.upstream import page as upstream_page

_HERE = Path(__file__).parent
RESULTS = _HERE.parent.parent / ".cache" / "interop" / "results"

FEATURES = {
    "Java client with bkctl bookies": {
        "test_java_client": "Adds and reads over protocols v2 and v3",
        "test_java_client_tailing": "Tailing, forcing, fencing and recovery",
        "test_java_client_failures": "Killed, paused and read-only bookies",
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
        "test_mixed_recovery": "Recovery during the other client's pipelined adds",
        "test_reused_address": "Recovery while a bookie's address leads to another bookie",
        "test_placement": "Placement policies accept and reject the same ensembles",
        "test_removals": "Recovery and decommissioning of the other kind of bookie",
        "test_over_replication": "Deletion of a replica after verification against an Apache bookie",
    },
    "Autorecovery": {
        "test_autorecovery": "Apache AutoRecovery with bkctl bookies",
        "test_autorecovery_kills": "Resuming the other implementation's interrupted work",
        "test_autorecovery_pulsar": "Auditor election and resumption with Pulsar's metadata driver",
        "test_rolling_restart": "Rolling restarts and maintenance beside the Java auditor",
        "test_failed_directory": "Loss and replacement of a ledger directory under load",
        "test_lost_entries": "Split segments and records of accepted losses",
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
        "test_old_shell": "`bookkeeper shell` command lines",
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


_HEAD = """\
# Compatibility

bkctl's bookies, clients, metadata and disks interoperate with those of Apache BookKeeper 4.x.
[Migration](admin/migration.md) describes how to switch between them.

## Tested versions

`make interop` tests bkctl against released versions of Apache BookKeeper. Each number is the count of passing
tests. Releases of bkctl before 0.4.0 passed their tests against 4.18.0, and a part of them against 4.17.3 and
4.16.6, which lack some features.
"""
_TAIL = """
## Differences from Apache BookKeeper

- **Authentication.** Only Apache BookKeeper's own providers are supported. Certificate revocation lists are
  not supported, and a bookie that is configured to use them does not start.
- **TLS.** A bookie does not start with a key that does not match its certificate, or with an RSA key of fewer
  than 2048 bits. Clients verify host names by default.
- **Placement.** With a custom policy or resolver class, or a failing rack script,
  [no bookie is chosen](admin/placement.md#settings-that-cannot-be-honoured).
- **Storage.** The directories of `SortedLedgerStorage` and `InterleavedLedgerStorage` must be
  [converted](admin/migration.md#replace-an-apache-bookie) first. The conversion is reversible.
- **Metadata.** etcd is not supported. The [Oxia driver](admin/oxia.md) is tested with Oxia 0.17.1.
  Apache BookKeeper cannot read bkctl's SQLite store.
- **Autorecovery.** Apache AutoRecovery works with bkctl's bookies and alongside `bkctl autorecovery`, also
  with Pulsar's metadata driver. Without bkctl, processes with and without that driver elect one auditor each.
- **Ledger ids.** Ids of more than ten digits are rejected if the cluster's layout has short ids, because the
  Java client would truncate them.
- **Entries.** A bookie rejects an entry that is shorter than the 32-byte header. No client sends one.
- **Metrics.** Only Prometheus is supported, not Codahale or JMX.
- **Components.** The table service and `extraServerComponents` are not implemented.

The references for [settings](reference/settings.md#other-apache-bookkeeper-keys), the
[HTTP API](reference/http.md), the [shell](reference/shell.md) and [bookie ids](reference/bookie-ids.md) list
further differences.

## DistributedLog

- **Compression** is `none` or `lz4`. The Java writer accepts any other name, and then stores nothing.
- **Retention.** Java writers delete log segments after 72 hours, even if they are unread. Set their
  `logSegmentRetentionHours` to 0 for shared streams. bkctl deletes nothing by default.
- **Empty log segments.** Java deletes a log segment whose writer died before its first record, and reuses its
  number, so Java readers may skip the new one. bkctl keeps the log segment and never reuses a number.
- **Concurrent recovery.** A Java reader that opens a ledger while any client recovers it may skip its last
  records, because `LedgerOpenOp` then uses the bookies' LAC. Only a new reader returns them.
- **`ReadCancelledException`.** A Java reader may fail at the end of any log segment, because two threads of
  `ReadAheadEntryReader` both advance. `numWorkerThreads=1` avoids this.
- **Subscribers.** The stored position is the last processed record. Java readers resume with that record, and
  bkctl readers after it.
- **Passwords.** `BKCTL_LEDGER_PASSWORD`, or `shape=LedgerShape(password=…)`, corresponds to `digestPw`.
- **Federated namespaces.** bkctl creates no streams in them. Streams beyond the first 15,000 are in separate
  namespaces, such as `PATH/.subnamespaces/NS_0000000000`.
- **Access control lists** are ignored, as in the Java library.
- **Size limit.** The record sets of one entry may expand to 32 MiB and 270,000 records in total. A larger
  entry is reported as corrupt. bkctl's writer never produces one.
- **Log segments of version 1,** which have no sequence numbers, cannot be read.

## Pulsar

`make pulsar` runs the brokers of Pulsar 4.2.4 and 5.0.1 on bkctl bookies. An application uses batches,
chunks, partitions, schemas, transactions, compaction, delayed messages and `seek`. On 5.0 it also splits,
merges and migrates scalable topics. The test then kills bookies and the broker under load and replaces a
bookie, and checks that every acknowledged message is at its reported position. The first configuration also
compares the `bkctl pulsar` commands with the broker, and plants orphaned and missing ledgers for them.

| Configuration | Bookies | Write quorum, ack quorum | Protocol |
|---|---|---|---|
| `v2-3/3/2` | 3 | 3, 2 | v2 |
| `v2-3/2/2` | 3 | 2, 2 | v2 |
| `v3-3/3/2` | 3 | 3, 2 | v3 |
| `v3-3/2/2` | 3 | 2, 2 | v3 |
| `mixed` | 2 bkctl and 2 Apache | 3, 2 | v2 |

`make pulsar RELEASES=5.0 WORLDS=mixed` runs one configuration on one release. Pulsar 5.0 needs a JDK 21 or
newer. A failed run keeps its directory with all logs and data.

`make pulsar-migration` runs two [migrations to Oxia](admin/oxia-migration.md) under load, with a
5.0.1 broker, one Apache bookie and two of bkctl's. The first one fails, and the second one completes. After
each, it checks every acknowledged message and that all bookies are registered. Oxia is a test double,
unless `OXIA=PATH` names an executable. [Oxia](admin/oxia.md#test-with-a-real-server) lists what has passed
on a real server.

## Python

bkctl supports CPython 3.11 to 3.14. Its dependency `rocksdict` has no distribution for 3.15.

## macOS

All dependencies have packages for macOS 11 and later, on Apple and Intel CPUs, but bkctl has not been run on
a real Mac. The commands, `bkctl cluster up` and `bkctl demo` work on Linux when the functions that macOS
lacks are removed. Use macOS only for development.

- Syncs use `F_FULLFSYNC`, which flushes the drive's cache and is slower than a sync on Linux. A bookie does
  not start on a file system that rejects it, such as a network share.
- RocksDB's own syncs do not flush that cache, so bkctl flushes it after each index sync.
- `bkctl doctor` and the metrics omit the values that only Linux provides.

<!-- Generated by `make interop-table` from tests/interop/matrix.py. -->
"""


def render(runs: dict[str, Any]) -> str:
    """Return the page. `runs` maps each version to the data that `record` stored."""
    versions = sorted(runs, key=lambda version: [int(number) for number in version.split(".")], reverse=True)
    rows = [f"| Feature | {' | '.join(versions)} |", "|---" + "|---:" * len(versions) + "|"]
    found = claims()
    for section, modules in FEATURES.items():
        rows.append(f"| **{section}** |" + " |" * len(versions))
        for module in modules:
            title, tests = found[module]
            cells = [_cell(tests, runs[version]["tests"].get(module, {})) for version in versions]
            rows.append(f"| {title} | {' | '.join(cells)} |")
    made_with = ", ".join(f"{name} {value}" for name, value in runs[versions[0]]["facts"].items())
    return "\n".join(
        [_HEAD, *rows, "", f"The tests ran with {made_with}.", "", upstream_page.render() + _TAIL]
    )


def _cell(tests: list[str], ran: dict[str, list[int]]) -> str:
    """Format the number of tests that passed in all their cases."""
    hold = [ran[test][0] == ran[test][1] for test in tests if test in ran]
    if not hold:
        return "not run"
    return str(len(hold)) if all(hold) else f"**{sum(hold)} of {len(hold)}**"


if __name__ == "__main__":
    sys.stdout.write(render({path.stem: json.loads(path.read_text()) for path in RESULTS.glob("*.json")}))
