"""Lists valid and failing arguments for every changing command, on the cluster of `changing_fixtures`."""

from tests.unit.cli.changing_commands import ROWS

_CALLS = (
    "bookie flush",
    "gc pause",
    "gc release",
    "gc resume",
    "gc run",
    "scrub pause",
    "scrub resume",
    "scrub start",
)
_GENERATORS = [f"generate {name}" for name in ("alerts", "compose", "grafana", "image", "k8s", "systemd")]
_LOCAL = [f"cluster bookie {verb}" for verb in ("kill", "start", "stop")]
_OFFLINE = ("index compact", "index rebuild ledgers", "index rebuild locations", "journal replay")

VALID = {
    **dict.fromkeys(_CALLS, "a"),
    **dict.fromkeys(_GENERATORS, "--to {work}/new"),
    **dict.fromkeys(_LOCAL, "1"),
    **dict.fromkeys(_OFFLINE, "-c {work}/f.conf --yes"),
    "autorecovery start": "--timeout 5",
    "bench journal": "{work} -n 1",
    "bookie config reload": "a",
    "bookie log-level": "debug a",
    "bookie readonly": "on a",
    "bookie start": "-c {work}/missing.conf",  # so that a failing test starts no server
    "cluster bookie add": "",
    "cluster certificates": "h1 --dir {work}/new",
    "cluster down": "",
    "cluster rolling-restart": "a --exec {work}/restart-{{bookie}} --yes",
    "cluster up": "--dir {work}/new --timeout 5",
    "context accept": "old",
    "context add": "new {uri}",
    "context rm": "old",
    "context set": "old tlsClientAuthentication=true",
    "context use": "old",
    "demo": "--timeout 5",
    "disk offline": "a {work}/disk --yes",
    "disk online": "a {work}/disk",
    "gc accept-store": "--yes",
    "index convert": "--to db -c {work}/f.conf --yes",
    "index rebuild files": "1 -c {work}/f.conf --yes",
    "metadata backup": "{work}/new.gz",
    "metadata repair-migration": "",
    **{name: row.words for name, row in ROWS.items()},
}

_ON_FILES = (
    "convert-to-db-storage",
    "convert-to-interleaved-storage",
    "rebuild-db-ledger-locations-index",
    "rebuild-db-ledgers-index",
    "regenerate-interleaved-storage-index-file -ledgerIds 1",
)
_OF_BOOKIE = (
    *_ON_FILES,
    "bookieformat -n -f",
    "bookiesanity",
    "updatecookie -d force",
    "updateledgers -b ip",
)
_OF_CLUSTER = (
    "autorecovery -d",
    "cookie_create f -cf {work}/f.cookie",
    "cookie_delete f",
    "cookie_update f -cf {work}/f.cookie",
    "decommissionbookie -bookieid f",
    "deleteledger -l 1 -f",
    "forceauditchecks -calc",
    "initnewcluster",
    "ledgermetadata -l 1 -restorefromfile {work}/1.dump",
    "lostbookierecoverydelay -s 1",
    "metaformat -n -f",
    "nukeexistingcluster -p /ledgers -f",
    "readledger -l 1 -r",
    "recover f -f",
    "simpletest",
    "triggeraudit",
    "updateBookieInLedger -sb f -db e",
)
# Whole command lines, because -conf precedes the name of a command.
SHELL_VALID = {
    **{f"shell {words.split()[0]}": f"shell -conf {{work}}/f.conf {words}" for words in _OF_BOOKIE},
    **{f"shell {words.split()[0]}": f"shell {words}" for words in _OF_CLUSTER},
}

NO_CLUSTER = "-u sqlite://{work}/missing.db"
_PASSWORD = "--password-file {work}/entries"
_NO_PASSWORD = "--password-file {work}/missing"
_NO_CONF = "-c {work}/missing.conf --yes"
_RECOVERIES = [
    "99 --yes",
    "3 99 --yes",
    f"3 --yes {_PASSWORD}",
    f"3 --yes {_NO_PASSWORD}",
    "3 --yes --columns error",
]
_INPUT = "--entry-per file {work}/entries"

