#!/bin/sh
# A script for what version 6 added: sh script.sh, in an empty directory, with `bkctl` and `python` on PATH.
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

# A write to an existing ledger stores its labels, and names the ledger in each acknowledgement.
first=$(bkctl ledger create -o name 2>notes)
echo one | bkctl ledger write "$first" --meta job=import --ids >acknowledged 2>notes
same "$first" "$(python -c 'import json; print(json.loads(input())["ledger_id"])' <acknowledged)"
same "$first" "$(bkctl ledger list --meta job=import -o name)"

# Rows are sorted by several columns, and a table on stdin is not a list of ids.
second=$(seq 100 | bkctl ledger write -o name 2>notes)
same "$second" "$(bkctl ledger list --sort state,-length --limit 1 -o name)"
printf '%s 1\n%s 100\n' "$first" "$second" >table
ends_with 2 bkctl ledger delete - --confirm 2 <table
same 2 "$(bkctl ledger list --count)"

# A dry run fails where the real run would.
ends_with 4 bkctl ledger delete "$first" --dry-run --read-only

# Further fields, options and health codes.
same True "$(bkctl gc status b1 -o json 2>notes | item 'it["disks"][0]["total_bytes"] > 0')"
ends_with 0 bkctl cluster rebalance --no-gc --dry-run
ends_with 0 bkctl health --explain GC_BLOCKED

kill -TERM $bookie
code=0; wait $bookie || code=$?
same 0 "$code"
