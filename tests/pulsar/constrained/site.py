"""Runs the cluster under its limits, and checks the conditions that must hold at all times."""

import os
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.interop.apache import Apache, JavaDriver, running
from tests.pulsar.cluster import ENSEMBLE, NAMESPACE, Broker, Cluster, make_metadata
from tests.pulsar.constrained import settings
from tests.pulsar.steps import used_bytes
from tests.support.bookie_process import BookieProcess
from tests.support.cluster import Cluster as Bookies
from tests.support.disks import CLOUD, Speed, Volume, write_back
from tests.support.memory_limit import MemoryLimit
from tests.support.polling import eventually, repeating
from tests.support.zookeeper_server import ZooKeeperServer

PATIENCE_S = 900.0
UNLIMITED = -1
_WRITE_BACK_S, _SAMPLE_S, _POLL_S = 0.5, 0.1, 0.5
# A bookie logs these after an unexpected error, a change of its mode, and a restart of an index process.
_ALARMS = ("Traceback", "now read-only", "starts read-only", "was opened again")


@dataclass(slots=True)
class Node:
    """A bookie with its ledger volume and its cgroup. `peak_bytes` excludes the page cache."""

    bookie: BookieProcess
    ledgers: Volume
    memory: MemoryLimit
    peak_bytes: int = 0

    def sample_memory(self) -> None:
        self.peak_bytes = max(self.peak_bytes, self.memory.anonymous_bytes + self.memory.socket_bytes)

    def check(self) -> None:
        """Assert that the bookie has run and been writable since its start."""
        name, process = self.bookie.name, self.bookie.process
        assert not self.memory.oom_kills, f"the kernel has killed a process of {name} for lack of memory"
        # Only cgroup v2 charges the socket buffers itself.
        assert self.peak_bytes < settings.MEMORY_MIB << 20, f"{name} has exceeded its limit with its sockets"
        if process is not None:
            assert process.poll() is None, f"{name} has exited with {process.returncode}"
            log = self.bookie.log.read_text()
            for alarm in _ALARMS:
                assert alarm not in log, f"{name} has logged: {log[log.find(alarm) :][:2000]}"

    def stored_bytes(self) -> int:
        """Return the size of the entry logs, including deleted ones that are still open."""
        assert self.bookie.process is not None
        total = used_bytes(self.bookie)
        for descriptor in Path(f"/proc/{self.bookie.process.pid}/fd").iterdir():
            with suppress(FileNotFoundError):
                if os.readlink(descriptor).endswith(".log (deleted)"):
                    total += descriptor.stat().st_size
        return total


class Progress(NamedTuple):
    """The numbers of messages so far; see SteadyLoad.java."""

    acknowledged: int
    received: int
    archived: int

    @property
    def backlog(self) -> int:
        return self.acknowledged - self.received


@dataclass(frozen=True, slots=True)
class Site:
    """A cluster under load. The last of its `nodes` is the spare, which a phase must start."""

    plan: settings.Plan
    cluster: Cluster
    nodes: list[Node]

    @property
    def running(self) -> list[Node]:
        return [node for node in self.nodes if node.bookie.process is not None]

    def progress(self) -> Progress:
        """Return the load's progress. Raises an error if a bookie, a send or a message has failed."""
        for node in self.nodes:
            node.check()
        return Progress(**self.cluster.client.call("progress"))

    def wait(self, what: str, condition: Callable[[Progress], object]) -> None:
        def is_met() -> object:
            time.sleep(_POLL_S)  # more frequent checks would take CPU time from the cluster
            return condition(self.progress())

        eventually(is_met, what, PATIENCE_S)

    def publish_for(self, seconds: float) -> None:
        """Wait until the messages of so many further seconds are acknowledged."""
        goal = self.progress().acknowledged + seconds * self.plan.messages_per_s
        self.wait("messages are acknowledged", lambda now: now.acknowledged >= goal)

    def retain(self, mib: int) -> None:
        """Make each topic keep this much of its consumed messages."""
        policy = {"retentionTimeInMinutes": UNLIMITED, "retentionSizeInMB": mib}
        self.cluster.broker.ask(f"namespaces/{NAMESPACE}/retention", policy)

    def ledger_ids(self, *options: str) -> set[int]:
        return {row["ledger_id"] for row in self.cluster.bkctl("ledger", "list", *options)}


@contextmanager
def running_site(apache: Apache, home: Path, plan: settings.Plan) -> Iterator[Site]:
    """Run ZooKeeper, three bookies, a broker and the load, with unlimited retention."""
    with ExitStack() as exits:
        zookeeper = ZooKeeperServer(apache.class_path, directory=home / "zookeeper")
        exits.callback(zookeeper.close)
        zookeeper.start()
        store = f"zk:{zookeeper.hosts}"
        broker = Broker(apache, store, home, settings.BROKER_SETTINGS)
        make_metadata(apache, store, broker)

        bookies = exits.enter_context(Bookies(home, uri=f"metadata-store:{store}", initialize=False))
        names = [f"b{n + 1}" for n in range(ENSEMBLE)]
        nodes = [_add_node(bookies, name, plan.ledgers) for name in (*names, "spare")]
        for node in nodes:
            exits.enter_context(repeating(partial(write_back, node.bookie.directory), _WRITE_BACK_S))
            exits.enter_context(repeating(node.sample_memory, _SAMPLE_S))
        bookies.start(*names)
        exits.enter_context(running([broker]))

        client = JavaDriver(apache, home / "client.log", main="SteadyLoad")
        exits.callback(client.close)
        site = Site(plan, Cluster(bookies.uri, home, list(bookies), broker, client), nodes)
        site.retain(UNLIMITED)
        client.call(
            "connect",
            service=broker.service,
            prefix=settings.TOPIC_PREFIX,
            topics=settings.TOPICS,
            rate=plan.messages_per_s,
            size=plan.message_bytes,
        )
        yield site


def _add_node(bookies: Bookies, name: str, ledgers: Speed) -> Node:
    lines = [f"{key}={value}" for key, value in settings.BOOKIE_SETTINGS.items()]
    bookie = bookies.add(name, lines, small=False)
    bookies.volume(bookie, CLOUD, "journal")
    volume = bookies.volume(bookie, ledgers, "ledgers")
    return Node(bookie, volume, bookies.limit_memory(bookie, settings.MEMORY_MIB))
