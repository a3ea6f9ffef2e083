"""The application of the systemd test. It runs on the workstation: `writer.py URI write|read|moved`."""

import asyncio
import json
import sys
from pathlib import Path

from bkctl.client import BookKeeper

ENTRIES = 100  # per ledger
CLOSED, STOP = Path.home() / "closed", Path.home() / "stop"


def payloads(ledger_id):
    return [b"%d:%d" % (ledger_id, number) for number in range(ENTRIES)]


def closed_ledgers():
    return map(json.loads, CLOSED.read_text().splitlines())


async def write(bk):
    """Write ledgers until STOP exists. Any failed add ends the program."""
    while not STOP.exists():
        async with await bk.create_ledger(ensemble_size=2, write_quorum_size=2) as ledger:  # leaves a spare
            for payload in payloads(ledger.ledger_id):
                await ledger.add(payload)
                await asyncio.sleep(0.02)
        with CLOSED.open("a") as file:
            print(json.dumps([ledger.ledger_id, repr(ledger.metadata.segments)]), file=file)


async def read(bk):
    """Compare all acknowledged entries, and print their number."""
    count = 0
    for ledger_id, _ in closed_ledgers():
        reader = await bk.open_ledger(ledger_id)
        assert [bytes(entry.payload) async for entry in reader.entries()] == payloads(ledger_id)
        count += ENTRIES
    print(count)


async def moved(bk):
    """Print the ledgers whose ensembles have changed since they were closed."""
    for ledger_id, segments in closed_ledgers():
        if repr((await bk.open_ledger(ledger_id)).metadata.segments) != segments:
            print(ledger_id)


async def main(uri, verb):
    async with await BookKeeper.connect(
        uri,
        tls=True,
        tls_client_authentication=True,
        tls_trust_store=f"{Path.home()}/certificates/authority.pem",
        tls_key_store=f"{Path.home()}/certificates/alice.pem",
    ) as bk:
        await {"write": write, "read": read, "moved": moved}[verb](bk)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
