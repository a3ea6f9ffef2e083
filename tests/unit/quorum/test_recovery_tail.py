"""A recovery reads a long tail completely and within its memory, wherever the replicas are."""

import random
from itertools import accumulate

import pytest

from bkctl.errors import NoSuchEntryError, ReadError
from bkctl.formats.entry import Digester
from bkctl.quorum import recovery_tail
from bkctl.quorum.actions import FenceBookie, ReadForRecovery, SendAdds, WriteMetadata
from bkctl.quorum.recovery import LedgerRecovery
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import DigestType, LedgerMetadata, MetadataState, Segment, Versioned
from tests.support.packing import pack_entries

DIGESTER = Digester(DigestType.CRC32, b"")
SPAN_BYTES, LARGE = 16_000, 8_000
SIZES = {
    "small": [200] * 300,
    "large": [LARGE] * 40,
    "small, then large": [1] * 200 + [LARGE] * 40,
    "bursts": ([1] * 70 + [LARGE] * 30) * 2 + [1],
}


@pytest.mark.fault("F75")
@pytest.mark.parametrize("writer", ["healthy", "with gaps", "out of order"])
@pytest.mark.parametrize("ensemble", ["abc", "abcde"])
@pytest.mark.parametrize("pattern", SIZES)
def test_every_acknowledged_entry_is_found_within_the_bound(pattern, ensemble, writer, monkeypatch):
    monkeypatch.setattr(recovery_tail, "SPAN_BYTES", SPAN_BYTES)
    sizes, chance = SIZES[pattern], random.Random(f"{pattern} {ensemble} {writer}")
    lengths = [*accumulate(sizes[::-1])][::-1] if writer == "out of order" else [*accumulate(sizes)]
    metadata = LedgerMetadata(len(ensemble), 3, 2, (Segment(0, tuple(ensemble)),))
    stored = [{} for _ in ensemble]
    for entry_id, size in enumerate(sizes):
        (body,), _ = pack_entries(DIGESTER, 1, entry_id, -1, lengths[entry_id] - size, [bytes(size)])
        replicas = [body] * 3
        if writer == "with gaps" and chance.random() < 0.05 and entry_id < len(sizes) - 5:
            replicas = chance.sample([body, NoSuchEntryError(), chance.choice([ReadError(), body + b"!"])], 3)
        for index, replica in zip(RoundRobinSchedule.of(metadata).write_set(entry_id), replicas, strict=True):
            stored[index][entry_id] = replica

    recovery = LedgerRecovery(1, Versioned(metadata.with_state(MetadataState.IN_RECOVERY), 0), DIGESTER)
    actions, events, reads = recovery.start(), [], 0
    while not (actions and isinstance(actions[-1], WriteMetadata)):
        for action in actions:
            match action:
                case FenceBookie(index):
                    events.append((recovery.fenced, index, stored[index][max(stored[index])]))
                case ReadForRecovery(index, _, ids):
                    events += [
                        (recovery.entry_read, index, n, stored[index].get(n, NoSuchEntryError())) for n in ids
                    ]
                    reads += sum(n < len(sizes) for n in ids)
                    awaited = {each[2] for each in events if each[0] == recovery.entry_read}
                    awaited_bytes = sum(
                        sizes[n] for n in awaited if recovery.entries_rewritten <= n < len(sizes)
                    )
                    assert awaited_bytes <= 2 * SPAN_BYTES + (recovery_tail.READS_MAX + 1) * LARGE
                case SendAdds(bookie_id, first, last):
                    events.append((recovery.stored, bookie_id, first, last))
        handle, *arguments = events.pop(chance.randrange(min(len(events), 20)))
        actions = handle(*arguments)
    assert actions[-1].metadata == metadata.with_closed(len(sizes) - 1, lengths[-1])
    assert writer == "with gaps" or reads <= 1.2 * len(sizes)
