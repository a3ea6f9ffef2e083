"""The garbage collector's states, under generated requests, pauses, failures, clearances and disk usages."""

import random
from collections import Counter

from bkctl.config.bookie import load_bookie_settings
from bkctl.server import disk_monitor
from bkctl.server.gc import planner
from bkctl.server.gc.agenda import Agenda
from bkctl.server.gc.planner import MAJOR, MINOR, DirectoryState, Request, Stage, Step
from bkctl.server.gc.policy import GcPolicy
from bkctl.server.gc.pressure import disks_by_path
from bkctl.server.gc.searches import Scope, Searches
from bkctl.storage.gc import ranking
from bkctl.storage.gc.compaction import CompactionResult
from bkctl.storage.gc.log_usage import LogUsage

SETTINGS = (
    {},
    {"gcWaitTime": "1000", "minorCompactionInterval": "1", "majorCompactionInterval": "2"},
    {"majorCompactionMaxTimeMillis": "3000"},
    {"isForceGCAllowWhenNoSpace": "false"},
)


class Directory:
    """Reports events as a worker does. Its tasks are generators, which yield wherever a worker waits."""

    def __init__(self, policy, seed, reached):
        self.policy, self.random, self.reached = policy, random.Random(seed), reached
        self.agenda = Agenda(policy)
        self.now_s = self.rounds_begun = self.rounds_ended = self.cleared = self.log_count = 0
        self.began_s = {MINOR: 0, MAJOR: 0}
        self.logs, self.failed, self.paused = {}, set(), set()
        self.is_queued = self.is_clearing = self.was_paused = False
        self.passes = []  # the round and the kind of each finished one
        self.premature, self.missed = set(), set()
        self.rounds, self.operator = self.run_rounds(), iter(())
        self.fill(50)

    @property
    def state(self):
        since_s = {kind: self.now_s - began_s for kind, began_s in self.began_s.items()}
        agenda = self.agenda
        return DirectoryState(self.disk, self.disk, since_s, self.paused, agenda.request, agenda.running)

    @property
    def is_idle(self):
        return self.rounds_begun == self.rounds_ended and not self.is_queued

    def fill(self, percent):
        role, state = disk_monitor.DirectoryRole.LEDGERS, disk_monitor.DirectoryState.WRITABLE
        report = disk_monitor.DirectoryReport("/", role, state, 100 << 34, (100 - percent) << 34, 0)
        self.disk = disks_by_path(self.policy, [report])["/"]

    def add_log(self, usage):
        self.log_count += 1
        self.logs[self.log_count] = usage
        return self.log_count

    def collect(self):
        self.add_log(LogUsage(100, self.random.choice((10, 60, 90))))
        self.agenda.note_collection("")
        self.failed.clear()

    def disturb(self):
        kinds = self.random.choice(([], [MINOR], [MAJOR], [MINOR, MAJOR]))
        match self.random.randrange(12):
            case 0:  # an earlier request is cancelled
                self.agenda.request.stage = Stage.ENDED
                self.operator = self.request(kinds)
            case 1:
                self.paused.update(kinds)
            case 2 | 3:
                self.paused.difference_update(kinds)
            case 4:
                self.fill(self.random.choice((50, 85, 93)))
            case 5 | 6:
                self.collect()
                self.is_queued |= self.is_idle
            case 7:
                self.is_clearing = True
            case 8 if self.is_clearing:
                self.cleared, self.is_clearing = self.cleared + 1, False
                self.missed, self.premature = self.missed | self.premature, set()

    def step(self):
        self.now_s += 1
        self.was_paused |= self.paused.issuperset(self.agenda.request.kinds)
        next(self.rounds)
        next(self.operator, None)

    def request(self, kinds):
        request = self.agenda.request = Request(kinds)
        yield
        self.collect()
        request.advance(Stage.SWEEPING)
        self.is_queued, self.was_paused, own_round = True, False, self.rounds_begun + 1
        while self.rounds_ended < own_round:
            if self.rounds_begun < own_round:
                assert all(map(request.wants, kinds)), "an earlier round has served the request"
                assert not request.obstacle
            yield
        is_served = any((own_round, kind) in self.passes for kind in kinds)
        assert is_served or request.obstacle or self.was_paused, "the request is lost"
        self.reached["served" if is_served else request.obstacle or "paused"] += 1
        request.stage = Stage.ENDED

    def run_rounds(self):
        while True:
            if self.is_queued:
                self.is_queued, self.rounds_begun = False, self.rounds_begun + 1
                if self.agenda.failure:
                    self.agenda.skip_round("")
                else:
                    self.agenda.end_round(failure := (yield from self.run_round()))
                    assert (self.agenda.failure, self.agenda.running) == (failure, None)
                self.rounds_ended += 1
            yield

    def run_round(self):
        agenda = self.agenda
        agenda.begin_round()
        assert set(agenda.take_repeats(self.cleared, is_clearing=self.is_clearing)) == self.missed
        self.reached.update("repeated" for _ in self.missed)
        self.missed.clear()
        yield
        while agenda.begin_pass(self.state, self.now_s):
            step = Step.CONTINUE
            while step is Step.CONTINUE and (source := self.next_source(agenda.running.goal)):
                if failure := (yield from self.compact(agenda.running.goal.kind, source)):
                    return failure
                step = agenda.continue_pass(self.state, self.now_s, is_round_queued=self.is_queued)
                assert step is Step.STOP or not self.is_queued, "a request waits for a whole pass"
                self.reached[step] += 1
            self.is_queued |= step is Step.REPLACE
            if step in (Step.STOP, Step.REPLACE) or not self.finish_pass():
                break
            yield
        return ""

    def next_source(self, goal):
        return next(ranking.below(self.agenda.candidates(ranking.rank(self.logs)), goal.ratio), None)

    def compact(self, kind, source):
        assert not planner.should_abort(self.policy, self.state, kind)
        assert source.log_id not in self.failed
        yield
        if planner.should_abort(self.policy, self.state, kind):
            assert kind in self.paused or not self.agenda.request.wants(kind)
            return "stopped"
        assert kind not in self.paused
        if self.random.random() < 0.1:
            return "failed"
        done = CompactionResult()
        if self.random.random() < 0.1:
            self.failed.add(source.log_id)
        else:
            usage = self.logs.pop(source.log_id)
            assert usage.total_bytes == 100, "a log is compacted again, although nothing was deleted"
            copied = self.random.choice((usage.live_bytes, 99))  # the index may locate garbage
            log_id = self.add_log(LogUsage(copied, usage.live_bytes))
            done = CompactionResult(log_id, copied_bytes=copied, deleted_ids=[source.log_id])
        self.agenda.note_compaction(done, {source.log_id: source.usage}, {source.log_id})
        return ""

    def finish_pass(self):
        if finished := self.agenda.finish_pass(self.cleared, is_clearing=self.is_clearing):
            kind = finished.goal.kind
            assert (self.rounds_begun, kind) not in self.passes
            self.passes.append((self.rounds_begun, kind))
            self.began_s[kind] = self.began_s[MINOR] = finished.began_s
            if self.is_clearing:
                self.premature.add(kind)
                self.missed.discard(kind)
        return finished


