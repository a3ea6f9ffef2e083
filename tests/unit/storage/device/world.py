"""A ledger directory in virtual time, whose scheduler, flush steps and cache policy are the shipped ones.

The disk, the clients and the threads are models that move sizes instead of bytes.
"""

import asyncio
import math
import time
from collections import Counter, deque
from typing import NamedTuple

from bkctl.storage.cache_policy import CachePolicy
from bkctl.storage.device.directory_io import DirectoryIo
from bkctl.storage.device.model import PROBE_BYTES
from bkctl.storage.device.scheduler import IoClass, Scheduler
from bkctl.storage.device.turns import take_turn
from tests.support.disks import Speed

MIB = 1 << 20
TICK_S = 0.02
_CHECKPOINT_SYNCS = 5  # of the indexes, the labels and the log mark


class Disk:
    """Serves requests in the order of their arrival. `busy_s` has the time that each user took."""

    def __init__(self, speed: Speed):
        self.speed, self.busy_s, self.idle_s = speed, Counter(), 0.0

    async def serve(self, user, size_bytes, pieces=1):
        speed, now_s = self.speed, time.monotonic()
        costs_s = size_bytes / speed.mb_per_s / 1e6, pieces / speed.iops
        cost_s = sum(costs_s) if speed.rotates else max(costs_s)
        self.busy_s[user] += cost_s
        self.idle_s = max(self.idle_s, now_s) + cost_s
        await asyncio.sleep(self.idle_s - now_s + speed.latency_ms / 1000)


class Load(NamedTuple):
    """Clients that read without a break, from ledgers that lie in pieces of this size."""

    kind: IoClass
    clients: int = 1
    piece_bytes: float = math.inf


class World:
    """Runs adds and other loads. `worst` has the highest value of each figure during the last `observe`.

    `entry_bytes` is the size of the ledgers' pieces in the journal, where they may stay.
    """

    def __init__(self, speed, *, shares_journal=False, cache_bytes=512 * MIB, ledgers=200, entry_bytes=0):
        self._entry_bytes = entry_bytes
        self.disk, self.add_rate, self.worst = Disk(speed), 0.0, Counter()
        self._shares_journal, self._ledgers = shares_journal, ledgers
        self._added = self._active = self._flushing = self._flushed = 0
        self._policy = CachePolicy(min(24 * MIB, cache_bytes), cache_bytes)
        self._policy.spare_disk_bytes = 1 << 40
        self._throttled_s = 0.0
        self.scheduler = Scheduler(
            shares_journal=shares_journal,
            added_bytes=lambda: self._added,
            throttled_s=lambda: self._throttled_s,
        )
        self.io = DirectoryIo(self.scheduler, lambda: self._policy.backlog(self._active))
        self._served_s = {}
        self._due, self._unsynced = asyncio.Event(), asyncio.Event()
        self._tasks = [asyncio.create_task(each()) for each in (self._add, self._journal, self._checkpoint)]

    def start(self, load: Load):
        self._served_s[load.kind] = time.monotonic()
        self._tasks += [asyncio.create_task(self._read(load)) for _ in range(load.clients)]

    def stop(self):
        for task in self._tasks:
            task.cancel()

    async def observe(self, seconds):
        """Let time pass, and return the share of the disk that each user has had."""
        self.worst.clear()
        self.disk.busy_s.clear()
        for ended in (await asyncio.wait(self._tasks, timeout=seconds))[0]:
            ended.result()
        return Counter({user: busy_s / seconds for user, busy_s in self.disk.busy_s.items()})

    async def throttle(self, seconds, cpus, period_s=0.1):
        """Run the process for only a share of each period, as a CPU quota does. The disk continues."""
        for _ in range(round(seconds / period_s)):
            await asyncio.sleep(cpus * period_s)
            self.pause((1 - cpus) * period_s)
            self._throttled_s += (1 - cpus) * period_s

    def pause(self, seconds):
        """Stop the process. Its clients send nothing meanwhile."""
        asyncio.get_running_loop().block(seconds)

    def _note(self, figure, value):
        self.worst[figure] = max(self.worst[figure], value)

    def _update(self):
        self._policy.update(time.monotonic(), self.io.model, self._active, self._flushed)

    async def _add(self):
        waiting = deque()
        while True:
            await asyncio.sleep(TICK_S)
            now_s = time.monotonic()
            if self.add_rate:
                waiting.append([now_s, int(self.add_rate * TICK_S)])
            self._update()
            while waiting and (free := self._policy.limit_bytes - self._active) > 0:
                taken = min(free, waiting[0][1])
                self._active += taken
                self._added += taken
                waiting[0][1] -= taken
                if not waiting[0][1]:
                    waiting.popleft()
                self._unsynced.set()
            if self._active > self._policy.due_bytes:
                self._due.set()
            self._note("cache wait", now_s - waiting[0][0] if waiting else 0)
            self._note("memory", self._active + self._flushing)
            for kind, served_s in self._served_s.items():
                self._note(kind, now_s - served_s)

    async def _journal(self):
        synced = 0
        while self._shares_journal:
            await self._unsynced.wait()
            self._unsynced.clear()
            self._note("journal wait", self.disk.idle_s - time.monotonic())
            size_bytes, synced = self._added - synced, self._added
            await self.disk.serve("journal", size_bytes)

    async def _checkpoint(self):
        while True:
            await self._due.wait()
            self._due.clear()
            self.io.set_checkpointing(True)
            self._flushing, self._active = self._active, 0
            self._policy.begin_flush(self._flushing, self._ledgers)
            self._update()
            with self.io.flush.running():
                stays = self._entry_bytes >= (self.io.flush.piece_bytes_min() or math.inf)
                self._note("stays", stays)
                while not stays and self._flushed < self._flushing:
                    await self._flush_step()
                self.io.flush.note_sync(await self._write(PROBE_BYTES))
            self._flushing = self._flushed = 0
            self._policy.end_flush(self._active)
            for _ in range(_CHECKPOINT_SYNCS):
                await self.disk.serve(IoClass.FLUSH, PROBE_BYTES)
            self.io.set_checkpointing(False)

    async def _flush_step(self):
        io = self.io.flush
        step_bytes, probes = io.next_step()
        step_bytes = min(step_bytes, self._flushing - self._flushed)
        for _ in range(probes):
            io.note_probe(await self._write(PROBE_BYTES))
        if io.note_step(step_bytes, await self._write(step_bytes)):
            io.note_sync(await self._write(PROBE_BYTES))  # the file system's commit
        self._flushed += step_bytes

    async def _write(self, size_bytes):
        began_s = time.monotonic()
        await self.disk.serve(IoClass.FLUSH, size_bytes)
        return began_s

    async def _read(self, load):
        is_sequential = load.kind in (IoClass.COMPACTION, IoClass.SCRUB)
        while True:
            async with take_turn(self.io, load.kind):
                size_bytes = self.io.step_bytes() if is_sequential else self.io.read_bytes(load.kind)
                await self.disk.serve(load.kind, size_bytes, 1 + size_bytes // load.piece_bytes)
            self._served_s[load.kind] = time.monotonic()
