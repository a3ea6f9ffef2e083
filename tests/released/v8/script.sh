#!/bin/sh
# A script for what version 8 added: sh script.sh, in an empty directory, with `bkctl` and `python` on PATH.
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

# The launcher replaces the script of an installation of Apache BookKeeper.
mkdir -p home/bin home/conf
cat >home/conf/bk_server.conf <<END
metadataServiceUri=$BKCTL_METADATA_URI
bookieId=b1
bookiePort=0
advertisedAddress=127.0.0.1
allowLoopback=true
journalDirectory=journal
ledgerDirectories=ledgers
journalPreAllocSizeMB=1
dbStorage_writeCacheMaxSizeMb=8
diskUsageThreshold=0.999
diskUsageWarnThreshold=0.999
persistBookieStatusEnabled=true
END
ends_with 0 bkctl generate launcher --to home/bin

start() {
  rm -f ready; mkfifo ready
  home/bin/bookkeeper bookie >ready 2>bookie.log &
  bookie=$!
  read -r word id at address <ready || fail "$(cat bookie.log)"
  same "ready b1 at" "$word $id $at"
}

stop() {
  kill -TERM $bookie
  code=0; wait $bookie || code=$?
  same 0 "$code"
}

bookie=
trap 'kill -9 $bookie 2>/dev/null || true' EXIT
start
test -d home/ledgers/current || fail "the relative directories are not in the installation"

# All ledgers of a bookie are checked, marked or not.
ledger=$(echo one | bkctl ledger write -o name 2>notes)
same whole "$(bkctl autorecovery verify --bookie b1 -o json 2>notes | item 'it["state"]')"

# The first value of a setting can be undone.
ends_with 0 bkctl autorecovery off --yes
ends_with 0 bkctl undo apply last --yes
same True "$(bkctl autorecovery status -o json 2>notes | item 'it["enabled"]')"

# An empty value selects no default.
ends_with 2 bkctl log delete orders --namespace "" --yes

# An operator's read-only request survives a restart.
ends_with 0 bkctl bookie readonly on b1
stop
start
same ro "$(bkctl bookie list -o json 2>notes | item 'it["state"]')"

# An emptied bookie keeps its cookie, and starts again on its disks.
ends_with 0 bkctl ledger delete "$ledger" --confirm 1
ends_with 0 bkctl bookie decommission b1 --keep-cookie --yes
stop
start

# Further commands, fields and health codes.
same online "$(bkctl disk list b1 -o json 2>notes | item 'it["state"] if it["free_bytes"] else None')"
ends_with 0 bkctl help options
ends_with 0 bkctl health --explain CPU_THROTTLED
ends_with 0 bkctl health --explain READS_QUEUED

stop
