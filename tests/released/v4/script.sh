#!/bin/sh
# A script for what version 4 added: sh script.sh, in an empty directory, with `bkctl` and `python` on PATH.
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
BKCTL_LOG_FORMAT=json bkctl bookie start -c bk_server.conf --set bkctl.scrubHours=22:00-06:00 --pid-file pid >ready 2>bookie.log &
bookie=$!
trap 'kill -9 $bookie 2>/dev/null || true' EXIT
read -r word id at address <ready || fail "$(cat bookie.log)"
same "ready b1 at" "$word $id $at"
same "$bookie" "$(cat pid)"

# The bookie's file names the cluster, and the history records the reason of a command.
ledger=$(echo one | bkctl ledger write -E 1 -o name)
echo "metadataServiceUri=$BKCTL_METADATA_URI" >>bk_server.conf
same b1 "$(env -u BKCTL_METADATA_URI bkctl bookie list -c bk_server.conf -o name)"
BKCTL_REASON=obsolete bkctl ledger delete "$ledger" --confirm 1 >deleted 2>&1
same 1 "$(bkctl events --query 'length(items[?reason == `"obsolete"`])')"

# Further fields, health codes and options.
same True "$(bkctl bookie list -o json | item '"maintenance" in it')"
same True "$(bkctl gc run b1 --wait -o json | item '"skipped" in it')"
ends_with 0 bkctl health --explain JOURNAL_STUCK
ends_with 0 bkctl top --once --screen streams
ends_with 0 bkctl generate k8s --storage 100GB

kill -TERM $bookie
code=0; wait $bookie || code=$?
same 0 "$code"
python -c 'import json, sys; assert [json.loads(line) for line in sys.stdin]' <bookie.log
