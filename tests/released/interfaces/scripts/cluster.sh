#!/bin/sh
# Inspects and configures a cluster.
. "$(dirname "$0")/../common.sh"

start bkctl bookie start -c bk_server.conf

# Racks, autorecovery and generated files.
ends_with 0 bkctl rack set /rack-a b1 --yes
bkctl rack show -o json | grep -q /rack-a || fail "rack show does not show /rack-a"
ends_with 0 bkctl autorecovery status -o json
bkctl generate alerts | grep -q BookieDown || fail "generate alerts has no BookieDown"

# A context rejects changes to another cluster at its address, until that cluster is accepted.
ends_with 0 bkctl cluster init -u "sqlite://$PWD/first.db"
ends_with 0 bkctl cluster init -u "sqlite://$PWD/second.db"
ends_with 0 bkctl context add moved "sqlite://$PWD/first.db"
mv second.db first.db
ends_with 4 bkctl -C moved gc pause --deletions
ends_with 0 bkctl context accept moved
ends_with 0 bkctl -C moved gc pause --deletions

# Fields, options and health codes.
same True "$(bkctl bookie list -o json | item '"maintenance" in it')"
same True "$(bkctl gc run b1 --wait -o json | item '"skipped" in it')"
ends_with 0 bkctl top --once --screen streams
ends_with 0 bkctl generate k8s --storage 100GB
same True "$(bkctl autorecovery status -o json 2>notes | item '"summary" in it')"
same True "$(bkctl gc status b1 -o json 2>notes | item 'it["disks"][0]["total_bytes"] > 0')"
ends_with 0 bkctl cluster rebalance --no-gc --dry-run
ends_with 0 bkctl health --explain GC_BLOCKED
same online "$(bkctl disk list b1 -o json 2>notes | item 'it["state"] if it["free_bytes"] else None')"
ends_with 0 bkctl help options

stop
