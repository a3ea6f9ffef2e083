"""A program for what version 5 added to the library: python program.py METADATA_URI, with three bookies."""

import asyncio
import logging
import sys

from bkctl.client import BlockingBookKeeper, BookKeeper
from bkctl.operations import BlockingBookKeeperAdmin
from bkctl.streams import BlockingLogNamespace

LABEL = {"program": b"version 5"}


def write_with_chosen_ids(uri: str) -> int:
    with BlockingBookKeeper(uri) as bk, bk.create_ledger_adv(custom_metadata=LABEL) as ledger:
        ledger.add(b"zero", 0)
        ledger.add(b"one", 1)
        assert (ledger.last_add_pushed, ledger.length, ledger.closed) == (1, 7, False)
        return ledger.ledger_id


async def read_in_batches(uri: str, ledger_id: int) -> None:
    async with await BookKeeper.connect(uri) as bk:
        reader = await bk.open_ledger_no_recovery(ledger_id, follows=False)
        assert [each async for batch in reader.payloads() for each in batch] == [b"zero", b"one"]
        assert [each.entry_id async for batch in reader.batches(1) for each in batch] == [1]


def select_ledgers(uri: str) -> None:
    with BlockingBookKeeperAdmin(uri) as admin:
        assert admin.count_ledgers(custom_metadata=LABEL).count == 1
        assert admin.count_ledgers(custom_metadata=LABEL, older_than_ms=86_400_000).count == 0
        assert admin.autorecovery_status(scan=False).summary


def append_to_a_stream(uri: str) -> None:
    with BlockingLogNamespace(uri) as logs:
        logs.create("version-5")
        with logs.writer("version-5") as writer:
            writer.append(b"one")
            writer.append_many([b"two", b"three"], atomic=True)
            writer.flush()
        assert writer.closed
        with logs.reader("version-5") as reader:
            assert [each.payload for batch in reader.batches() for each in batch] == [
                b"one",
                b"two",
                b"three",
            ]


if __name__ == "__main__":
    logging.getLogger("bkctl").setLevel(logging.ERROR)  # the store's racks are uneven, which is a warning
    asyncio.run(read_in_batches(sys.argv[1], write_with_chosen_ids(sys.argv[1])))
    select_ledgers(sys.argv[1])
    append_to_a_stream(sys.argv[1])
