"""Appends of many ledgers, compiled or not: from their callers to frames, and back."""

import asyncio
import gc
import weakref
from contextlib import suppress
from typing import Any

import pytest

from bkctl.client.write import batcher  # the fixture `loops` has what it marks
from bkctl.client.write.batcher import FEW_BYTES, FEW_ENTRIES, Route
from bkctl.formats.entry import Digester
from bkctl.quorum.adds import LedgerAdds
from bkctl.quorum.pending import entries_in
from bkctl.runtime.histogram import Histogram
from bkctl.types import BookieId, DigestType, EntryId, LedgerId, LedgerMetadata, Segment, Versioned

A, B, C, D = (BookieId(name) for name in "abcd")
DIGESTER = Digester(DigestType.CRC32C, b"")


def _ledger(
    loops: Any, joined: list[Any], ledger_id: int = 5, ensemble: tuple[BookieId, ...] = (A, B, C)
) -> Any:
    """With entry 0 on all bookies, room for five entries of 100 bytes, and something for this turn."""
    metadata = LedgerMetadata(3, 3, 2, (Segment(EntryId(0), ensemble),))
    adds = LedgerAdds(LedgerId(ledger_id), Versioned(metadata, 0), DIGESTER)
    adds.add_next([b"zero"])
    assert [adds.stored_next(bookie_id, 0, 0) for bookie_id in ensemble] == [-1, 0, -1]
    adds.watched = True
    meter = loops.Meter(Histogram())
    appends = loops.AppendQueue(asyncio.get_running_loop(), adds.fast_path, DIGESTER, joined, (), meter)
    appends.payload_bytes_max, appends.entries_max, appends.bytes_max = 1000, 5, 1000
    appends.routes = (Route(frozenset(ensemble), ()),)
    joined.append(None)
    return appends


def _stored(appends: Any, last: int) -> None:
    for bookie_id in appends.path.index_of:
        appends.path.adds.stored_next(bookie_id, appends.path.acks.acked + 1, last)


async def test_each_caller_gets_the_id_of_its_entry(loops: Any) -> None:
    appends = _ledger(loops, [])
    made = [appends.take(b"payload") for _ in range(4)]
    assert (appends.payloads, appends.payload_bytes) == ([b"payload"] * 4, 28)
    both = asyncio.gather(*made[:2])
    assert not appends.settle(0)
    assert not any(outcome.done() for outcome in made)
    appends.settle(2)
    assert [outcome.done() for outcome in made] == [True, True, False, False]
    appends.settle(4)
    assert (await both, await made[2], made[3].result(), len(appends.calls)) == ([1, 2], 3, 4, 0)


async def test_callbacks_run_in_the_order_of_the_entries(loops: Any) -> None:
    """Calls for several entries have a plain future."""
    appends, heard, many = _ledger(loops, []), list[Any](), asyncio.get_running_loop().create_future()
    outcomes = [appends.take(b"1")]
    appends.calls.append((3, many, (2, 3), appends.meter.submit(2, 2), 2, 2))
    appends.payloads.extend([b"2", b"3"])
    outcomes += [many, appends.take(b"4")]
    for outcome in outcomes:
        outcome.add_done_callback(lambda outcome: heard.append(outcome.result()))
    appends.settle(4)
    assert heard == []
    await asyncio.sleep(0)
    assert heard == [1, (2, 3), 4]


async def test_a_cancelled_append_is_skipped(loops: Any) -> None:
    appends = _ledger(loops, [])
    first, second, third = (appends.take(b"x") for _ in range(3))
    assert first.cancel()
    appends.settle(2)
    with pytest.raises(asyncio.CancelledError):
        await first
    assert await second == 2
    assert (appends.drain(), appends.drain(), appends.calls) == ([third], [], [])
    third.set_exception(ConnectionError("no bookie"))
    with pytest.raises(ConnectionError, match="no bookie"):
        await third


@pytest.mark.parametrize(
    "change",
    [
        {"entries_max": 2},
        {"bytes_max": 11},
        {"payload_bytes_max": 10},
        {"lagging": True},
        {"adds.ordinary": False},
        {"payload": bytearray(11)},
        {"payload": "text"},
        {"joined": []},
    ],
)
async def test_an_append_that_needs_the_general_path_is_not_accepted(
    loops: Any, change: dict[str, Any]
) -> None:
    joined: list[Any] = []
    appends = _ledger(loops, joined)
    assert [appends.take(bytes(11)) is not None for _ in range(2)] == [True, True]
    assert joined == [None, appends]
    ((name, value),) = change.items()
    if name == "joined":
        joined.clear()
    elif name != "payload":
        setattr(appends.path.adds if name == "adds.ordinary" else appends, name.removeprefix("adds."), value)
    assert appends.has_capacity() == (name in ("payload", "payload_bytes_max", "joined"))
    assert appends.take(value if name == "payload" else bytes(11)) is None
    assert (len(appends.payloads), appends.payload_bytes, len(appends.calls)) == (2, 22, 2)