def test_each_request_is_served_by_a_later_round_and_all_work_ends():
    policies, reached = [GcPolicy.of(load_bookie_settings(None, each)) for each in SETTINGS], Counter()
    for seed in range(120):
        print("seed", seed)
        directory = Directory(policies[seed % len(policies)], seed, reached)
        for _ in range(100):
            directory.disturb()
            directory.step()
        directory.paused.clear()
        for _ in range(3 * len(directory.logs) + 10):
            directory.step()
        assert (directory.is_idle, directory.agenda.request.stage) == (True, Stage.ENDED)
        directory.collect()
        candidates = {each.log_id for each in directory.agenda.candidates(ranking.rank(directory.logs))}
        assert candidates == {i for i, usage in directory.logs.items() if usage.total_bytes == 100}
    assert reached.keys() == {"served", "paused", "stopped", "failed", "repeated", *Step}


def test_only_the_first_search_after_a_request_ends_grace_periods():
    chance, searches = random.Random(0), Searches()
    is_requested = is_owed = is_running = False
    for _ in range(1000):
        match chance.choice(("request", "interrupt", "begin", "begin", "end", "fail")):
            case "request":
                searches.requested, is_requested = Scope.ALL, True
            case "interrupt":
                searches.owed, is_owed = Scope.EXPIRED, True
            case "begin" if not is_running:
                scope = searches.begin(scheduled := chance.choice((Scope.NONE, Scope.EXPIRED)))
                assert scope is (Scope.ALL if is_requested else Scope.EXPIRED if is_owed else scheduled)
                is_requested, is_running = False, True
            case "end" if is_running:
                searches.end()
                is_owed = is_running = False
            case "fail":
                is_running = False
        assert searches.is_due(Scope.NONE, needs_report=True) == (is_owed or not searches.has_run)
