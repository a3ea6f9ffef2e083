"""Replaces a bookie that persistently delays a writer's acknowledgements without timing out.

Adds carry no timestamps. If the periodic check finds pending adds, the next batch becomes a *sample*, whose
responses are polled at doubling intervals. A sample counts against a bookie if it is still unacknowledged and
that bookie has taken several times as long as its peers. Bookies that are equally slow are therefore kept,
and so is a slow one that no ack quorum needs, or one whose adds wait for the client's own link.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial

from bkctl.client.ensemble.actions import ActionRunner
from bkctl.client.ensemble.bookie_watcher import BookieWatcher
from bkctl.client.transport.channel import BookieChannel
from bkctl.client.transport.downlink import SLOW_FACTOR
from bkctl.errors import BkctlError
from bkctl.quorum.add_pipeline import ACCEPTING_ADDS
from bkctl.quorum.adds import LedgerAdds
from bkctl.quorum.handover import Handover
from bkctl.runtime import running_time
from bkctl.types import INVALID_ENTRY_ID, BookieId, EntryId

_SCORE_MAX = 6  # a slow sample adds 1 to a bookie's score
_FAST_CREDIT = 2  # any other sample subtracts this, so that occasional delays do not accumulate
_PAUSE_S = 30.0  # after an attempt, because each one reads the metadata store

log = logging.getLogger(__name__)


@dataclass(slots=True)
class _Sample:
    """A batch of adds, its bookies, and upper bounds of their response times so far, in ascending order."""

    sent_s: float  # postponed by stalls of this process
    admitted: int
    last_entry_id: int
    bookies: list[BookieId]
    step_s: float  # the delay of the next poll
    elapsed_s: float = 0.0  # at the last poll
    took_s: list[float] = field(default_factory=list)


class SlowBookies:
    """Samples the adds of one writer. Delays below `slow_ms` are ignored, and 0 disables the sampling.

    A spare has `add_timeout_ms` to store its first entry.
    """

    def __init__(
        self,
        adds: LedgerAdds,
        chooser: BookieWatcher,
        actions: ActionRunner,
        perform: Callable[..., None],
        slow_ms: int,
        add_timeout_ms: int,
        channels: Mapping[BookieId, BookieChannel],
    ) -> None:
        self._channels = channels
        self._adds = adds
        self._chooser = chooser
        self._actions = actions
        self._perform = perform
        self._slow_s = slow_ms / 1000
        self._add_timeout_s = add_timeout_ms / 1000
        self._loop = asyncio.get_running_loop()
        self._scores: dict[BookieId, int] = {}
        self._suspects: set[BookieId] = set()  # the next batch for one of these becomes a sample
        self._sampling = False
        self._replacing = False
        self._paused_until_s = 0.0

    def check(self) -> None:
        """Request a sample if a bookie may be slow. Call this periodically."""
        adds = self._adds
        if not (self._slow_s and (adds.pending_entries or self._scores)) or self._sampling:
            return
        if adds.may_replace_slow and not self._replacing and self._loop.time() >= self._paused_until_s:
            self._scores = {b: score for b, score in self._scores.items() if b in adds.ensemble}
            self._suspects = {*self._scores, *adds.behind(adds.admitted)}

    def adding(self) -> None:
        """Start a requested sample. Call this just before a batch is sent."""
        if self._suspects and not self._sampling:
            self._sampling = True
            self._loop.call_soon(self._actions.guard, self._start)

    def _start(self) -> None:
        adds = self._adds
        bookies = adds.behind(adds.admitted)
        if len(bookies) < 2 or not adds.may_replace_slow or self._suspects.isdisjoint(adds.ensemble):
            self._end()
        elif self._suspects.isdisjoint(bookies):  # striping has bypassed them, so use the next batch
            self._sampling = adds.watched = False
        else:
            step_s = self._slow_s / SLOW_FACTOR
            sample = _Sample(self._loop.time(), adds.admitted, adds.last_add_pushed, bookies, step_s)
            self._actions.call_later(step_s, self._poll, sample)

    def _poll(self, sample: _Sample) -> None:
        adds, now_s = self._adds, self._loop.time()
        sample.sent_s += running_time.stalled_seconds(now_s - sample.sent_s - sample.elapsed_s, sample.step_s)
        elapsed_s = sample.elapsed_s = now_s - sample.sent_s
        waiting = [b for b in adds.behind(sample.admitted) if b in sample.bookies]
        if not waiting or adds.last_acked >= sample.last_entry_id:
            self._score(sample, [])
            return
        sample.took_s += [elapsed_s] * (len(sample.bookies) - len(waiting) - len(sample.took_s))
        median = (len(sample.bookies) - 2) // 2  # the lower one, among the peers of one bookie
        if len(sample.took_s) > median and elapsed_s >= SLOW_FACTOR * sample.took_s[median]:
            congested = {b for b, channel in self._channels.items() if channel.is_congested}
            self._score(sample, [b for b in waiting if b not in congested])
        else:
            sample.step_s = max(elapsed_s, self._slow_s / SLOW_FACTOR)
            self._actions.call_later(sample.step_s, self._poll, sample)

    def _end(self) -> None:
        self._sampling = False
        self._suspects.clear()

    def _score(self, sample: _Sample, slow: list[BookieId]) -> None:
        self._end()
        for bookie_id in sample.bookies:
            score = self._scores.pop(bookie_id, 0) + (1 if bookie_id in slow else -_FAST_CREDIT)
            if score >= _SCORE_MAX:
                self._scores.clear()
                self._paused_until_s = self._loop.time() + _PAUSE_S
                self._actions.start(self._replace(bookie_id))
                return
            if score > 0:
                self._scores[bookie_id] = score

    async def _replace(self, bookie_id: BookieId) -> None:
        """Choose and announce a spare while adds continue, so that nothing changes if either step fails."""
        adds, metadata = self._adds, self._adds.metadata
        if bookie_id not in metadata.last_segment.ensemble:
            return
        self._replacing = True
        try:
            spare = await self._chooser.replacement_for_slow(metadata, bookie_id)
            if spare is None or not adds.may_replace_slow:
                return
            announced = await self._actions.announce_spare(spare)
        except BkctlError as error:
            log.debug("ledger %d: cannot replace the slow bookie %s: %s", adds.ledger_id, bookie_id, error)
            return
        finally:
            self._replacing = False
        if announced is not None and adds.may_replace_slow and adds.metadata is metadata:
            log.warning("ledger %d: replacing the slow bookie %s with %s", adds.ledger_id, bookie_id, spare)
            self._perform(adds.replace_slow, bookie_id, spare, announced)
            if adds.handover is not None:
                self._watch_spare(adds.handover, INVALID_ENTRY_ID)

    def _is_delayed(self, bookie_id: BookieId, submitted_s: float) -> bool:
        channel = self._channels.get(bookie_id)
        return channel is not None and channel.are_adds_delayed(submitted_s, self._add_timeout_s)

    def _watch_spare(self, handover: Handover, acked_before: EntryId) -> None:
        """Give up a spare that has failed, or that lacks an entry which was acknowledged a timeout ago."""
        adds = self._adds
        if handover.proposed:
            return
        if adds.handover is handover and handover.stored_through >= acked_before:
            check = partial(self._actions.guard, self._watch_spare, handover, adds.last_acked)
            is_delayed = partial(self._is_delayed, handover.spare, self._loop.time())
            running_time.Timer(self._add_timeout_s, check, extend=is_delayed)
        elif adds.state in ACCEPTING_ADDS:
            if adds.handover is handover:
                adds.end_handover()
            self._chooser.report_failure(handover.spare)
            log.warning("ledger %d: the spare bookie %s has stored no entry", adds.ledger_id, handover.spare)
