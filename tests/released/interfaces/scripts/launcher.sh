#!/bin/sh
# Replaces the script of an installation of Apache BookKeeper.
. "$(dirname "$0")/../common.sh"

mkdir -p home/bin home/conf
mv bk_server.conf home/conf
printf '%s\n' "metadataServiceUri=$BKCTL_METADATA_URI" persistBookieStatusEnabled=true >>home/conf/bk_server.conf
ends_with 0 bkctl generate launcher --to home/bin
start home/bin/bookkeeper bookie
test -d home/ledgers-1/current || fail "the relative directories are not in the installation"

# All ledgers of a bookie are checked, marked or not.
ledger=$(echo one | bkctl ledger write -o name 2>notes)
same whole "$(bkctl autorecovery verify --bookie b1 -o json 2>notes | item 'it["state"]')"

# An operator's read-only request survives a restart.
ends_with 0 bkctl bookie readonly on b1
stop
start home/bin/bookkeeper bookie
same ro "$(bkctl bookie list -o json 2>notes | item 'it["state"]')"

# An emptied bookie keeps its cookie, and starts again on its disks.
ends_with 0 bkctl ledger delete "$ledger" --confirm 1
ends_with 0 bkctl bookie decommission b1 --keep-cookie --yes
stop
start home/bin/bookkeeper bookie
stop
