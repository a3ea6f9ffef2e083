#!/bin/sh
# Exports, backs up, deletes and restores.
. "$(dirname "$0")/../common.sh"

start bkctl bookie start -c bk_server.conf

# Export and import, undo, backup.
ledger=$(printf 'one\ntwo\n' | bkctl ledger write -E 1 -o name)
ends_with 0 bkctl ledger export "$ledger" --to ledgers.tar
copy=$(bkctl ledger import ledgers.tar --new-ids -q -o json | item 'it["ledger_id"]')
same "one two" "$(bkctl ledger read "$copy" --raw | lines)"
ends_with 0 bkctl ledger delete "$ledger" --confirm 1 --undo-file ledger.undo
ends_with 3 bkctl ledger recover "$ledger" --yes
ends_with 0 bkctl undo apply ./ledger.undo --yes
same "one two" "$(bkctl ledger read "$ledger" --raw | lines)"
ends_with 0 bkctl metadata backup metadata.gz
ends_with 0 bkctl metadata verify metadata.gz
ends_with 0 bkctl ledger delete "$copy" --confirm 1
ends_with 0 bkctl metadata restore metadata.gz --ledger "$copy" --yes
same "one two" "$(bkctl ledger read "$copy" --raw | lines)"

# Rotated backups.
ends_with 0 bkctl metadata backup --to backups --keep 1
ends_with 0 bkctl metadata backup --to backups --keep 1
ends_with 0 bkctl metadata verify backups/*.gz

# While deletions are paused, even a forced garbage collection leaves a deletion reversible.
ledger=$(echo one | bkctl ledger write -o name 2>notes)
ends_with 0 bkctl gc pause --deletions
ends_with 0 bkctl ledger delete "$ledger" --dry-run
ends_with 0 bkctl ledger delete "$ledger" --confirm 1
ends_with 9 bkctl gc run b1 --force --wait
ends_with 0 bkctl undo apply last --yes
ends_with 0 bkctl gc resume --deletions
same one "$(bkctl ledger read "$ledger" --raw)"

# The first value of a setting can be undone.
ends_with 0 bkctl autorecovery off --yes
ends_with 0 bkctl undo apply last --yes
same True "$(bkctl autorecovery status -o json 2>notes | item 'it["enabled"]')"

# The bookie's file names the cluster, and the history records the reason of a command.
ledger=$(echo one | bkctl ledger write -E 1 -o name)
echo "metadataServiceUri=$BKCTL_METADATA_URI" >>bk_server.conf
same b1 "$(env -u BKCTL_METADATA_URI bkctl bookie list -c bk_server.conf -o name)"
BKCTL_REASON=obsolete bkctl ledger delete "$ledger" --confirm 1 >deleted 2>&1
same 1 "$(bkctl events --query 'length(items[?reason == `"obsolete"`])')"

stop
