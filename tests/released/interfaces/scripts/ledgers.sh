#!/bin/sh
# Writes, selects, reads and recovers ledgers.
. "$(dirname "$0")/../common.sh"

start bkctl bookie start -c bk_server.conf

# Ledgers are selected by label and age, and lists of ids have commas or come from stdin.
first=$(seq 3 | bkctl ledger write --keep-open --meta job=load -o name 2>notes)
second=$(seq 2 | bkctl ledger write --keep-open -o name 2>notes)
same "$first" "$(bkctl ledger list --meta job=load -o name)"
same 0 "$(bkctl ledger list --older-than 30d --count)"
same 2 "$(bkctl ledger list --count)"
ends_with 0 bkctl ledger recover "$first,$second" --yes
ends_with 0 bkctl ledger delete - --yes </dev/null
same 1 "$(bkctl ledger read "$first" --raw --limit 1 2>notes)"
ends_with 2 bkctl ledger list --filter 'length>many'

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
same 4 "$(bkctl ledger list --count)"

# The shell runs lines, and stops at the first error.
same 100 "$(bkctl repl -e "ledger read $second --raw | tail -n 1")"
ends_with 3 bkctl repl -e 'ledger show 999' -e version

# A dry run fails where the real run would.
ends_with 4 bkctl ledger delete "$first" --dry-run --read-only

# Ledgers, as in the README.
ledger=$(printf 'one\ntwo\nthree\n' | bkctl ledger write -E 1 --meta application=script -o name)
same "one two three" "$(bkctl ledger read "$ledger" --raw | tr '\n' ' ' | sed 's/ $//')"
same "CLOSED 2 11 b1 script" "$(bkctl ledger show "$ledger" -o json | item \
  '" ".join(map(str, [it["state"], it["last_entry_id"], it["length"], it["segments"][0]["ensemble"][0],
                      it["custom_metadata"]["application"]]))')"
open=$(echo kept | bkctl ledger write -E 1 --keep-open -o name)
same "$open" "$(bkctl ledger ls --filter state=OPEN -o csv --columns ledger_id | tail -n 1 | tr -d '\r')"
ends_with 4 bkctl ledger recover "$open" --no-input
same "CLOSED 0" "$(bkctl ledger recover "$open" --yes -o json | item 'it["state"] + " " + str(it["last_entry_id"])')"
echo "$open" | bkctl ledger verify - --sample 1% -q -o jsonl >bad_copies
same "" "$(cat bad_copies)"
ends_with 3 bkctl ledger show 12345
ends_with 2 bkctl ledger show --nonsense

stop
