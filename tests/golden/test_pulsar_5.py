"""Interprets what a Pulsar 5.0.1 broker stored, with scalable topics and idle subscriptions.

`znodes` are the nodes with values from its metadata store, and `entries` the last two entries of some
ledgers, both in hexadecimal. `segments` has the ledgers of the segments of some scalable topics, according to
Pulsar's own classes. Six ledgers are deliberate orphans.
"""

import asyncio
import json
from collections.abc import Sequence
from itertools import chain
from pathlib import Path
from typing import Any

import pytest

from bkctl.formats import ledger_metadata
from bkctl.formats.layout import DEFAULT_LAYOUT
from bkctl.metadata.api import ANY_VERSION, DeleteOp
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.ledgers import LedgerManager
from bkctl.monitoring.ledger_scan import ledger_row
from bkctl.pulsar.catalogue import Catalogue, Topic
from bkctl.pulsar.managed_ledgers import CursorProgress, decode_progress
from bkctl.pulsar.messages import decode_entry
from bkctl.pulsar.missing_ledgers import MissingSearch
from bkctl.pulsar.orphans import OrphanSearch
from bkctl.pulsar.owners import owner_of
from bkctl.pulsar.reference_check import ReferenceChecker
from bkctl.types import LedgerId, LedgerMetadata
from tests.unit.pulsar.simulated_broker import ROOT, Broker, path_of

PLANTED = set(range(152, 158))
HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def kept() -> Any:
    return json.loads((Path(__file__).parent / "data/pulsar-5.0.1.json").read_text())


class Stored:
    """The captured cluster in a memory store."""

    def __init__(self, kept: Any) -> None:
        self.kept = kept
        self.store = MemoryStore()
        writer = Broker(self.store, 0)
        for path, data in kept["znodes"].items():
            writer.put(path, bytes.fromhex(data))
        self.tree = MemoryTree(self.store)
        self.ledgers = LedgerManager(self.tree, ROOT, DEFAULT_LAYOUT)

    async def open(self) -> tuple[Catalogue, ReferenceChecker]:
        await self.tree.open()
        catalogue = await Catalogue.find(self.tree, ROOT, complete=True)
        return catalogue, ReferenceChecker(catalogue, self.positions_of)

    async def positions_of(self, ledger_id: int) -> Sequence[CursorProgress]:
        return [decode_progress(bytes.fromhex(data)) for data in self.kept["entries"][str(ledger_id)]]

    async def orphans(self) -> set[int]:
        async def end_of(_ledger_id: int) -> int:
            return -1

        search = OrphanSearch(self.ledgers, *await self.open(), end_of, young_ms=HOUR_MS)
        now_ms = (await self.tree.get(ROOT)).stat.ctime_ms + 2 * HOUR_MS
        found = await search.scan(now_ms, await search.scan(now_ms))
        assert search.foreign == 0
        return set(found)


@pytest.fixture
def stored(kept: Any) -> Stored:
    return Stored(kept)


def test_only_the_planted_ledgers_are_orphans(stored: Stored) -> None:
    assert asyncio.run(stored.orphans()) == PLANTED


def test_the_ledgers_of_a_segment_whose_nodes_are_gone_are_orphans(stored: Stored, kept: Any) -> None:
    node = "/managed-ledgers/public/default/segment/split/0000-ffff-0"
    for path in sorted((path for path in kept["znodes"] if path.startswith(node)), reverse=True):
        stored.store.delete(DeleteOp(path, ANY_VERSION))
    abandoned = kept["segments"]["topic://public/default/split"]["segment://public/default/split/0000-ffff-0"]
    assert asyncio.run(stored.orphans()) == PLANTED | set(abandoned)


def test_each_owner_confirms_its_ledgers(stored: Stored) -> None:
    async def unconfirmed() -> set[int]:
        _, checker = await stored.open()
        found = set()
        for ledger_id in chain(*[each async for each in stored.ledgers.ranges()]):
            metadata: LedgerMetadata = (await stored.ledgers.read(LedgerId(ledger_id))).value
            owner = owner_of(metadata.custom_metadata)
            assert owner is not None
            if not await checker.is_referenced(owner, ledger_id):
                found.add(ledger_id)
        return found

    assert asyncio.run(unconfirmed()) == PLANTED


def test_only_deleted_ledgers_are_missing(stored: Stored) -> None:
    lost = {
        93: "segment://public/default/split/0000-ffff-0",
        39: "segment://public/default/a/b/0000-ffff-0",
        40: "topic://public/default/a/b schema",
        31: "segment://public/default/later/0000-ffff-0 delayed for s",
        59: "segment://public/compacted/keys/0000-ffff-0 compacted",
    }
    for ledger_id in lost:
        stored.store.delete(DeleteOp(path_of(ledger_id), ANY_VERSION))

    async def missing() -> dict[int, str]:
        search = MissingSearch(stored.ledgers, *await stored.open())
        found = await search.scan(await search.scan())
        assert not search.skipped
        return {ledger_id: reference.owner.text for ledger_id, reference in found.items()}

    assert asyncio.run(missing()) == lost


def test_top_names_the_segment_that_owns_a_ledger(kept: Any) -> None:
    metadata = ledger_metadata.decode(bytes.fromhex(kept["znodes"][path_of(109)]))
    assert ledger_row(LedgerId(109), metadata).owner == "segment://public/default/split/0000-ffff-0 cursor s"


def ledgers_of(topic: Topic) -> set[int]:
    of_cursors = chain(*((cursor.ledger_id, *cursor.delayed) for cursor in topic.cursors.values()))
    return {each.ledger_id for each in topic.ledger.ledgers} | {i for i in of_cursors if i is not None}


async def test_a_scalable_topic_has_the_segments_and_ledgers_that_pulsar_names(
    stored: Stored, kept: Any
) -> None:
    catalogue, _ = await stored.open()
    listed = [topic async for batch in catalogue.topics() for topic in batch]
    ledgers = {topic.name: ledgers_of(topic) for topic in listed if isinstance(topic, Topic)}
    assert len(ledgers) == len(listed)
    for name, segments in kept["segments"].items():
        found = {part: ledgers[part] for part in await catalogue.parts(name) if part in ledgers}
        assert found == {segment: set(ledger_ids) for segment, ledger_ids in segments.items()}
        assert all([await catalogue.broker(segment) for segment in segments])


def test_an_idle_subscription_has_its_time_in_the_node_or_in_its_ledger(stored: Stored) -> None:
    async def times() -> list[int | None]:
        catalogue, _ = await stored.open()
        (topic,) = await catalogue.named("persistent://public/default/idle")
        in_node = topic.cursors["s"].progress
        assert in_node is not None
        return [each.idle_since_ms for each in (in_node, *await stored.positions_of(109))]

    assert asyncio.run(times()) == [1_798_349_190_895, None, 1_798_349_332_457]


def test_messages_of_a_segment_are_decoded(kept: Any) -> None:
    messages = [
        each for data in kept["entries"]["39"] for each in decode_entry(bytes.fromhex(data)).messages()
    ]
    assert [(each.key, each.payload) for each in messages] == [("k0", bytes(4)), ("k1", b"\0\0\0\1")]
