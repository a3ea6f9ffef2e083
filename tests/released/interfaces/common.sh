# Sourced by each script, which runs in an empty directory with `bkctl` and `python` on PATH.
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

lines() { tr '\n' ' ' | sed 's/ $//'; }

start() { # COMMAND...: runs the bookie b1
  rm -f ready; mkfifo ready
  "$@" >ready 2>bookie.log &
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
