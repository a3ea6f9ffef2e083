"""Every way of adding an entry follows one ordered list of rules, in generated states of a bookie."""

import random
from collections import Counter
from functools import partial
from types import SimpleNamespace

import pytest

from bkctl.errors import BookKeeperError, IncorrectParameterError, LedgerFencedError, WriteError
from bkctl.formats import request_v2 as v2
from bkctl.formats.journal import RECORD_BYTES_MAX
from bkctl.formats.result_code import ResultCode, code_of_error
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.server.admission.fence_check import AddVerdict, FenceCheck, FenceCheckPendingError
from bkctl.server.bookie import Bookie
from bkctl.storage.write_cache import WriteCache
from bkctl.types import LedgerMetadata, Segment
from tests.sim.bookie_node import MemoryStorage
from tests.support.embedded_bookie import KEY, OTHER_KEY, WITHOUT_HISTORY, add

pytestmark = pytest.mark.slow

CASES_PER_RULE = 60
QUEUED_BYTES_MAX = 1 << 20
SCHEDULE = RoundRobinSchedule.of(LedgerMetadata(1, 1, 1, (Segment(0, ("bookie-1",)),)))
FACTS = {
    "path": ["run", "single"] * 2 + ["replica"],
    "ledger": ["checked", "unchecked"] * 6
    + ["fenced", "limbo"] * 3
    + ["unknown", "retained", "tombstone", "negative"],
    "space": ["free"] * 8 + ["reserve", "none", "none", "offline"],
    "read_only": [False] * 7 + [True],
    "allows_high_priority": [True] * 5 + [False],
    "cache": ["free"] * 5 + ["full"],
    "stalled": [False, True],
    "journal_full": [False] * 3 + [True],
    "memory_full": [False] * 4 + [True],
    "recovery": [False] * 3 + [True],
    "high_priority": [False, True],
    "key": [KEY] * 11 + [OTHER_KEY],
    "entry_id": [0, 40, 60],  # a known ledger has entries up to 50 on disk
    "verdict": ["open"] * 3 + ["closed", "elsewhere", "other key", "pending"],
    "belongs_here": [False, True],
    "meanwhile": ["nothing", "fence", "limbo", "no space", "read-only", "full cache"],
}


def generate(seed):
    chance = random.Random(seed)
    c = SimpleNamespace(**{name: chance.choice(values) for name, values in FACTS.items()})
    c.is_known = c.ledger in ("checked", "unchecked", "fenced", "limbo")
    if c.path == "replica":
        c.recovery = c.high_priority = True
    return c


def rules(c):
    """Return the condition and the outcome of each rule, in the order of their precedence."""
    has_peer = c.path != "replica"
    is_urgent = c.high_priority and c.allows_high_priority
    is_unchecked = not c.recovery and (c.ledger != "checked" or c.entry_id == 0)
    is_foreign = is_unchecked and not c.belongs_here
    is_held = has_peer and c.is_known and c.entry_id <= 50
    outlasts_fence = c.recovery or (is_unchecked and (c.ledger in ("fenced", "limbo") or c.verdict != "open"))
    return [
        (c.ledger == "negative", "EBADREQ"),
        (c.space == "offline", "EREADONLY"),
        ((c.read_only or c.space != "free") and not is_urgent, "EREADONLY"),
        (c.space == "none" and not (c.recovery and c.is_known and has_peer), "EREADONLY"),
        (c.ledger == "retained", "EIO"),
        (c.ledger == "tombstone" and not c.recovery, "EFENCED"),
        (c.is_known and c.key != KEY, "EUA"),
        (is_unchecked and c.verdict == "pending", "awaits metadata"),
        (is_unchecked and c.verdict == "other key", "EUA"),
        (is_foreign and (c.ledger == "fenced" or c.verdict == "closed"), "EFENCED"),
        (is_foreign and (c.ledger == "limbo" or c.verdict == "elsewhere"), "EIO"),
        (c.space == "none" and (c.memory_full or c.entry_id > 50), "EREADONLY"),
        (c.space == "none", "held, then acknowledged"),
        (not has_peer and (c.journal_full or c.cache == "full"), "waits"),
        (c.cache == "full" and c.stalled, "EREADONLY"),
        (c.cache == "full", "paused"),
        (not is_held, "stored"),
        (c.memory_full and c.stalled, "EREADONLY"),
        (c.memory_full, "paused"),
        (c.meanwhile == "fence" and not outlasts_fence, "held, then EFENCED"),
        (c.meanwhile == "limbo" and not outlasts_fence, "held, then EIO"),
        (c.meanwhile == "no space", "held, then EREADONLY"),
        (c.meanwhile == "full cache" and c.stalled, "held, then EREADONLY"),
        (c.meanwhile == "full cache", "held, then waits"),
        (True, "held, then stored"),
    ]


