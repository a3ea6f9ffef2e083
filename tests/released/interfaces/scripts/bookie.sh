#!/bin/sh
# Operates a bookie, and inspects its files.
. "$(dirname "$0")/../common.sh"

printf '%s\n' httpServerEnabled=true httpServerHost=127.0.0.1 httpServerPort=0 >>bk_server.conf
start env BKCTL_LOG_FORMAT=json bkctl bookie start -c bk_server.conf --set bkctl.scrubHours=22:00-06:00 --pid-file pid
same "$bookie" "$(cat pid)"
ledger=$(printf 'one\ntwo\n' | bkctl ledger write -E 1 -o name)

# A running bookie applies a changed file.
bkctl bookie config set diskCheckInterval=5000 -c bk_server.conf >changed 2>notes
same diskCheckInterval "$(bkctl bookie config reload --pid $bookie -o json 2>notes | item 'it["applied"][0]')"

# Scrubbing, maintenance and directories.
same 2 "$(bkctl disk list b1 --query 'length(items)')"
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

# The bookie, by commands and HTTP.
ends_with 0 bkctl bookie probe --live --address "$address"
bkctl bookie readonly on b1 -q -o name >readonly
ends_with 10 bkctl health --no-ledgers -o json
same "NO_WRITABLE_BOOKIE" "$(item 'it["code"]' <ended.out)"
bkctl bookie show b1 -o json >bookie.json
python - "$ledger" <<'END'
import json, sys, urllib.request

bookie = json.load(open("bookie.json"))["items"][0]
ports = {endpoint["id"]: endpoint["port"] for endpoint in bookie["endpoints"]}


def ask(path, method="GET", body=None):
    request = urllib.request.Request(f"http://127.0.0.1:{ports['httpserver']}{path}", body, method=method)
    with urllib.request.urlopen(request, timeout=60) as answer:
        return answer.read().decode()


assert ask("/heartbeat") == "OK\n"
assert ask("/api/v1/bookie/is_ready") == "OK"
assert json.loads(ask("/api/v1/bookie/state"))["readOnly"] is True
assert json.loads(ask("/api/v1/bookie/state/readonly"))["readOnly"] is True
assert json.loads(ask("/api/v1/bookie/info"))["totalSpace"] > 0
assert "b1" in ask("/api/v1/bookie/list_bookies?type=ro")
assert sys.argv[1] in json.loads(ask("/api/v1/ledger/list"))
assert json.loads(ask(f"/api/v1/ledger/metadata?ledger_id={sys.argv[1]}"))
assert ask("/api/v1/bookie/gc", "PUT")
assert json.loads(ask("/api/v1/bookie/gc_details"))
assert ask("/api/v1/bookie/gc/suspend_compaction", "PUT", b'{"suspendMajor": "true", "suspendMinor": "true"}')
assert ask("/api/v1/bookie/gc/resume_compaction", "PUT", b'{"resumeMajor": "true", "resumeMinor": "true"}')
assert "bookkeeper_server_ADD_ENTRY" in ask("/metrics")
END

# Its log and its files, after it has stopped.
stop
python -c 'import json, sys; assert [json.loads(line) for line in sys.stdin]' <bookie.log
same "$ledger" "$(bkctl index show "$ledger" -c bk_server.conf -o name | head -n 1)"
bkctl shell -conf bk_server.conf listledgers >ledgers.txt 2>notes
