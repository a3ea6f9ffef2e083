"""The decisions about grace periods, on generated histories and disks."""

import math

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from bkctl.errors import CorruptDataError
from bkctl.formats import grace_periods as fmt
from bkctl.formats.grace_periods import GRACE_PERIOD_S
from bkctl.server.gc import shortage
from bkctl.server.gc.pressure import Disk
from bkctl.server.gc.removals import RECORD, GracePeriods
from bkctl.storage.gc.log_usage import LogUsage

MIB, GIB = 1 << 20, 1 << 30
LEDGER_IDS = 0, 1, 2, 1 << 62, (1 << 62) + 1
STEPS = st.tuples(
    st.sampled_from(["search", "search", "cancel", "end", "store", "restart"]),
    st.dictionaries(st.sampled_from(LEDGER_IDS), st.integers(0, 1)),
    st.sampled_from([0, 1, 299, 300]),
)


@pytest.mark.slow
@given(st.lists(STEPS, min_size=8, max_size=40))
def test_a_period_ends_exactly_after_the_running_time_of_its_own_deletion(steps):
    periods, now_s, file = GracePeriods(), 0, fmt.encode(b"", b"")
    ages, stored_ages = {}, {}  # by ledger id and fingerprint
    for step, ledgers, elapsed_s in steps:
        ledger_ids = np.array(sorted(ledgers), np.int64)
        if step == "search":
            assert set(periods.keep_only(ledger_ids)) == ledgers.keys() - {key[0] for key in ages}
            periods.begin([*ledgers], [*ledgers.values()], now_s)
            ages = {key: ages.get(key, 0) for key in ledgers.items()}
        elif step == "cancel":
            for ledger_id in ledgers:
                periods.cancel(ledger_id)
            ages = {key: age for key, age in ages.items() if key[0] not in ledgers}
        elif step == "end":
            periods.end(ledger_ids)
            ages |= {key: math.inf for key in ages if key[0] in ledgers}
        elif step == "store":  # as if a crash had prevented the truncation
            file = fmt.encode(periods.records(now_s).tobytes(), b"") + file[:30]
            stored_ages = {key: min(age, GRACE_PERIOD_S) for key, age in ages.items()}
        else:
            periods, now_s, ages = GracePeriods(), 5000 - now_s, stored_ages
            periods.resume(np.frombuffer(fmt.decode(file)[0], RECORD), now_s)
        now_s += elapsed_s
        ages = {key: age + elapsed_s for key, age in sorted(ages.items())}
        expired = [key for key, age in ages.items() if age >= GRACE_PERIOD_S]
        keys = [(ledger_id, fingerprint) for ledger_id in LEDGER_IDS for fingerprint in (0, 1)]
        assert [key for key in keys if periods.has_expired(*key, GRACE_PERIOD_S, now_s)] == expired
        assert periods.expired(GRACE_PERIOD_S, now_s).tolist() == [key[0] for key in expired]
        assert periods.oldest_first().tolist() == [key[0] for key in sorted(ages, key=ages.get, reverse=True)]
        assert periods.next_end_s(0) == now_s - max(ages.values(), default=-math.inf)


@given(
    usable_gib=st.integers(0, 30),
    bytes_per_s=st.sampled_from([0, 1000, 10 * MIB, 100 * MIB]),
    sizes=st.lists(st.sampled_from([0, 1000, 100 * MIB, GIB, 5 * GIB]), max_size=12),
)
def test_a_shortage_takes_the_oldest_useful_deletions_and_no_more(usable_gib, bytes_per_s, sizes):
    free_bytes = (usable_gib - 5) * GIB
    disk = Disk(100 * GIB, usable_gib * GIB, 5 * GIB, free_bytes < 0, 1, GIB, GIB, working_bytes=GIB)
    needed_bytes = shortage.missing_bytes(disk, bytes_per_s)
    chosen = shortage.choose_ledgers(disk, dict(enumerate(sizes)), needed_bytes, 0)
    useful = [ledger_id for ledger_id, size in enumerate(sizes) if size > MIB]
    assert chosen == useful[: len(chosen)]
    assert not chosen or sum(sizes[each] for each in chosen[:-1]) < needed_bytes
    if free_bytes >= 180 * bytes_per_s or free_bytes + sum(sizes) < -GIB:
        assert not chosen, "the space is not needed, or does not help"
    elif chosen != useful:
        assert free_bytes + sum(sizes[each] for each in chosen) >= 60 * bytes_per_s


@pytest.mark.parametrize(("ratio", "expected"), [(0, {1: 100}), (0.5, {1: 10, 2: 60})])
def test_a_ledger_frees_space_only_in_logs_that_are_then_deleted_or_compacted(ratio, expected):
    logs = [(LogUsage(100, 10), {1: 10}), (LogUsage(100, 100), {2: 60}), (LogUsage(100, 100), {3: 2})]
    assert shortage.freeable_bytes((*log, ratio) for log in logs) == expected


def test_every_truncation_and_changed_byte_of_the_file_is_detected():
    records = bytes(range(20)), bytes(range(40))
    data = fmt.encode(*records)
    assert fmt.decode(data) == records
    for position, byte in enumerate(data):
        for corrupt in (data[:position], data[:position] + bytes([byte ^ 1]) + data[position + 1 :]):
            with pytest.raises(CorruptDataError):
                fmt.decode(corrupt)
