"""Runs a real Oxia cluster on the loopback interface, with the executable that the variable OXIA names."""

import asyncio
import contextlib
import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Self

import yaml

from bkctl.formats.oxia import key_hash
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.drivers.oxia import OxiaTree
from tests.support.oxia_server import OxiaServer
from tests.support.polling import eventually
from tests.support.ports import free_port

EXECUTABLE = os.environ.get("OXIA", "")
SERVERS = range(3)
"""The numbers of the servers. URIs name server 0."""
COORDINATOR = len(SERVERS)

_SHARDS = 3  # in each namespace
_TIMEOUT_S = 180
_STEADY_STATE = 1  # a ShardStatus in the coordinator's status file
_DEPTH_MAX = 10


class RealOxia:
    """A coordinator and three servers, which all have a replica of every shard.

    It is a context manager, and keeps its data and logs in the new directory `home`. It can replace the test
    double where only their common methods are used, and not from an event loop.
    """

    misrouted: Sequence[str] = []  # a real server does not check the shard of a key

    def __init__(self, home: Path, namespaces: Sequence[str] = ("default",)) -> None:
        assert shutil.which(EXECUTABLE), f"OXIA must be the path of an oxia executable, not {EXECUTABLE!r}"
        self._home, self._namespaces = home, namespaces
        self._public = [f"127.0.0.1:{free_port()}" for _ in (*SERVERS, COORDINATOR)]
        self._internal = [f"127.0.0.1:{free_port()}" for _ in self._public]
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self.address = self._public[0]

    def __enter__(self) -> Self:
        configuration = {
            "namespaces": [
                {"name": name, "initialShardCount": _SHARDS, "replicationFactor": len(SERVERS)}
                for name in self._namespaces
            ],
            "servers": [
                {"name": str(number), "public": self._public[number], "internal": self._internal[number]}
                for number in SERVERS
            ],
        }
        self._home.mkdir()
        (self._home / "cluster.yaml").write_text(yaml.safe_dump(configuration))
        with contextlib.ExitStack() as on_failure:
            on_failure.push(self)
            self._start_all()
            on_failure.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        for number in sorted(self._processes, reverse=True):  # the coordinator first
            self._end(number, signal.SIGKILL)

    def url(self, namespace: str = "default") -> str:
        """Return the URL for a broker or for the target of a migration."""
        return f"oxia://{self.address}/{namespace}"

    def uri(self, namespace: str = "default") -> str:
        """Return the metadata service URI for bookies and clients."""
        return f"metadata-store:{self.url(namespace)}"

    # -- keys ------------------------------------------------------------------------------------

    def keys(self, namespace: str = "default") -> list[str]:
        async def read(tree: OxiaTree) -> list[str]:
            return [key for depth in range(1, _DEPTH_MAX + 1) for key in await tree.descendants("/", depth)]

        return sorted(self._with_tree(read, namespace))

    def owner_of(self, key: str, namespace: str = "default") -> int:
        """Return the session that owns an ephemeral key."""
        return self._with_tree(lambda tree: tree.get(key), namespace).stat.owner

    def delete(self, key: str, namespace: str = "default") -> None:
        self._with_tree(lambda tree: tree.delete(key, ANY_VERSION), namespace)

    def _with_tree[T](self, action: Callable[[OxiaTree], Awaitable[T]], namespace: str, server: int = 0) -> T:
        async def run() -> T:
            tree = OxiaTree(self._public[server], namespace, session_timeout_ms=_TIMEOUT_S * 1000)
            try:
                await tree.open()
                return await action(tree)
            finally:
                await tree.close()

        return asyncio.run(run())

    # -- processes -------------------------------------------------------------------------------

    def _end(self, number: int, how: signal.Signals) -> None:
        self._processes[number].send_signal(how)
        self._processes[number].wait(_TIMEOUT_S)
        del self._processes[number]

    @contextlib.contextmanager
    def killed(self, number: int) -> Iterator[None]:
        """Kill a server or the coordinator. After the block, restart it and wait until it serves."""
        # The coordinator rewrites its status file in place, so SIGKILL could leave that file empty.
        self._end(number, signal.SIGTERM if number == COORDINATOR else signal.SIGKILL)
        try:
            yield
        finally:
            self._start(number)
            self._wait_until_serving()

    @contextlib.contextmanager
    def frozen(self, number: int) -> Iterator[None]:
        """Suspend a server or the coordinator. After the block, resume it and wait until it serves."""
        self._processes[number].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._processes[number].send_signal(signal.SIGCONT)
            self._wait_until_serving()

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        """Stop the whole cluster for the block."""
        for number in (COORDINATOR, *SERVERS):
            self._end(number, signal.SIGTERM)
        try:
            yield
        finally:
            self._start_all()

    def _start_all(self) -> None:
        for number in (*SERVERS, COORDINATOR):
            self._start(number)
        self._wait_until_serving()

    def _start(self, number: int) -> None:
        """Start a process, and wait until it listens, so that the coordinator need not back off."""
        if number == COORDINATOR:
            role = ["coordinator", "--cconfig", "cluster.yaml", "--file-clusters-status-path", "status.yaml"]
        else:
            role = ["server", "--data-dir", f"{number}/db", "--wal-dir", f"{number}/wal"]
        addresses = ["-p", self._public[number], "-i", self._internal[number], "-m", "127.0.0.1:0"]
        log_path = self._home / f"{role[0]}-{number}.log"
        with open(log_path, "ab") as log:
            command = [os.path.abspath(shutil.which(EXECUTABLE)), *role, *addresses]
            process = subprocess.Popen(command, cwd=self._home, stdout=log, stderr=log)
        self._processes[number] = process

        def listens() -> bool:
            assert process.poll() is None, f"Oxia has exited:\n{log_path.read_text()[-2000:]}"
            host, port = self._internal[number].split(":")
            with socket.socket() as probe:
                return probe.connect_ex((host, int(port))) == 0

        eventually(listens, f"Oxia's process {number} listens", _TIMEOUT_S)

    def _wait_until_serving(self) -> None:
        """Wait until every server is initialized, and every shard accepts writes."""
        for namespace in self._namespaces:
            self.leaders(namespace)
            for server in SERVERS:
                self._with_tree(lambda tree: tree.sync("/"), namespace, server)

    # -- shards ----------------------------------------------------------------------------------

    def _status(self, namespace: str) -> dict[int, dict[str, Any]]:
        """Return the coordinator's state of each shard, once no election or split is in progress."""

        def read() -> dict[int, dict[str, Any]] | None:
            try:
                status = yaml.safe_load((self._home / "status.yaml").read_text())
                shards = status["namespaces"][namespace]["shards"]
            except (
                FileNotFoundError,
                yaml.YAMLError,
                KeyError,
                TypeError,
            ):  # the coordinator is writing the file
                return None
            if any(each.get("status") != _STEADY_STATE or each.get("split") for each in shards.values()):
                return None
            return {int(shard_id): state for shard_id, state in shards.items()}

        return eventually(read, f"all shards of {namespace} have leaders", _TIMEOUT_S)

    def leaders(self, namespace: str = "default") -> dict[int, int]:
        """Map the id of each shard to the number of the server that leads it."""
        return {shard_id: int(state["leader"]["name"]) for shard_id, state in self._status(namespace).items()}

    def shard_id_of(self, key: str, namespace: str = "default") -> int:
        for shard_id, state in self._status(namespace).items():
            hashes = state["int32HashRange"]
            if hashes.get("min", 0) <= key_hash(key) <= hashes["max"]:
                return shard_id
        raise AssertionError(f"no shard has {key}")

    def leader_of(self, key: str, namespace: str = "default") -> int:
        return self.leaders(namespace)[self.shard_id_of(key, namespace)]

    def wait_for_failover(self, server: int) -> None:
        """Wait until other servers lead all shards."""
        for namespace in self._namespaces:
            eventually(
                lambda name=namespace: server not in self.leaders(name).values(),
                f"server {server} is replaced as a leader",
                _TIMEOUT_S,
            )

    def move_leaders(self) -> None:
        """Force elections for the shards of all servers but the one in the URI."""
        for server in SERVERS[1:]:
            with self.killed(server):
                self.wait_for_failover(server)

    def split(self, key: str, namespace: str = "default") -> None:
        """Split the shard of `key` in the middle, and wait until its halves have replaced it."""
        shard_id = self.shard_id_of(key, namespace)
        self._admin("shard", "split", "--namespace", namespace, "--shard", str(shard_id))
        eventually(lambda: shard_id not in self.leaders(namespace), "the split completes", _TIMEOUT_S)

    def create_namespace(self, name: str, *, shards: int) -> None:
        """Add a namespace to the running cluster, and wait until it serves."""
        sizes = f"--initial-shards={shards}", f"--replication-factor={len(SERVERS)}"
        self._admin("namespace", "create", name, *sizes)
        self._namespaces = (*self._namespaces, name)
        self._wait_until_serving()

    def _admin(self, *words: str) -> None:
        command = [EXECUTABLE, "admin", "--admin-address", self._public[COORDINATOR], *words]
        done = subprocess.run(command, capture_output=True, text=True, timeout=_TIMEOUT_S, check=False)
        assert done.returncode == 0, done.stderr

    def save_shard(self, shard_id: int, to: Path, namespace: str = "default") -> None:
        """Copy all replicas of a shard to a new directory, while the cluster is stopped."""
        self._copy_shard(shard_id, namespace, self._home, to)

    def load_shard(self, shard_id: int, saved: Path, namespace: str = "default") -> None:
        """Replace all replicas of a shard with those of `save_shard`, while the cluster is stopped."""
        self._copy_shard(shard_id, namespace, saved, self._home)

    def _copy_shard(self, shard_id: int, namespace: str, source: Path, target: Path) -> None:
        assert not self._processes, "the cluster must be stopped"
        for server in SERVERS:
            for kind in ("db", "wal"):
                directory = Path(str(server), kind, namespace, f"shard-{shard_id}")
                shutil.rmtree(target / directory, ignore_errors=True)
                shutil.copytree(source / directory, target / directory)


def real_oxia_or_double(home: Path, namespaces: Sequence[str]) -> RealOxia | OxiaServer:
    """Return a real cluster if OXIA is set, and otherwise the test double. Both are context managers."""
    return RealOxia(home, namespaces) if EXECUTABLE else OxiaServer(namespaces)
