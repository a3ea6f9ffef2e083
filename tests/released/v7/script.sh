#!/bin/sh
# A script for what version 7 added: sh script.sh, in an empty directory, with `bkctl` and `python` on PATH.
set -eu

fail() { echo "script.sh: $*" >&2; exit 1; }

same() { test "$1" = "$2" || fail "expected '$1', got '$2'"; }

ends_with() { # CODE COMMAND...
  wanted=$1; shift; code=0
  "$@" >ended.out 2>ended.err || code=$?
  test "$code" = "$wanted" || fail "expected exit code $wanted, got $code: $*: $(cat ended.err)"
}

item() { # EXPRESSION: of the first item of a JSON document
  python -c 'import json, sys; it = json.load(sys.stdin)["items"][0]; print(eval(sys.argv[1]))' "$1"
}

export BKCTL_METADATA_URI="sqlite://$PWD/metadata.db" XDG_CONFIG_HOME="$PWD/config" XDG_STATE_HOME="$PWD/state"
bkctl cluster init -o name >cluster

cat >bk_server.conf <<END
bookieId=b1
bookiePort=0
advertisedAddress=127.0.0.1
allowLoopback=true
journalDirectory=journal
ledgerDirectories=ledgers-1,ledgers-2
journalPreAllocSizeMB=1
dbStorage_writeCacheMaxSizeMb=8
diskUsageThreshold=0.999
diskUsageWarnThreshold=0.999
END
mkfifo ready
bkctl bookie start -c bk_server.conf --set bkctl.sharedDisk=true >ready 2>bookie.log &
bookie=$!
trap 'kill -9 $bookie 2>/dev/null || true' EXIT
read -r word id at address <ready || fail "$(cat bookie.log)"
same "ready b1 at" "$word $id $at"

# A running bookie applies a changed file.
bkctl bookie config set diskCheckInterval=5000 -c bk_server.conf >changed 2>notes
same diskCheckInterval "$(bkctl bookie config reload --pid $bookie -o json 2>notes | item 'it["applied"][0]')"

# While deletions are paused, even a forced garbage collection leaves a deletion reversible.
ledger=$(echo one | bkctl ledger write -o name 2>notes)
ends_with 0 bkctl gc pause --deletions
ends_with 0 bkctl ledger delete "$ledger" --confirm 1
ends_with 9 bkctl gc run b1 --force --wait
ends_with 0 bkctl undo apply last --yes
ends_with 0 bkctl gc resume --deletions
same one "$(bkctl ledger read "$ledger" --raw)"

# A context rejects changes to another cluster at its address, until that cluster is accepted.
ends_with 0 bkctl cluster init -u "sqlite://$PWD/first.db"
ends_with 0 bkctl cluster init -u "sqlite://$PWD/second.db"
ends_with 0 bkctl context add moved "sqlite://$PWD/first.db"
mv second.db first.db
ends_with 4 bkctl -C moved gc pause --deletions
ends_with 0 bkctl context accept moved
ends_with 0 bkctl -C moved gc pause --deletions

# Further commands, options and health codes.
echo one | ends_with 0 bkctl log write orders --max-outage 1m
ends_with 0 bkctl log recover orders
ends_with 0 bkctl health --explain DISK_SATURATED

kill -TERM $bookie
code=0; wait $bookie || code=$?
same 0 "$code"