async def test_ledgers_with_the_same_bookies_share_a_block(loops: Any) -> None:
    joined, blocks = list[Any](), dict[Any, Any]()
    ensembles = {1: (A, B, C), 2: (C, A, B), 3: (A, B, D), 4: (A, B, C)}
    ledgers = {
        ledger_id: _ledger(loops, joined, ledger_id, ensemble) for ledger_id, ensemble in ensembles.items()
    }
    joined[:] = [None]
    for appends in ledgers.values():
        outcome = appends.take(b"one")
        appends.take(b"two of %d" % appends.ledger_id)
    assert loops.pack_batch(joined[1:], blocks) == []
    assert {key: block[0] for key, block in blocks.items()} == {
        frozenset({A, B, C}): [ledgers[1], ledgers[2], ledgers[4]],
        frozenset({A, B, D}): [ledgers[3]],
    }
    for found, ledger_ids, parts, _ in blocks.values():
        assert ledger_ids == [appends.ledger_id for appends in found]
        for appends, frames in zip(found, parts, strict=True):
            (first, one), (second, two) = entries_in(frames)
            assert (first, second, appends.path.pending.last_pushed) == (1, 2, 2)
            assert DIGESTER.open_entry(one, appends.ledger_id, 1) == b"one"
            assert DIGESTER.open_entry(two, appends.ledger_id, 2) == b"two of %d" % appends.ledger_id
            assert (appends.payloads, appends.payload_bytes) == ([], 0)
    _stored(ledgers[4], 2)
    assert loops.settle_appends(ledgers, [(4, 2)]) == []
    assert await outcome == 1
    ledgers[2].awaited = True
    assert loops.settle_appends(ledgers, [(1, 1), (2, 2)]) == [ledgers[2]]
    assert [len(ledgers[ledger_id].calls) for ledger_id in (1, 2, 3)] == [1, 0, 2]


@pytest.mark.parametrize("needs", ["bookies", "a watch", "a look", "blocks", "large blocks", "nothing"])
async def test_appends_that_need_their_writer_are_left_to_it(loops: Any, needs: str) -> None:
    joined, blocks = list[Any](), dict[Any, Any]()
    appends = _ledger(loops, joined)
    if needs != "nothing":
        appends.take(b"one")
    if needs == "bookies":
        appends.routes = None
    elif needs == "a watch":
        appends.path.adds.watched = False
    elif needs == "a look":
        appends.path.adds.stored(A, 7, 7)
        appends.path.adds._failures.delayed[1] = B
    elif needs == "blocks":
        appends.payloads.extend([b""] * FEW_ENTRIES)
    elif needs == "large blocks":
        appends.payload_bytes = FEW_BYTES + 1
    before = appends.payloads.copy()
    assert loops.pack_batch([appends], blocks) == [appends]
    assert (appends.payloads, appends.path.pending.last_pushed, blocks) == (before, 0, {})


async def test_an_unreferenced_ledger_is_freed(loops: Any) -> None:
    class Owner:
        """As a writer: it has the appends, and they have it."""

    owner, joined = Owner(), list[Any]()
    made = _ledger(loops, joined)
    owner.appends = loops.AppendQueue(made.event_loop, made.path, DIGESTER, joined, (owner,), made.meter)  # type: ignore[attr-defined]
    owner.appends.take(b"x")  # type: ignore[attr-defined]
    gone = weakref.ref(owner)
    del owner
    joined.clear()
    gc.collect()
    assert gone() is None


async def test_an_invalid_ledger_argument_is_an_error_and_not_a_crash(loops: Any) -> None:
    appends = _ledger(loops, [])
    assert batcher.pack_batch([], {}) == []
    wrong: list[tuple[Any, ...]] = [
        (loops.AppendQueue, None, None, None, None, None),
        (loops.pack_batch, 7, {}),
        (loops.settle_appends, {}, [(1, 1)]),
        (loops.settle_appends, {1: 7}, [(1, 1)]),
        (loops.settle_appends, {1: appends}, [7]),
        (appends.settle, "text"),
    ]
    with suppress(TypeError):
        assert loops.pack_batch([7], {}) == [7], "left to its writer"
    appends.take(b"x")
    for function, *arguments in wrong:
        with pytest.raises((AttributeError, KeyError, TypeError, ValueError)):
            function(*arguments)
    appends.calls[:] = [7]
    with pytest.raises(TypeError):
        appends.settle(9)


async def test_the_meter_counts_each_call_once_with_the_time_of_its_batch(loops: Any) -> None:
    appends = _ledger(loops, [])
    meter, future = appends.meter, asyncio.get_running_loop().create_future()
    appends.calls.append((0, future, 0, meter.submit(3, 30) - 10**12, 3, 30))
    appends.take(b"a").cancel()  # the entry is stored all the same
    appends.take(b"bb")
    appends.take(b"cccc")
    assert (meter.pending, meter.pending_bytes) == (6, 37)
    loops.settle_appends({5: appends}, [(5, 2)])
    assert (meter.count, meter.bytes, meter.pending, meter.pending_bytes) == (5, 33, 1, 4)
    assert [count for _, count in meter.latencies.buckets()] == [2, 3]
    appends.drain()
    assert (meter.count, meter.pending, meter.pending_bytes) == (5, 0, 0)
    for call in (meter.record, meter.submit, lambda: meter.record(0, "1", 1)):
        with pytest.raises(TypeError):
            call()
