#!/bin/sh
# A script for what version 3 added: sh script.sh, in an empty directory, with `bkctl` and `python` on PATH.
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
bkctl bookie start -c bk_server.conf --set gcWaitTime=600000 --pid-file pid >ready 2>bookie.log &
bookie=$!
trap 'kill -9 $bookie 2>/dev/null || true' EXIT
read -r word id at address <ready || fail "$(cat bookie.log)"
same "ready b1 at" "$word $id $at"
same "$bookie" "$(cat pid)"

lines() { tr '\n' ' ' | sed 's/ $//'; }

# Dry runs, queries and the last undo record.
ledger=$(printf 'one\ntwo\n' | bkctl ledger write -E 1 -o name)
ends_with 0 bkctl ledger delete "$ledger" --dry-run
ends_with 0 bkctl ledger delete "$ledger" --confirm 1
ends_with 0 bkctl undo apply last --yes
ends_with 0 bkctl ledger recover "$ledger"
same 2 "$(bkctl disk list b1 --query 'length(items)')"

# Scrubbing, maintenance and directories.
ends_with 0 bkctl scrub start b1 --wait
ends_with 0 bkctl scrub pause b1
same paused "$(bkctl scrub status b1 -o json | item 'it["state"]')"
ends_with 0 bkctl scrub resume b1
ends_with 4 bkctl bookie maintenance start b1
directory=ledgers-$((ledger % 2 + 1))
ends_with 4 bkctl disk offline b1 "$directory" --yes
ends_with 0 bkctl bookie flush b1
ends_with 0 bkctl disk offline b1 "$directory" --force --yes
ends_with 0 bkctl disk online b1 "$directory" --keep-data
same "one two" "$(bkctl ledger read "$ledger" --raw | lines)"

# Rotated backups.
ends_with 0 bkctl metadata backup --to backups --keep 1
ends_with 0 bkctl metadata backup --to backups --keep 1
ends_with 0 bkctl metadata verify backups/*.gz

kill -TERM $bookie
code=0; wait $bookie || code=$?
same 0 "$code"
