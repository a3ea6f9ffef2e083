#!/bin/sh
# Writes, reads, truncates and deletes streams.
. "$(dirname "$0")/../common.sh"

start bkctl bookie start -c bk_server.conf

bkctl log bind -o name >bound
same "3 1,0,0" "$(printf 'one\ntwo\nthree\n' | bkctl log write orders -E 1 -q -o json | item \
  'str(it["records"]) + " " + it["first"]')"
same "one two three" "$(bkctl log read orders --raw | lines)"
same "three" "$(bkctl log tail orders -n 1 --raw)"
same "orders idle 3" "$(bkctl log list -o json | item '" ".join(map(str, [it["stream"], it["state"], it["records"]]))')"
last=$(bkctl log show orders -o json | item 'it["last"]')
bkctl log subscribers orders --set billing=1,0,0 -q >subscribers
same 2 "$(bkctl log lag -o json | item 'it["lag"]')"
ends_with 10 bkctl log lag --max 1
ends_with 0 bkctl log verify orders
ends_with 4 bkctl log truncate orders --before "$last" --yes
ends_with 0 bkctl log truncate orders --before "$last" --confirm orders
same "three" "$(bkctl log read orders --raw)"
ends_with 0 bkctl log delete orders --confirm orders
ends_with 3 bkctl log read orders

# A subscriber resumes after what it has printed.
seq 2 | bkctl log write orders >written 2>notes
same 1 "$(bkctl log read orders --subscriber billing --raw --limit 1 2>notes)"
same 2 "$(bkctl log read orders --subscriber billing --raw 2>notes)"

echo one | ends_with 0 bkctl log write orders --max-outage 1m
ends_with 0 bkctl log recover orders

# An empty value selects no default.
ends_with 2 bkctl log delete orders --namespace "" --yes

stop
