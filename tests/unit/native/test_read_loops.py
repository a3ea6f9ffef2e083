"""The compiled loops of the client's read path give the results of their Python forms."""

import asyncio
import random
from itertools import islice

import pytest

import bkctl.client.read.coalesced  # noqa: F401 (it registers the Python forms)
from bkctl import native
from bkctl.errors import NoSuchEntryError
from bkctl.formats.entry_batch import IdPattern
from bkctl.formats.request_v2 import READ_HEADER, AddResponse, ReadRequest, ReadResponse, pack_records
from bkctl.quorum.reads import Entry
from bkctl.quorum.schedule import RoundRobinSchedule

pytestmark = pytest.mark.slow

REFERENCE = native.python_implementations
SCHEDULES = [RoundRobinSchedule(size, write, 1) for size in range(1, 8) for write in range(1, size + 1)]


def stripe(schedule, index, entry_ids):
    return [entry_id for entry_id in entry_ids if index in schedule.write_set(entry_id)]


@pytest.mark.parametrize("first", [0, 5, 2**31 - 9, 2**63 - 41])
def test_every_stripe_is_selected_and_has_a_pattern(loops, first):
    entry_ids = range(first, first + 40)
    for schedule in SCHEDULES:
        for index in range(schedule.ensemble_size):
            selected = bytes(index in schedule.write_set(n) for n in range(schedule.ensemble_size))
            found = loops.select_ids(entry_ids, selected)
            assert found == stripe(schedule, index, entry_ids)
            pattern = IdPattern(*loops.find_pattern(found))
            assert pattern.period == (schedule.ensemble_size if schedule.striped else 1)
            assert [*islice(pattern.entry_ids(found[0]), len(found))] == found


def test_a_pattern_is_found_only_if_it_gives_exactly_the_ids(loops):
    chance = random.Random(1)
    for _ in range(3000):
        entry_ids = chance.choices(range(-1, chance.choice([8, 70, 200])), k=chance.randrange(7))
        if chance.random() < 0.9:
            entry_ids.sort()
        found = loops.find_pattern(entry_ids)
        assert found == REFERENCE["find_pattern"](entry_ids)
        if found is not None:
            assert IdPattern(*found).is_valid
            assert [*islice(IdPattern(*found).entry_ids(entry_ids[0]), len(entry_ids))] == entry_ids
    assert loops.find_pattern([0, 63, 64, 127]) == (64, 1 << 63 | 1)
    assert loops.find_pattern([0, 65, 130]) is None


@pytest.mark.parametrize("fault", [None, "missing", "corrupt", "longer", "incomplete", "unsorted"])
def test_replicas_are_merged_only_if_all_are_present_and_equal(loops, fault):
    chance = random.Random(2)
    for schedule in SCHEDULES * 5:
        entries = {n: chance.randbytes(chance.randrange(1, 30)) for n in range(chance.randrange(9), 40)}
        stripes = [stripe(schedule, index, entries) for index in range(schedule.ensemble_size)]
        replicas = [(ids, [entries[n] for n in ids]) for ids in stripes]
        ids, bodies = chance.choice(replicas)
        at = chance.randrange(len(ids))
        if fault == "missing":
            bodies[at] = NoSuchEntryError("missing")
        elif fault == "corrupt":
            bodies[at] = bodies[at][:-1] + bytes([bodies[at][-1] ^ 1])
        elif fault == "longer":
            bodies[at] += b"\0"
        elif fault == "incomplete":
            bodies.pop()
        elif fault == "unsorted":
            ids.reverse()
        forms = [list] if fault == "missing" else [list, pack_records]
        merged = loops.merge_replicas([(some, chance.choice(forms)(each)) for some, each in replicas])
        if fault is None or (fault in ("corrupt", "longer") and schedule.write_quorum_size == 1):
            entries[ids[at]] = bodies[at]  # only the digest can reject a single replica
            assert merged == ([*entries], [*entries.values()])
        else:
            assert merged is None
    assert loops.merge_replicas([]) == ([], [])


def test_responses_go_to_the_oldest_request_up_to_the_first_unusual_frame(loops):
    chance = random.Random(3)
    for schedule in SCHEDULES * 10:
        tables, expected, frames = ({}, {}), ({}, {}), []
        for request_id in range(4):
            ledger_id = chance.choice([5, 2**63 - 1])
            ids = stripe(schedule, chance.randrange(schedule.ensemble_size), range(chance.randrange(9), 20))
            sent = loops.request_reads(tables[0], request_id, READ_HEADER, ledger_id, ids)
            assert sent == b"".join(ReadRequest(0, ledger_id, n).encode() for n in ids)
            REFERENCE["request_reads"](expected[0], request_id, READ_HEADER, ledger_id, ids)
            frames += [ReadResponse(0, ledger_id, n, chance.randbytes(n)).encode() for n in ids]
        unusual = (
            ReadResponse(2, 5, 9),
            ReadResponse(0, 6, 9),
            ReadResponse(0, 5, 9, version=1),
            AddResponse(0, 5, 9),
        )
        frames += [each.encode() for each in chance.sample(unusual, chance.randrange(2))]
        chance.shuffle(frames)
        data = bytearray(b"??" + b"".join(frames))
        data[chance.randrange(len(data))] ^= chance.choice([0, 1, 128])
        arguments = bytes(data[: len(data) - chance.randrange(30)]), 2, chance.choice([42, 43, 1000])
        assert loops.read_responses(*tables, *arguments) == REFERENCE["read_responses"](*expected, *arguments)
        assert tables == expected


async def test_each_waiter_that_is_not_cancelled_gets_its_entry(loops):
    first, second, cancelled, other = (loops.new_outcome(asyncio.get_running_loop()) for _ in range(4))
    waiters, entry = {7: [first, cancelled, second], 8: [other]}, Entry(7, b"payload", 6, 99)
    both = asyncio.gather(first, second)
    cancelled.cancel()
    with pytest.raises(KeyError):  # an error must not keep earlier entries from their callers
        loops.settle_reads(waiters, [entry, entry])
    assert await both == [entry, entry]
    assert (waiters, cancelled.cancelled(), other.done()) == ({8: [other]}, True, False)