class Scenario:
    """A bookie in a generated state. This object is also its peer, its journal and its disk lookup."""

    closed = False

    def __init__(self, c, storage, ledger_id):
        self.case, self.outcome, self.disk_reads, self.checkpoints = c, None, [], []
        self.ledger_id = -ledger_id if c.ledger == "negative" else ledger_id
        flags = c.recovery * v2.RECOVERY_ADD | c.high_priority * v2.HIGH_PRIORITY
        self.request = add(self.ledger_id, c.entry_id, key=c.key, flags=flags)
        self.queued_bytes = c.journal_full * (QUEUED_BYTES_MAX + 1)
        self.bookie = bookie = Bookie(
            storage,
            [self],
            queued_bytes_max=QUEUED_BYTES_MAX,
            request_checkpoint=lambda: self.checkpoints.append(None),
            fence_check=FenceCheck(self.read_metadata, held_bytes_max=QUEUED_BYTES_MAX),
            **WITHOUT_HISTORY | {"overwrite_lookup": self},
        )
        bookie.read_only, bookie.high_priority_writes = c.read_only, c.allows_high_priority
        bookie.overwrites.held_bytes = bookie.redundant_adds.held_bytes = c.memory_full * (
            QUEUED_BYTES_MAX + 1
        )
        (self.directory,) = bookie.storage.directories
        self.directory.active, self.directory.rejects_when_full = WriteCache(4096), c.stalled
        self.create_ledger()
        self.set_space(c.space)
        if c.cache == "full":
            self.fill_cache()

    def create_ledger(self):
        state, directory = self.case.ledger, self.directory
        if self.case.is_known:
            ledger = directory.create_ledger(self.ledger_id, KEY)
            directory.set_initial_entry_id(ledger, 50)
            ledger.writer_checked = ledger.key_journaled = state == "checked"
            ledger.fenced, ledger.limbo = state == "fenced", state == "limbo"
        elif state == "retained":
            directory.create_ledger(self.ledger_id, KEY)
            directory.retain_ledger(self.ledger_id)
        elif state == "tombstone":
            directory.tombstones.add(self.ledger_id)

    def set_space(self, space):
        directory = self.directory
        directory.accepts_adds, directory.accepts_recovery_adds = (
            space == "free",
            space in ("free", "reserve"),
        )
        directory.offline, directory.confirms_recovery_adds = space == "offline", space != "offline"

    def fill_cache(self):
        self.directory.active.used = self.directory.active.capacity

    def read_metadata(self, ledger_id, then):
        c = self.case
        rejection = {"closed": LedgerFencedError("closed"), "elsewhere": WriteError("elsewhere")}.get(
            c.verdict
        )
        key = b"another key" if c.verdict == "other key" else None
        if c.verdict == "pending":
            self.outcome = "awaits metadata"
        else:
            then({ledger_id: AddVerdict(rejection, ((0, 100, 0),) if c.belongs_here else (), SCHEDULE, key)})

    def read_disk(self, _directory, _load, then):
        self.disk_reads.append(then)

    def append(self, parts, _token, **_options):
        self.outcome = "stored" if parts else self.outcome or "acknowledged"

    def settle(self): ...

    def send(self, response):
        (self.outcome,) = (code.name for code in ResultCode if code.rc == v2.decode_response(response[4:]).rc)

    def pause(self, _reason):
        self.outcome = self.outcome or "paused"

    def submit(self):
        c, bookie, entry = self.case, self.bookie, self.request.body
        try:
            if c.path == "run":
                frame = bytearray(self.request.encode())
                is_taken = bookie.process_adds(self, frame, 0, len(frame)) > 0
            elif c.path == "single":
                response = v2.AddResponse(0, self.ledger_id, c.entry_id).encode()
                flags = {"recovery": c.recovery, "high_priority": c.high_priority, "deferred_sync": False}
                is_taken = bookie.add_entry(self, c.key, entry, response, **flags)
            else:
                is_taken = bookie.store_replica(self.ledger_id, c.key, entry, lambda: None)
            assert is_taken == (self.outcome not in (None, "paused") or bool(self.disk_reads))
        except FenceCheckPendingError:
            bookie.fence_check.hold(self, self.ledger_id, 1, self.submit)
        except BookKeeperError as error:
            self.outcome = code_of_error(error).name

    def run(self):
        """Submit the add, change the state while the add waits for the disk, and return the outcome."""
        self.submit()
        if not self.disk_reads:
            return self.outcome or "waits"
        match self.case.meanwhile:
            case "fence":
                self.directory.set_fenced(self.bookie.ledger(self.ledger_id))
            case "limbo":
                self.directory.set_limbo(self.bookie.ledger(self.ledger_id))
            case "no space":
                self.set_space("none")
            case "read-only":
                self.bookie.read_only = True
            case "full cache":
                self.fill_cache()
        self.disk_reads.pop()({self.case.entry_id: self.request.body})
        return f"held, then {self.outcome or 'waits'}"


