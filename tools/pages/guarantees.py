"""Generates docs/guarantees.md."""

from tests.faults.cases import SECTIONS

_HEAD = """\
# Guarantees

bkctl makes four promises:

1. **An acknowledged entry is on disk.** An add is acknowledged only after an ack quorum of bookies has synced
   the entry. If the ledger uses [deferred sync](concepts.md#deferred-sync), this holds only once the writer
   has forced it.
2. **An acknowledged entry stays readable** until its ledger is deleted. If too many of its bookies are
   unavailable, reads and recoveries fail. They never truncate the ledger.
3. **All readers agree.** They see the same entries and, once the ledger is closed, the same end.
4. **A recovery stops the old writer.** After a ledger has been recovered, its writer cannot add entries.

The tables below show what happens under each kind of fault. The last column is the number by which you can
[find its tests](#how-the-guarantees-are-tested). The sections after the tables describe where the protection
ends, and the [design](../DESIGN.md#invariants) lists the underlying invariants.

[Concepts](concepts.md) explains the terms. These are the ones that the tables rely on most:

| Term | Meaning |
|---|---|
| Ack quorum | The number of bookies that must sync an entry before its add is acknowledged |
| Ensemble change | A writer replaces one of its bookies, and records that in the metadata store. |
| Recovery | A client *fences* a ledger, so that the bookies reject its writer, finds its end, and closes \
it. |
| Deny | A bookie responds "no such entry". A recovery takes enough denials as the end of the ledger, so a \
bookie that may have lost the entry responds "unknown" instead. |
| Group commit | The journal records that one sync makes durable together |
| Checkpoint | A bookie flushes its entries to the entry logs. It then records the journal position from \
which a restart must *replay* the journal, the *log mark*. |
| Stop check | The check of whether a bookie can be stopped without making an entry unreadable or blocking \
a writer |
"""
_TAIL = """
## Reused addresses

An address can pass from one bookie to another, for example while DNS still returns the record of a deleted
pod. A client that means to reach bookie A then reaches bookie B. B has never stored A's entries and would
deny them, which could make a recovery truncate the ledger.

**A bkctl client** therefore asks for the bookie id and the cluster on each new connection. Apache BookKeeper
and bkctl 0.4 or earlier cannot give this proof of identity. A bookie's registration shows whether it can, so
the protection depends on both bookies:

| Bookie A, which the client wants | Bookie B, which responds | Does the client count B's responses? |
|---|---|---|
| Any | Proves that it is B | No |
| Is registered as able to give the proof | Gives no proof | No |
| Is not registered | Gives no proof | Not in a recovery, and not if A's last known registration promised \
a proof |
| Is registered as unable to give the proof | Gives no proof | Yes, because the client cannot distinguish \
B from A |

**Java clients and bkctl 0.4** never ask for the proof, and no client asks a bookie of Apache BookKeeper
before 4.11. If a client has not asked, a bkctl bookie takes a precaution of its own. Before it denies an
entry to the read of a recovery, it checks that the ledger's metadata names it as a bookie of that entry. If
not, it responds "unknown", and the recovery fails instead of truncating the ledger. It does the same if the
metadata store does not respond within 4 s, and the recovery must then be repeated.

For those clients, these cases remain unprotected:

- B is an Apache bookie, or runs bkctl 0.4 or earlier.
- A and B both store the entry, so that B's denial or acknowledgement is counted twice.
- B stores entries that a recovery writes for A. Autorecovery later restores A's missing replicas.
- B belongs to another cluster, and has a ledger with the same id and password, or has deleted one within the
  last minute. An existing ledger is then fenced.
- The Java client is so old that the reads of its recovery do not fence, or `bkctl.checkFirstAdds` is `false`.

TLS with host name verification protects every client, if each bookie has a certificate for its own name.

## Storage fault model

A bookie denies an entry only if its directories have proved that they hold everything that it has
acknowledged. The guarantees hold even though any journal, ledger or index volume may:

- fail, fill up, disappear, or return corrupt data;
- keep any subset of the sectors that were not synced when the power failed;
- be mounted in the place of another volume, or come back after it was replaced;
- go back to an earlier state, alone or together with the other volumes.

bkctl does assume that a completed sync is durable, that a sector of 512 bytes is written atomically, and that
a snapshot shows one instant of its volume.

A volume that has gone back to an earlier state has been *rolled back*. The bookie detects that from its
[directory labels](admin/disks.md#swapped-and-stale-disks), except in these cases:

| The rollback | Writes that can be missing without notice |
|---|---|
| The bookie crashed, and the snapshot was taken after its last update of the labels | At most those of \
the last 10 s |
| The same, while one of the bookie's disks was full | Those since the last checkpoint before the disk \
filled up |
| All volumes go back, and the bookie had stopped during an outage of the metadata store | Those since the \
outage began |
| All volumes go back, and the metadata store goes back at least as far | All since the snapshot |
| The snapshot was taken while Apache BookKeeper, a release without labels or an offline repair was using \
the volumes | Those of that run |

If you know of such a rollback, delete `current/bkctl-label` in the journal directories before you start the
bookie. It then puts all ledgers in [limbo](admin/troubleshooting.md#limbo), and copies what it lacks from
other bookies. If the directories have no labels, start the bookie on empty directories instead.

A bookie recognizes a partly written group commit by the journal's *commit records*. The journals of Apache
BookKeeper and of older releases of bkctl have none. When a bookie replays such a journal, it stores a partly
written entry if that entry has no digest, and a corrupt id can hide an entry. Stop such a bookie cleanly
before you replace its software.

## How the guarantees are tested

Each case has tests that inject its fault. For the case F18, `python -m tests.faults.cases F18` lists the
tests, and `pytest -k F18` runs those that carry its marker. `make torture` runs the tests that use real
processes. Two exhaustive tests add to these:

- `python -m benchmarks.measurements.crash_points` cuts the power at every disk operation in turn. It restarts the
  bookie from each of five states in which the disk could be left, which makes 4,200 restarts.
- `BKCTL_FULL_DISK_CYCLES=10 pytest -s tests/integration/test_full_disk.py` fills and frees a disk of 64 MiB
  ten times under one bookie, which becomes writable again after 1 to 7 s.

<!-- Generated by `make faults-page` from tests/faults/cases.py. -->
"""


def page() -> str:
    """Return the text of docs/guarantees.md."""
    parts = [_HEAD]
    for title, cases in SECTIONS.items():
        parts.append(f"\n## {title}\n\n| Fault | Guarantee | Case |\n|---|---|---|\n")
        parts += [f"| {happens} | {holds} | {case} |\n" for case, (happens, holds) in cases.items()]
    return "".join([*parts, _TAIL])


if __name__ == "__main__":
    print(page(), end="")
