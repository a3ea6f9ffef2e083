"""The budget of sequential round trips of every command that uses a cluster.

`DistantCluster.words` replaces the words in braces, most of them with lists that grow with the cluster.
"""

from typing import NamedTuple

from tests.sim.distance.cluster import DistantCluster


class Budget(NamedTuple):
    """The round trips that a command may take.

    `before` prepares the cluster. `sequential` is the reason why items must be handled one at a time.
    """

    trips: int
    line: str
    before: tuple = ()
    code: int = 0
    scans: int = 1
    sequential: str = ""


STOP, MARK = DistantCluster.stop_bookies, DistantCluster.mark_ledgers
BACKUP = "metadata backup {work}/backup.gz"
DELAY = "autorecovery delay 3600"
DELETE = "ledger delete {ledgers} --confirm {count}"
INDEX = tuple(f"index rebuild {kind} -c {{work}}/lost.conf --yes" for kind in ("ledgers", "locations"))
RECOVER = "bookie recover lost --yes"

# It plans, checks again under its reservation, and must find no ledger before and after the deletion.
DECOMMISSION_SCANS = 4
RECHECKED = 2  # the plan may be outdated after the prompt

BUDGETS = (
    Budget(999, "cluster status", code=10),
    Budget(999, "cluster df"),
    Budget(999, "cluster self-test", code=9),
    Budget(999, "cluster rebalance --yes"),
    Budget(999, "cluster rolling-restart --exec 'true {{bookie}}' --dry-run"),
    Budget(999, "cluster wait-healthy --code METADATA_UNREACHABLE"),
    Budget(999, "cluster nuke --confirm {instance_id}", (STOP,)),
    Budget(999, "cluster init"),
    Budget(999, "cluster info"),
    Budget(999, "health", code=10),
    Budget(999, "health --detail", (MARK,), code=10),
    Budget(999, "top --once"),
    Budget(999, "events"),
    Budget(999, "bookie config get --bookie b0"),
    Budget(999, "bookie config diff --bookie b0 --against b1", code=10),
    Budget(999, "bookie config reload {bookies}", code=9),
    Budget(999, "bookie list"),
    Budget(999, "bookie list --lost"),
    Budget(999, "bookie show b0"),
    Budget(999, "bookie why-readonly {bookies}"),
    Budget(999, "bookie probe b0 --write"),
    Budget(999, "bookie ping {bookies} --count 1"),
    Budget(999, "bookie du -c {work}/lost.conf", INDEX),
    Budget(999, "bookie maintenance start b3", (DELAY,)),
    Budget(999, "bookie maintenance stop {bookies}", (DELAY, "bookie maintenance start b3")),
    Budget(999, "bookie maintenance list"),
    Budget(999, "bookie ok-to-stop b3"),
    Budget(999, "bookie ok-to-stop {bookies}", code=10),
    Budget(999, "bookie readonly on {bookies}"),
    Budget(999, "bookie decommission lost --dry-run"),
    Budget(999, "bookie decommission lost --yes", scans=DECOMMISSION_SCANS),
    Budget(999, "bookie recover lost --yes"),
    Budget(
        999,
        "bookie expand -c {work}/lost.conf --ledgers {work}/lost/ledgers --ledgers {work}/more --yes",
        INDEX,
        code=4,
    ),
    Budget(999, "bookie log-level warning {bookies}"),
    Budget(999, "bookie flush {bookies}"),
    Budget(999, "bookie init --bookie-id new --journal {work}/j --ledgers {work}/l"),
    Budget(999, "bookie layout upgrade -c {work}/lost.conf --yes"),
    Budget(999, "bookie layout finalize -c {work}/lost.conf --yes"),
    Budget(999, "bookie layout rollback -c {work}/lost.conf --confirm lost", code=8),
    Budget(999, "bookie format -c {work}/lost.conf --delete-cookie --confirm lost", (RECOVER,)),
    Budget(999, "ledger list"),
    Budget(999, "ledger list --count"),
    Budget(999, "ledger show {ledgers}"),
    Budget(999, "ledger create"),
    Budget(999, "ledger write"),
    Budget(999, "ledger read 10002"),
    Budget(999, "ledger tail 10002"),
    Budget(999, "ledger delete {ledgers} --confirm {count}"),
    Budget(999, "ledger fence {open} --yes"),
    Budget(999, "ledger recover {open} --yes"),
    Budget(999, "ledger diagnose 10003"),
    Budget(999, "ledger verify {ledgers}"),
    Budget(999, "ledger replicas 10002"),
    Budget(999, "ledger owner {ledgers}"),
    Budget(999, "ledger export {ledgers} --to {work}/ledgers.tar"),
    Budget(
        999,
        "ledger import {work}/ledgers.tar --new-ids",
        ("ledger export {ledgers} --to {work}/ledgers.tar",),
    ),
    Budget(999, "ledger lac 10003"),
    Budget(999, "ledger accept-loss {damaged} --dry-run"),
    Budget(999, "log write orders"),
    Budget(999, "log read orders"),
    Budget(999, "log read orders --subscriber new"),
    Budget(999, "log tail orders -n {count}"),
    Budget(999, "log truncate orders --before {count},0,0 --unread-too --confirm orders"),
    Budget(999, "log lag"),
    Budget(999, "log lag {streams}"),
    Budget(999, "log subscribers orders"),
    Budget(999, "log verify orders"),
    Budget(999, "log recover orders"),
    Budget(999, "log bind /other"),
    Budget(999, "log create {new_streams}"),
    Budget(999, "log list"),
    Budget(999, "log show orders"),
    Budget(999, "log delete orders --confirm orders"),
    Budget(999, "autorecovery on", ("autorecovery off",)),
    Budget(999, "autorecovery off"),
    Budget(999, "autorecovery status", (MARK,)),
    Budget(999, "autorecovery auditor"),
    Budget(999, "autorecovery audit --check all"),
    Budget(999, "autorecovery delay 60"),
    Budget(999, "autorecovery list", (MARK,)),
    Budget(999, "autorecovery workers", (MARK,)),
    Budget(999, "autorecovery verify", (MARK,), code=7),
    Budget(999, "autorecovery replicate {damaged} --yes", (MARK,)),
    Budget(999, "rack show"),
    Budget(999, "rack set /other {bookies} --yes"),
    Budget(999, "rack delete {bookies} --yes"),
    Budget(999, "rack check", code=10),
    Budget(999, "gc status"),
    Budget(999, "gc run {bookies}"),
    Budget(999, "gc pause {bookies}"),
    Budget(999, "gc resume {bookies}"),
    Budget(999, "gc accept-store --yes"),
    Budget(999, "gc release {bookies} --dry-run"),
    Budget(999, "gc explain -c {work}/lost.conf", INDEX),
    Budget(999, "disk list"),
    Budget(999, "disk offline b0 {work}/b0/ledgers --force --yes", code=4),
    Budget(999, "disk online b0 {work}/b0/ledgers"),
    Budget(999, "scrub status"),
    Budget(999, "scrub start {bookies}"),
    Budget(999, "scrub pause {bookies}"),
    Budget(999, "scrub resume {bookies}"),
    Budget(999, "metadata backup {work}/backup.gz"),
    Budget(
        999, "metadata restore {work}/backup.gz --yes", (STOP, BACKUP, "cluster nuke --confirm {instance_id}")
    ),
    Budget(999, "metadata restore {work}/backup.gz --only ledger --yes", (BACKUP, DELETE), scans=RECHECKED),
    Budget(999, "metadata diff {work}/backup.gz", (BACKUP,)),
    Budget(999, "metadata verify"),
    Budget(999, "metadata ls /ledgers/cookies"),
    Budget(999, "metadata get 10002"),
    Budget(999, "metadata tree /"),
    Budget(999, "metadata stats"),
    Budget(999, "metadata export 10002 {work}/dump"),
    Budget(999, "metadata import 10002 {work}/dump --yes", ("metadata export 10002 {work}/dump", DELETE)),
    Budget(999, "metadata replace-bookie lost b3 --yes", code=9),
    Budget(999, "metadata format --confirm {instance_id}", (STOP,)),
    Budget(999, "undo list", (DELETE,)),
    Budget(999, "undo show {run}", (DELETE,)),
    Budget(999, "undo apply {run} --yes", (DELETE,)),
    Budget(999, "pulsar topics"),
    Budget(999, "pulsar show tenant/space0/topic"),
    Budget(999, "pulsar why tenant/space0/topic"),
    Budget(999, "pulsar show tenant/space0/wide"),
    Budget(999, "pulsar why tenant/space0/wide"),
    Budget(999, "pulsar orphans"),
    Budget(999, "pulsar missing"),
    Budget(999, "bench smoke --entries 3"),
    Budget(999, "doctor cookie -c {work}/lost.conf"),
    Budget(999, "entrylog live 0 -c {work}/lost.conf"),
    Budget(999, "cookie list"),
    Budget(999, "cookie show b0"),
    Budget(999, "cookie diff -c {work}/lost.conf"),
    Budget(
        999, "cookie create lost --file {work}/lost/journal/current/VERSION", ("cookie delete lost --yes",)
    ),
    Budget(999, "cookie update lost --file {work}/lost/journal/current/VERSION --yes"),
    Budget(999, "cookie delete lost --yes"),
    Budget(999, "cookie generate -c {work}/lost.conf"),
    Budget(
        999,
        "cookie rename lost renamed -c {work}/lost.conf --yes",
        ("bookie config set bookieId=renamed -c {work}/lost.conf --yes",),
        scans=RECHECKED,
    ),
    Budget(999, "shell listbookies -a"),
    Budget(999, "shell bookieinfo"),
    Budget(999, "shell whatisinstanceid"),
    Budget(999, "shell cookie_get b0"),
    Budget(999, "shell clusterinfo"),
    Budget(999, "shell endpointinfo -b b0"),
    Budget(999, "shell initnewcluster", code=8),
    Budget(999, "shell deleteledger -l 10002 -f"),
    Budget(999, "shell metaformat -n -f", (STOP,)),
    Budget(999, "shell nukeexistingcluster -p /ledgers -f", (STOP,)),
    Budget(
        999,
        "shell cookie_create lost --cookie-file {work}/lost/journal/current/VERSION",
        ("cookie delete lost --yes",),
    ),
    Budget(999, "shell cookie_update lost --cookie-file {work}/lost/journal/current/VERSION"),
    Budget(999, "shell cookie_delete lost"),
    Budget(999, "shell cookie_generate new -j /j -l /l --output-file {work}/cookie"),
    Budget(999, "shell -conf {work}/lost.conf updatecookie --list"),
    Budget(999, "shell listledgers --meta"),
    Budget(999, "shell ledgermetadata -l 10002"),
    Budget(999, "shell readledger -l 10002"),
    Budget(999, "shell -conf {work}/lost.conf activeledgers -l 0"),
    Budget(
        999,
        "shell -conf {work}/lost.conf initbookie",
        (RECOVER, "bookie format -c {work}/lost.conf --delete-cookie --confirm lost"),
    ),
    Budget(999, "shell -conf {work}/lost.conf bookieformat -n -f --deleteCookie", (RECOVER,)),
    Budget(999, "shell simpletest -n 3"),
    Budget(999, "shell -conf {work}/b0.conf bookiesanity"),
    Budget(999, "shell recover lost -f"),
    Budget(999, "shell decommissionbookie -bookieid lost", scans=DECOMMISSION_SCANS),
    Budget(999, "shell updateBookieInLedger --srcBookie lost --destBookie b3 --updatespersec 100000", code=9),
    Budget(999, "shell autorecovery --disable"),
    Budget(999, "shell whoisauditor"),
    Budget(999, "shell triggeraudit", (DELAY,)),
    Budget(999, "shell forceauditchecks -calc"),
    Budget(999, "shell lostbookierecoverydelay -s 60"),
    Budget(999, "shell listunderreplicated --printmissingreplica --printreplicationworkerid", (MARK,)),
    Budget(999, "shell queryautorecoverystatus", (MARK,)),
)

