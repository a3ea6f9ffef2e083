"""The shards, servers and coordinator of the Oxia test double, and their faults (see `oxia_server`)."""

import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Any, NamedTuple

from bkctl.formats import oxia
from bkctl.formats.message import Message
from tests.support.oxia_shard import ShardData

# These are the times that Oxia 0.17.1 takes.
KILLED_FAILOVER_S, FROZEN_FAILOVER_S, INITIALIZATION_S = 2.0, 13.0, 30.0

_HASHES = 1 << 32
_TICK_S = 0.05


class Assignments(NamedTuple):
    """What the coordinator sends to the servers: the shards of each namespace, and the allowed addresses."""

    namespaces: dict[str, list[Message]]
    authorities: frozenset[str]


@dataclass(eq=False)
class Node:
    """One server. It is not initialized while it has no `assignments`."""

    number: int
    address: str = ""
    assignments: Assignments | None = None
    is_frozen: bool = False
    is_reachable: bool = True  # by the coordinator and by the other servers
    deposed: dict[int, ShardData] = field(default_factory=dict)  # the shards that it wrongly still leads


@dataclass
class Fault:
    """An entry of `fail_next` or `before_next`."""

    method: str
    skip: int
    times: int
    applied: bool
    action: Callable[[], object] | None


class StateLock(threading.Condition):
    """A condition with further ones in `of_shard`, so that a write wakes only the streams of its shard."""

    def __init__(self) -> None:
        super().__init__(lock := threading.RLock())
        self.of_shard = defaultdict[int | None, threading.Condition](partial(threading.Condition, lock))

    def notify_all(self) -> None:
        super().notify_all()
        for condition in self.of_shard.values():
            condition.notify_all()


