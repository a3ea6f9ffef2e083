#!/bin/sh
# A script for what version 5 added: sh script.sh, in an empty directory, with `bkctl` and `python` on PATH.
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
bkctl bookie start -c bk_server.conf --set bkctl.addressWaitSeconds=5 >ready 2>bookie.log &
bookie=$!
trap 'kill -9 $bookie 2>/dev/null || true' EXIT
read -r word id at address <ready || fail "$(cat bookie.log)"
same "ready b1 at" "$word $id $at"

# Ledgers are selected by label and age, and lists of ids have commas or come from stdin.
first=$(seq 3 | bkctl ledger write --keep-open --meta job=import -o name 2>notes)
second=$(seq 2 | bkctl ledger write --keep-open -o name 2>notes)
same "$first" "$(bkctl ledger list --meta job=import -o name)"
same 0 "$(bkctl ledger list --older-than 30d --count)"
same 2 "$(bkctl ledger list --count)"
ends_with 0 bkctl ledger recover "$first,$second" --yes
ends_with 0 bkctl ledger delete - --yes </dev/null
same 1 "$(bkctl ledger read "$first" --raw --limit 1 2>notes)"
ends_with 2 bkctl ledger list --filter 'length>many'

# A subscriber resumes after what it has printed.
seq 2 | bkctl log write orders >written 2>notes
same 1 "$(bkctl log read orders --subscriber billing --raw --limit 1 2>notes)"
same 2 "$(bkctl log read orders --subscriber billing --raw 2>notes)"

# The shell runs lines, and stops at the first error.
same 3 "$(bkctl repl -e "ledger read $first --raw | tail -n 1")"
ends_with 3 bkctl repl -e 'ledger show 999' -e version

# Further fields and health codes.
same True "$(bkctl autorecovery status -o json 2>notes | item '"summary" in it')"
ends_with 0 bkctl health --explain DIRECTORY_STUCK

kill -TERM $bookie
code=0; wait $bookie || code=$?
same 0 "$code"
