"""Generates docs/compatibility.md."""

import json
import sys
from typing import Any

from tests.interop.matrix import FEATURES, RESULTS, claims
from tools.pages import upstream as upstream_page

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
