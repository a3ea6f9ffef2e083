"""The state of one directory's compactions. Performs no I/O, and reads no clock.

A *compaction* replaces a few logs by one, a *pass* compacts all logs below a threshold, and a *round* runs
the passes that are due. `worker` runs one round at a time, and reports each event here. Invariants:

1. Only a round that began after a request's sweep serves it, because an earlier one may miss its garbage.
2. A round finishes each kind of scheduled pass at most once, although a pass may outlast its interval.
3. What has failed is not retried before the next collection.
"""

from collections.abc import Iterable, Iterator, Mapping

from bkctl.server.gc import planner
from bkctl.server.gc.planner import DirectoryState, Pass, Request, Stage, Step
from bkctl.server.gc.policy import CompactionType, GcPolicy
from bkctl.storage.gc.compaction import CompactionResult
from bkctl.storage.gc.log_usage import LogUsage
from bkctl.storage.gc.ranking import Candidate


class Agenda:
    """Holds the request and the pass in progress, and what earlier passes have left behind.

    Attributes:
        failure: Why no round may run until the next collection, or "".
        failed_logs: The logs that their compaction has left in place since the last collection.
    """

    def __init__(self, policy: GcPolicy) -> None:
        self.request = Request(stage=Stage.ENDED)
        self.running: Pass | None = None
        self.failure = ""
        self.failed_logs: set[int] = set()
        self.policy = policy
        self._finished: set[CompactionType] = set()  # in this round
        self._premature: dict[CompactionType, int] = {}  # see `finish_pass`
        self._irreducible: dict[int, int] = {}  # the live bytes by log; see `note_compaction`

    def note_collection(self, failure: str) -> None:
        """Record the sweep that has followed a search, and why it did not finish."""
        self.failure = failure
        self.failed_logs.clear()

    def begin_round(self) -> None:
        self._finished.clear()
        self.request.advance(Stage.QUEUED)

    def skip_round(self, sweep_failure: str) -> None:
        """Report to a queued request why no round can run."""
        self.request.advance(Stage.QUEUED)
        self.request.note_obstacle(sweep_failure or self.failure)

    def end_round(self, failure: str) -> None:
        self.running = None
        if failure:
            self.failure = failure
            self.request.note_obstacle(failure)

    def begin_pass(self, state: DirectoryState | None, now_s: float) -> bool:
        """Begin the next pass of the round, or return False if none is due."""
        goal = None if state is None else planner.choose_goal(self.policy, state)
        if goal is None or (goal.is_scheduled and goal.kind in self._finished):
            return False
        self.running = Pass(goal, now_s)
        return True

    def continue_pass(self, state: DirectoryState | None, now_s: float, *, is_round_queued: bool) -> Step:
        """Return what follows a compaction. A queued round takes over, because it may serve a request."""
        if state is None or is_round_queued:
            return Step.STOP
        step, self.running = planner.next_step(self.policy, state, now_s)
        return step

    def finish_pass(self, cleared_count: int, *, is_clearing: bool) -> Pass | None:
        """End the pass, and return it if it was scheduled. Otherwise the round is over.

        During a clearance it is *premature*, because its survey has seen only `cleared_count` ledgers.
        """
        finished, self.running = self.running, None
        if finished is None or not finished.goal.is_scheduled:
            return None
        self._finished.add(finished.goal.kind)
        self.request.advance(Stage.SERVING)
        if is_clearing:
            self._premature[finished.goal.kind] = cleared_count
        return finished

    def take_repeats(self, cleared_count: int, *, is_clearing: bool) -> list[CompactionType]:
        """Return the premature passes that have missed logs, which their clearance has released since."""
        missed = [kind for kind, count in self._premature.items() if count < cleared_count]
        for kind in missed if is_clearing else [*self._premature]:
            del self._premature[kind]
        return missed

    def candidates(self, ranked: Iterable[Candidate]) -> Iterator[Candidate]:
        """Yield the logs that no earlier compaction has excluded."""
        for each in ranked:
            is_irreducible = self._irreducible.get(each.log_id) == each.usage.live_bytes
            if each.log_id not in self.failed_logs and not is_irreducible:
                yield each

    def note_compaction(
        self, done: CompactionResult, usages: Mapping[int, LogUsage], tried: set[int]
    ) -> None:
        """Exclude the `tried` logs that remain, and a new log that has kept garbage, until it has more.

        A compaction copies every entry that the index locates, even if the index has no record of its ledger.
        Such entries count as garbage, so their log would be compacted without end.
        """
        self.failed_logs |= tried.difference(done.deleted_ids)
        for source in done.deleted_ids:
            self._irreducible.pop(source, None)
        if done.log_id is not None and usages.keys() >= set(done.deleted_ids):
            live_bytes = sum(usages[source].live_bytes for source in done.deleted_ids)
            if done.copied_bytes > live_bytes:
                self._irreducible[done.log_id] = live_bytes
