"""The CPU and memory that garbage collection needs to track the usage of very many entry logs.

    python -m tests.measurements.many_logs --logs 10000     # figures of docs/admin/sizing.md

The records are written to a real metadata cache, and the logs are one sparse file. Each log holds a window
of recent ledgers, and 20 ledgers that stay open throughout.
"""

import argparse
import os
import resource
import tempfile
from pathlib import Path

from bkctl.formats import entry_log
from bkctl.formats.entry_log_metadata import EntryLogMetadata
from bkctl.storage.fs import OsFs
from bkctl.storage.gc.log_usage import EntryLogUsage
from bkctl.storage.index import EntryLogMetadataIndex
from tests.measurements.usage import Usage

_NEW_LEDGERS_PER_LOG = 50
_LONG_LIVED = 20
_LEDGER_BYTES = 100


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--logs", type=int, default=1000)
    parser.add_argument("--ledgers-per-log", type=int, default=5000)
    arguments = parser.parse_args()
    logs, per_log = arguments.logs, arguments.ledgers_per_log
    ledgers = logs * _NEW_LEDGERS_PER_LOG + per_log
    long_lived = range(7, ledgers, ledgers // _LONG_LIVED)
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        store = EntryLogMetadataIndex.open(directory / "metadata-cache")
        with open(directory / "sparse", "wb") as file:
            file.truncate(1 << 30)
        for log_id in range(logs):
            first = log_id * _NEW_LEDGERS_PER_LOG
            sizes = dict.fromkeys([*range(first, first + per_log), *long_lived], _LEDGER_BYTES)
            size_bytes = len(sizes) * _LEDGER_BYTES
            store.put(EntryLogMetadata(log_id, size_bytes, size_bytes, sizes))
            (directory / entry_log.file_name(log_id)).symlink_to("sparse")
        usage, stored = EntryLogUsage(directory, OsFs(), store), set(range(ledgers))
        processes = Usage(os.getpid())
        steps = {
            "first collection after a start": (),
            "the oldest ledger is deleted": (0,),
            "the next 500 are deleted": set(range(1, 501)).difference(long_lived),
            "a ledger in the middle is deleted": (long_lived[_LONG_LIVED // 2] + 1,),
        }
        for deletions, (step, deleted) in enumerate(steps.items()):
            stored.difference_update(deleted)
            began_ns = processes.thread_time_ns()
            usage.refresh(range(logs), stored.__contains__, deletions)
            cpu_s = (processes.thread_time_ns() - began_ns) / 1e9
            peak_mib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10
            peak_mib += processes.index_rss_bytes() >> 20
            print(f"{step}: {cpu_s:.2f} s of CPU, peak {peak_mib} MiB", flush=True)
        store.close()


if __name__ == "__main__":
    main()