class OxiaCluster:
    """The state of the cluster, which `lock` guards. A delay of None leaves the next step to the test."""

    def __init__(self, namespaces: Sequence[str], shards: int, nodes: int, natural_order: bool) -> None:
        self.lock = StateLock()  # notified at each change
        self.nodes = [Node(number) for number in range(nodes)]
        self.shards: dict[int, ShardData] = {}
        self.streams: dict[Any, int | None] = {}  # the gRPC contexts, with the shard of each
        self.calls = Counter[str]()
        self.misrouted: list[str] = []
        self.faults: list[Fault] = []
        self.is_available, self.is_frozen, self.holds_notifications = True, False, False
        self._shard_count, self._natural_order = shards, natural_order
        self._namespaces: dict[str, list[ShardData]] = {}
        self._shard_ids = count()
        self._extra_authorities: set[str] = set()
        self._snapshots: list[tuple[str, ShardData]] = []  # with their namespaces
        self._scheduled: list[tuple[float, Callable[[], object]]] = []
        self._closed = threading.Event()
        for name in namespaces:
            self.add_namespace(name)
        self._clock = threading.Thread(target=self._run_clock, daemon=True)
        self._clock.start()

    def close(self) -> None:
        self._closed.set()
        self._clock.join()

    # -- contents --------------------------------------------------------------------------------

    def add_namespace(self, name: str) -> None:
        with self.lock:
            size = _HASHES // self._shard_count + 1
            self._namespaces[name] = [
                self._register(
                    ShardData(
                        next(self._shard_ids),
                        number * size,
                        min((number + 1) * size, _HASHES) - 1,
                        number % len(self.nodes),
                        self._natural_order,
                    )
                )
                for number in range(self._shard_count)
            ]
            self.announce()

    def _register(self, shard: ShardData) -> ShardData:
        self.shards[shard.id] = shard
        return shard

    def keys(self, namespace: str = "default") -> list[str]:
        with self.lock:
            return sorted(key for shard in self._namespaces[namespace] for key in shard.records)

    def record(self, key: str, namespace: str = "default") -> Message | None:
        """Return the fields of a key's version together with its `value` and `shard`, or None."""
        with self.lock:
            shard = self._shard_of(key, namespace)
            found = shard.records.get(key)
            return None if found is None else found.version | {"value": found.value, "shard": shard.id}

    def put(
        self, key: str, value: bytes = b"", namespace: str = "default", *, times: int = 1, **fields: Any
    ) -> None:
        """Write a key as another client would, `times` in one request, without creating its parents.

        `fields` are those of a put.
        """
        with self.lock:
            shard = self._shard_of(fields.get("partition_key", key), namespace)
            shard.write({"puts": [{"key": key, "value": value, **fields}] * times})
            self.lock.notify_all()

    def delete(self, key: str, namespace: str = "default") -> None:
        """Delete a key as another client would, even if it has children."""
        with self.lock:
            self._shard_of(key, namespace).write({"deletes": [{"key": key}]})
            self.lock.notify_all()

    def _shard_of(self, key: str, namespace: str) -> ShardData:
        return next(shard for shard in self._namespaces[namespace] if oxia.key_hash(key) <= shard.max_hash)

    def shard_ids(self, namespace: str = "default") -> list[int]:
        """Return the ids of the shards, in the order of their hash ranges."""
        with self.lock:
            return [shard.id for shard in self._namespaces[namespace]]

    def shard_id_of(self, key: str, namespace: str = "default") -> int:
        with self.lock:
            return self._shard_of(key, namespace).id

    # -- shards that go back in time -------------------------------------------------------------

    def snapshot_shard(self, shard_id: int) -> int:
        """Copy a shard's keys, sessions and counters, and return the number for `restore_shard`."""
        with self.lock:
            shard = self.shards[shard_id]
            copy = shard.part(shard.id, shard.min_hash, shard.max_hash)
            self._snapshots.append((self._namespace_of(shard), copy))
            return len(self._snapshots) - 1

    def restore_shard(self, snapshot: int) -> None:
        """Restart a shard from a snapshot, which can be used again. No response reveals that.

        The shard's streams break, and the changes are not notified. It has the snapshot's sessions, each with
        a full timeout, and issues the later version ids and session ids again. If the shard has been split
        since, each part gets its range of the snapshot.
        """
        with self.lock:
            self._restart(*self._snapshots[snapshot])

    def empty_shard(self, shard_id: int) -> None:
        """Restart a shard without its data, as after the loss of its volumes. See `restore_shard`."""
        with self.lock:
            shard = self.shards[shard_id]
            empty = ShardData(shard.id, shard.min_hash, shard.max_hash, shard.node, shard.natural_order)
            self._restart(self._namespace_of(shard), empty)

    def _namespace_of(self, shard: ShardData) -> str:
        return next(name for name, shards in self._namespaces.items() if shard in shards)

    def _restart(self, namespace: str, data: ShardData) -> None:
        shards = self._namespaces[namespace]
        for at, old in enumerate(shards):
            if data.min_hash <= old.min_hash <= data.max_hash:
                new = shards[at] = self.shards[old.id] = data.part(old.id, old.min_hash, old.max_hash)
                new.node = old.node
                new.renew_sessions()
                for context in [each for each, shard_id in self.streams.items() if shard_id == old.id]:
                    context.cancel()
        self.lock.notify_all()

    # -- faults of the whole cluster and of single requests --------------------------------------

    def expire_sessions(self, namespace: str = "default", *, owner_of: str | None = None) -> None:
        """End every session, or only the one session, on one shard, that owns the key `owner_of`."""
        with self.lock:
            if owner_of is not None:
                shard = self._shard_of(owner_of, namespace)
                shard.end_session(shard.records[owner_of].version["session_id"])
            else:
                for shard in self._namespaces[namespace]:
                    for session_id in list(shard.sessions):
                        shard.end_session(session_id)
            self.lock.notify_all()

    def break_streams(self) -> None:
        """Cancel every open stream of assignments, notifications and writes."""
        with self.lock:
            streams = list(self.streams)
        for context in streams:
            context.cancel()

    def set_available(self, available: bool) -> None:
        """Fail every call with UNAVAILABLE, or stop doing so. Sessions expire meanwhile."""
        self.is_available = available
        if not available:
            self.break_streams()

    def freeze(self, frozen: bool = True) -> None:
        """Delay every new request until the server is unfrozen. Sessions expire meanwhile."""
        with self.lock:
            self.is_frozen = frozen
            self.lock.notify_all()

    def hold_notifications(self, held: bool = True) -> None:
        """Delay the notifications of changes until they are released."""
        with self.lock:
            self.holds_notifications = held
            self.lock.notify_all()

    def fail_next(self, method: str, *, times: int = 1, skip: int = 0, applied: bool = False) -> None:
        """Fail requests of a method with UNAVAILABLE, after `skip` others.

        With `applied`, a "Write" takes effect first, and a "List" or "Read" sends its first item. In a
        write stream, `skip` counts operations, because their division into requests depends on timing.
        """
        with self.lock:
            self.faults.append(Fault(method, skip, times, applied, None))

    def before_next(self, method: str, action: Callable[[], object], *, skip: int = 0) -> None:
        """Call `action` just before a request of a method is executed, after `skip` others."""
        with self.lock:
            self.faults.append(Fault(method, skip, 1, False, action))

    def clear_faults(self) -> None:
        """Cancel what is pending of `fail_next` and `before_next`."""
        with self.lock:
            self.faults.clear()

    # -- the coordinator -------------------------------------------------------------------------

    def announce(self) -> None:
        """Send the current assignments to the servers that the coordinator can reach."""
        with self.lock:
            namespaces = {
                name: list(map(self._assignment, shards)) for name, shards in self._namespaces.items()
            }
            authorities = frozenset(self._extra_authorities.union(node.address for node in self.nodes))
            self._send(Assignments(namespaces, authorities))

    def _assignment(self, shard: ShardData) -> Message:
        hashes = {"min": shard.min_hash, "max": shard.max_hash}
        return {"shard": shard.id, "leader": self.nodes[shard.node].address, "range": hashes}

    def _send(self, assignments: Assignments) -> None:
        for node in self._reachable():
            node.assignments = assignments
            node.deposed.clear()
        self.lock.notify_all()

    def _reachable(self) -> list[Node]:
        return [node for node in self.nodes if node.is_reachable]

    def allow_authority(self, address: str) -> None:
        """Let clients use another address than a server's own, as `allowExtraAuthorities` does."""
        with self.lock:
            self._extra_authorities.add(address)
            self.announce()

    def restart_coordinator(self, empty_s: float | None = None) -> None:
        """Send empty assignments, as a starting coordinator can, until `announce` or for `empty_s`."""
        with self.lock:
            self._send(Assignments({}, frozenset()))
            self._schedule(empty_s, self.announce)

    def start_election(self, key: str | None = None, namespace: str = "default") -> None:
        """Fence every leader, or that of `key`, until `move_leaders`.

        Its sessions are not found meanwhile, and do not expire.
        """
        with self.lock:
            for shard in self.shards.values() if key is None else [self._shard_of(key, namespace)]:
                shard.is_fenced = True
            self.lock.notify_all()

    def move_leaders(self, *, stale: bool = False) -> None:
        """Move every shard to the next server.

        With `stale`, the old leaders and the connected clients are not notified. The old leaders keep serving
        reads from their last state until one of them receives a write, which cannot be committed.
        """
        with self.lock:
            for shard in self.shards.values():
                self._elect(shard, stale=stale)
            if not stale:
                self.announce()

    def _elect(self, shard: ShardData, *, stale: bool) -> None:
        if stale:
            self.nodes[shard.node].deposed[shard.id] = shard.part(shard.id, shard.min_hash, shard.max_hash)
        numbers = [node.number for node in self._reachable()]
        shard.node = next((number for number in numbers if number > shard.node), numbers[0])
        shard.is_fenced = False
        shard.renew_sessions()

    def balance_leaders(self, interval_s: float) -> None:
        """Move the leaders at this interval from now on, each time after fencing them for a moment."""

        def start() -> None:
            self.start_election()
            self._schedule(_TICK_S, self.move_leaders)
            self.balance_leaders(interval_s)

        self._schedule(interval_s, start)

    def start_split(self, key: str, namespace: str = "default", *, duration_s: float | None = None) -> None:
        """Let the shard of `key` reject writes, but serve reads, until `split` or for `duration_s`."""
        with self.lock:
            self._shard_of(key, namespace).is_splitting = True
            self._schedule(duration_s, partial(self.split, key, namespace))

    def split(self, key: str, namespace: str = "default") -> None:
        """Replace the shard of `key` with two new shards, which both have its sessions."""
        with self.lock:
            old, shards = self._shard_of(key, namespace), self._namespaces[namespace]
            middle = (old.min_hash + old.max_hash) // 2
            at = shards.index(old)
            shards[at : at + 1] = [
                self._register(old.part(next(self._shard_ids), *hashes))
                for hashes in ((old.min_hash, middle), (middle + 1, old.max_hash))
            ]
            del self.shards[old.id]
            self.announce()

    # -- single servers --------------------------------------------------------------------------

    def leader_of(self, key: str, namespace: str = "default") -> int:
        """Return the number of the server that leads the shard of `key`."""
        with self.lock:
            return self._shard_of(key, namespace).node

    def isolate_node(self, number: int, failover_s: float | None = FROZEN_FAILOVER_S) -> None:
        """Partition a server from the coordinator and the other servers, but not from the clients.

        It keeps serving its assignments, reads and heartbeats, also after `fail_over`. Its writes stall.
        """
        with self.lock:
            self.nodes[number].is_reachable = False
            self._schedule(failover_s, self.fail_over)

    def freeze_node(self, number: int, failover_s: float | None = FROZEN_FAILOVER_S) -> None:
        """Stop a server from sending anything, although its connections stay open."""
        with self.lock:
            self.nodes[number].is_frozen = True
            self.isolate_node(number, failover_s)

    def fail_over(self) -> None:
        """Elect new leaders for the shards of the servers that the coordinator cannot reach."""
        with self.lock:
            for shard in self.shards.values():
                if not self.nodes[shard.node].is_reachable and self._reachable():
                    self._elect(shard, stale=True)
            self.announce()

    def rejoin_node(self, number: int) -> None:
        """Let the coordinator reach a frozen, isolated or restarted server again."""
        with self.lock:
            self.nodes[number].is_frozen, self.nodes[number].is_reachable = False, True
            self.announce()

    # -- time ------------------------------------------------------------------------------------

    def _schedule(self, delay_s: float | None, action: Callable[[], object]) -> None:
        with self.lock:
            if delay_s is not None:
                self._scheduled.append((time.monotonic() + delay_s, action))

    def _run_clock(self) -> None:
        last_s = time.monotonic()
        while not self._closed.wait(_TICK_S):
            with self.lock:
                # A stall of the machine must not end sessions, so it does not count.
                stalled_s, last_s = max(time.monotonic() - last_s - _TICK_S, 0), time.monotonic()
                self._expire_idle_sessions(last_s, stalled_s)
                for due in [each for each in self._scheduled if each[0] <= last_s]:
                    self._scheduled.remove(due)
                    due[1]()

    def _expire_idle_sessions(self, now_s: float, stalled_s: float) -> None:
        for shard in self.shards.values():
            can_commit = self.nodes[shard.node].is_reachable and not shard.is_fenced
            for session_id, session in list(shard.sessions.items()):
                session.deadline_s += stalled_s
                if session.deadline_s < now_s and can_commit:
                    shard.end_session(session_id)
                    self.lock.notify_all()