def test_the_first_rule_that_applies_decides_on_every_path():
    applied, storage = Counter(), MemoryStorage()
    for seed in range(1, 5000):
        c = generate(seed)
        number, expected = next((n, outcome) for n, (applies, outcome) in enumerate(rules(c)) if applies)
        applied[number] += 1
        if applied[number] > CASES_PER_RULE:
            continue
        scenario = Scenario(c, storage, ledger_id=seed)
        assert scenario.run() == expected, (seed, c)
        is_counted = c.path != "replica" and expected.endswith(("stored", "acknowledged"))
        assert scenario.bookie.adds_in_progress == is_counted, (seed, c)
        assert scenario.bookie.statistics.recovery_adds == (is_counted and c.recovery), (seed, c)
        assert bool(scenario.directory.cached_entry(seed, c.entry_id)) == expected.endswith("stored"), (
            seed,
            c,
        )
        assert scenario.checkpoints or not expected.endswith("waits"), (seed, c)
    assert sorted(applied) == [*range(len(rules(c)))]


@pytest.mark.system
def test_a_record_that_a_replay_would_reject_is_not_stored_as_part_of_a_run():
    healthy = SimpleNamespace(is_known=True, **{name: values[0] for name, values in FACTS.items()})
    scenario = Scenario(healthy, MemoryStorage(), ledger_id=1)
    scenario.directory.active = WriteCache(2 * RECORD_BYTES_MAX)
    small = add(1, 60).encode()
    frames = bytearray(small + add(1, 61, bytes(RECORD_BYTES_MAX)).encode())
    process = partial(scenario.bookie.process_adds, scenario, frames, end=len(frames))
    stop = process(position=0)
    assert stop == len(small)
    with pytest.raises(IncorrectParameterError, match="exceeds the limit"):
        process(position=len(small))
