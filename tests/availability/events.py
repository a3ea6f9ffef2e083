"""The faults and operations that the suite injects.

Each function begins its event on all sides, and returns a function that completes it. Events can therefore
overlap in a fixed order, which does not depend on the speed of the machine.
"""

import signal
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from tests.availability.clusters import Bookie, Clusters, Side, concurrently
from tests.interop.apache import SESSION_MS
from tests.support.polling import eventually

Completion = Callable[[], object]

_PAUSE_S = 10
_SILENCE_S = 3
_BETWEEN_RESTARTS_S = 3


@dataclass(frozen=True)
class Event:
    """An event. Two events can overlap only if their `component` differs."""

    name: str
    description: str
    component: str
    begin: Callable[[Clusters], Completion]


def _fail_over(clusters: Clusters) -> Completion:
    clusters.call("begin_failover")
    return partial(clusters.call, "resume_failover")


def _stop(bookie: Bookie) -> None:
    bookie.stop()


def _kill(bookie: Bookie) -> None:
    bookie.kill()


def _first_bookies(clusters: Clusters) -> list[Bookie]:
    return [next(iter(side.bookies)) for side in clusters.sides]


def _restart_all(end: Callable[[Bookie], None], clusters: Clusters) -> Completion:
    concurrently(end, clusters.bookies)
    return clusters.start_bookies


def _restart_in_turn(end: Callable[[Bookie], None], clusters: Clusters) -> Completion:
    def complete(side: Side) -> None:
        first, *others = side.bookies
        side.start_bookie(first)
        for bookie in others:
            # Otherwise, the side whose bookies register later would have one long outage, and fewer failures.
            side.wait_registered(len(side.bookies))
            time.sleep(_BETWEEN_RESTARTS_S)
            end(bookie)
            side.start_bookie(bookie)

    concurrently(end, _first_bookies(clusters))
    return partial(concurrently, complete, clusters.sides)


def _pause_bookie(clusters: Clusters) -> Completion:
    def send(number: int) -> None:
        for bookie in _first_bookies(clusters):
            bookie.process.send_signal(number)

    send(signal.SIGSTOP)
    return _after(_PAUSE_S, partial(send, signal.SIGCONT))


def _fail_proxy(clusters: Clusters) -> Completion:
    clusters.bookie_link.silence()
    return _after(_SILENCE_S, clusters.bookie_link.reconnect)


def _pause_zookeeper(seconds: float, clusters: Clusters) -> Completion:
    def resume() -> None:
        for server in clusters.zookeepers:
            server.resume()

    for server in clusters.zookeepers:
        server.pause()
    return _after(seconds, resume)


def _kill_leader(clusters: Clusters) -> Completion:
    leader = eventually(
        lambda: next((each for each in clusters.zookeepers if "Mode: leader" in each.command("srvr")), None),
        "ZooKeeper has a leader",
    )
    leader.kill()
    return leader.start


def _expire_sessions(clusters: Clusters) -> Completion:
    def reconnect() -> None:
        clusters.wait_registered(0)
        clusters.store_link.reconnect()

    clusters.store_link.silence()
    return _after(SESSION_MS / 1000, reconnect)


def _after(seconds: float, action: Completion) -> Completion:
    def complete() -> None:
        time.sleep(seconds)
        action()

    return complete


def zookeeper_pause(seconds: int) -> Event:
    return Event(
        "zk-pause",
        f"All ZooKeeper servers pause for {seconds} s.",
        "store",
        partial(_pause_zookeeper, seconds),
    )


FAILOVER = Event(
    "failover",
    "Another broker takes over all topics. In a pair, the other event begins during the recoveries.",
    "broker",
    _fail_over,
)
ROLLING = Event(
    "rolling", "The bookies restart cleanly, one after another.", "bookies", partial(_restart_in_turn, _stop)
)
ROLLING_KILL = Event(
    "rolling-kill",
    "The bookies are killed and started, one after another.",
    "bookies",
    partial(_restart_in_turn, _kill),
)
RESTART = Event("restart", "All bookies restart cleanly at once.", "bookies", partial(_restart_all, _stop))
KILL = Event("kill", "All bookies are killed and started at once.", "bookies", partial(_restart_all, _kill))
BOOKIE_PAUSE = Event("bookie-pause", f"One bookie pauses for {_PAUSE_S} s.", "bookies", _pause_bookie)
PROXY = Event(
    "proxy",
    f"A TCP proxy in front of the bookies drops all traffic for {_SILENCE_S} s, and then its connections.",
    "network",
    _fail_proxy,
)
ZK_PAUSE = zookeeper_pause(_PAUSE_S)
ELECTION = Event("election", "ZooKeeper's leader is killed and started.", "store", _kill_leader)
EXPIRY = Event(
    "expiry",
    "The bookies cannot reach ZooKeeper until their sessions have expired. The clients still can.",
    "store",
    _expire_sessions,
)

# In the order in which they begin, because a failover needs the bookies, and a clean stop needs ZooKeeper.
EVENTS = (FAILOVER, ROLLING, ROLLING_KILL, RESTART, KILL, BOOKIE_PAUSE, PROXY, ZK_PAUSE, ELECTION, EXPIRY)