# The real run fails with each of these. A command on a cluster is also tried with NO_CLUSTER.
FAILING = {
    **{name: ["nobody", "f nobody"] for name in _CALLS},
    **{name: ["--to {work}/entries/below"] for name in _GENERATORS},
    **{name: ["1", "9"] for name in _LOCAL},
    **{name: [_NO_CONF] for name in _OFFLINE},
    "autorecovery audit": ["", "--check all --columns auditor_since"],
    "autorecovery delay": ["0.5"],
    "autorecovery off": [],
    "autorecovery on": [],
    "autorecovery replicate": ["99"],
    "autorecovery verify": ["99 --clear-healthy"],
    "bookie config set": ["gcWaitTime=never -c {work}/f.conf"],
    "bookie decommission": ["nobody --yes", "f nobody --yes", "a b c d --yes", "a --if-down --yes"],
    "bookie expand": [_NO_CONF],
    "bookie format": ["-c {work}/f.conf --confirm wrong"],
    "bookie layout finalize": [_NO_CONF],
    "bookie layout rollback": ["-c {work}/o.conf --confirm wrong"],
    "bookie layout upgrade": [_NO_CONF],
    "bookie config reload": ["nobody", "a --pid 7"],
    "bookie log-level": ["debug nobody"],
    "bookie maintenance start": ["nobody", "a b c"],
    "bookie maintenance stop": ["d --all"],
    "bookie ping": ["--write", "nobody -n 1 --write"],
    "bookie probe": ["nobody --write"],
    "bookie readonly": ["on nobody"],
    "bookie recover": ["nobody --yes", "f --ledger 99 --yes", "a d e --ledger 1 --yes"],
    "cluster bookie add": [""],
    "cluster certificates": ["h1 authority --dir {work}/new", "h1 --client me=a/b --dir {work}/new"],
    "cluster down": ["--dir {work}/f"],
    "cluster init": ["-u nonsense", "-u sqlite://{work}/missing/new.db", "-u sqlite://{work}/entries"],
    "cluster nuke": ["--confirm wrong"],
    "cluster rebalance": [],
    "cluster rolling-restart": ["nobody --exec {work}/restart-{{bookie}} --yes"],
    "cluster self-test": [],
    "context accept": ["nothing", "old another-id"],
    "context add": ["old {uri}", "new nonsense"],
    "context rm": ["old nothing"],
    "context set": ["nothing tlsClientAuthentication=true", "old tlsClientAuthentication=perhaps"],
    "context use": ["nothing"],
    "cookie create": ["a --file {work}/f.cookie"],
    "cookie delete": ["nobody --yes"],
    "cookie rename": ["a g -c {work}/g.conf --yes"],
    "cookie update": ["g --file {work}/g.cookie --yes"],
    "disk offline": ["nobody {work}/disk --yes"],
    "disk online": ["nobody {work}/disk"],
    "gc accept-store": [],
    "index convert": ["--to nothing -c {work}/f.conf"],
    "index rebuild files": [f"1 {_NO_CONF}"],
    "ledger accept-loss": ["99 --confirm 99", "1 --confirm 2", "1 99 --confirm 2", "1 99 --confirm 1"],
    "ledger create": ["-E 9", "-E 1 -Q 2", "--id 1"],
    "ledger delete": ["99 --confirm 1", "1 99 --confirm 2", "1 --confirm 2"],
    "ledger fence": _RECOVERIES,
    "ledger import": ["{work}/entries", "{work}/1.tar -E 9", "{work}/1.tar -E 1 -Q 2"],
    "ledger recover": _RECOVERIES,
    "ledger write": ["1", "3", "99", "-E 9", "--id 1", f"1 {_INPUT}"],
    "log bind": ["/ledgers/inside", "relative"],
    "log recover": ["missing", "orders --namespace /missing"],
    "log create": ["good .bad", "good --namespace /missing"],
    "log delete": ["nothing --confirm nothing", "orders --confirm wrong"],
    "log subscribers": [
        "nothing --set me=1,0,0",
        "orders --set a/b=1,0,0",
        "orders --set me=2,0,0 --forget nobody --yes",
    ],
    "log truncate": ["nothing --before 2,0,0", "orders --before 2,0,0 --confirm wrong"],
    "log write": [
        f".bad {_INPUT}",
        f"new {_INPUT} -E 1 -Q 2",
        f"new {_INPUT} -E 9",
        "new --namespace /missing",
    ],
    "metadata backup": ["{work}/entries", "{work}/missing/new.gz", "--to {work}/missing/below"],
    "metadata format": ["--confirm wrong"],
    "metadata import": ["1 {work}/entries --yes"],
    "metadata repair-migration": [""],
    "metadata replace-bookie": ["f d --yes", "f f --yes"],
    "metadata restore": ["{work}/entries --yes", "{work}/backup.gz --yes --columns reason"],
    "rack delete": ["c --yes"],
    "rack set": ["/a/b/c a --yes"],
    "undo apply": ["nothing --yes", "{run} --yes --columns nodes"],
}