# The commands that accept a cluster, but have no budget, by the reason.
EXEMPT = {
    "It manages processes on this machine.": (
        "cluster down",
        *(f"cluster bookie {verb}" for verb in ("add", "kill", "logs", "start", "stop")),
    ),
    "It runs until it is stopped.": ("autorecovery start", "bookie start", "exporter"),
    "It generates the requested load.": ("bench bookie", "bench read", "bench tail", "bench write"),
    "It runs commands that have their own budgets.": ("debug bundle", "repl", "shell updateledgers"),
    "It reads only the settings.": (
        "bookie config lint",
        "bookie id",
        "context show",
        "generate k8s",
        "shell help",
    ),
    "It needs Oxia, whose driver cannot run in virtual time.": (
        "metadata check-migration",
        "metadata repair-migration",
    ),
    "It works on the files of a stopped bookie.": (
        "shell check-db-ledgers-index",
        "shell convert-to-db-storage",
        "shell convert-to-interleaved-storage",
        "shell lastmark",
        "shell ledger",
        "shell listfilesondisc",
        "shell localconsistencycheck",
        "shell readjournal",
        "shell readlog",
        "shell readlogmetadata",
        "shell rebuild-db-ledger-locations-index",
        "shell rebuild-db-ledgers-index",
        "shell regenerate-interleaved-storage-index-file",
    ),
}
