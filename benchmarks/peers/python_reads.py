"""Runs a load of `java/Reads.java` with bkctl's client: `python_reads.py URI LEDGER_ID LOAD_AS_JSON`.

It uses the workload of `bkctl bench read`. That command itself stops after one pass and always draws the same
random entries, so it would measure another load. This file imports only bkctl, so any checkout can run it.
"""

import gc
import json
import sys
from typing import Any

import uvloop

from bkctl.bench import read
from bkctl.bench.load import Load
from bkctl.client.bookkeeper import BookKeeper
from bkctl.types import LedgerId


async def _measure(uri: str, ledger_id: LedgerId, options: dict[str, Any]) -> dict[str, Any]:
    at_random = bool(options.get("random"))
    async with await BookKeeper.connect(uri) as client:
        reader = await client.open_ledger(ledger_id)
        for phase, seconds in enumerate((options["warmup_seconds"], options["seconds"])):
            read._SEED = 2 * options["seed"] + phase
            load = Load.parse(None, seconds, options["outstanding"], 1 if at_random else None)
            measurement, size_bytes = await read._read_all(
                reader, load, reader.last_add_confirmed + 1, at_random, "reading", None
            )
        row = measurement.result(size_bytes, "reads_per_s", "cpu_us_per_read")
        return row | {"entry_bytes": size_bytes // max(1, row["entries"])}


def main() -> None:
    uri, ledger_id, options = sys.argv[1:]
    gc.set_threshold(50_000)  # as in bkctl's commands
    print(json.dumps({"items": [uvloop.run(_measure(uri, LedgerId(int(ledger_id)), json.loads(options)))]}))


if __name__ == "__main__":
    main()
