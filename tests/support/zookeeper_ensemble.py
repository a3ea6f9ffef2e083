"""Runs an ensemble of three real ZooKeeper servers."""

import re
import shutil
from collections.abc import Iterable, Mapping
from pathlib import Path

from tests.support.ports import free_port
from tests.support.zookeeper_server import ZooKeeperServer


class ZooKeeperEnsemble:
    """Three servers below `directory`, which do not run until `start`. `overrides` go into zoo.cfg."""

    def __init__(
        self, directory: Path, class_path: str | None = None, overrides: Mapping[str, str] | None = None
    ) -> None:
        settings = {f"server.{n}": f"127.0.0.1:{free_port()}:{free_port()}" for n in (1, 2, 3)}
        settings |= {"initLimit": "300", "syncLimit": "50", **(overrides or {})}
        self._data = [directory / f"zookeeper-{n}" / "data" for n in (1, 2, 3)]
        for number, data in enumerate(self._data, 1):
            data.mkdir(parents=True)
            (data / "myid").write_text(str(number))
        self.servers = [
            ZooKeeperServer(
                class_path,
                settings=settings,
                properties=["zookeeper.preAllocSize=256"],
                directory=data.parent,
            )
            for data in self._data
        ]
        self.uri = f"zk+hierarchical://{';'.join(server.hosts for server in self.servers)}/ledgers"

    def start(self, servers: Iterable[ZooKeeperServer]) -> None:
        """Start `servers`, and wait until all three serve clients."""
        for server in servers:
            server.start(wait=False)
        for server in self.servers:
            server.wait_ready()

    def close(self) -> None:
        for server in self.servers:
            server.kill()

    def server_of(self, session_id: int) -> ZooKeeperServer | None:
        """Return the server to which a session is connected."""
        return next(
            (s for s in self.servers if re.search(rf"sid={session_id:#x}\b", s.command("cons"))), None
        )

    def take_snapshot(self) -> None:
        """Copy the data of all servers as of one instant."""
        for server in self.servers:
            server.pause()
        for data in self._data:
            shutil.copytree(data, data.with_name("snapshot"))
        for server in self.servers:
            server.resume()

    def restore_snapshot(self) -> None:
        self.close()
        for data in self._data:
            shutil.rmtree(data)
            data.with_name("snapshot").rename(data)
        self.start(self.servers)
