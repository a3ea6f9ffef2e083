"""Runs a real ZooKeeper server, from Debian's package or from a given class path."""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import MappingProxyType

from tests.support.ports import free_port

_JARS = Path("/usr/share/java")
_NEEDED = (
    "zookeeper", "zookeeper-jute", "slf4j-api", "slf4j-nop", "netty-handler", "netty-transport",
    "netty-buffer", "netty-common", "netty-codec", "netty-resolver", "netty-transport-native-unix-common",
    "netty-transport-native-epoll", "snappy-java", "metrics-core", "commons-cli",
)  # fmt: skip
_START_S = 180.0  # a cold JVM on a machine that is busy with other tests


def _debian_class_path() -> str:
    missing = [name for name in _NEEDED if not (_JARS / f"{name}.jar").exists()]
    assert not missing, "missing: the Debian package zookeeper; install it with `make zookeeper`"
    return ":".join(str(_JARS / f"{name}.jar") for name in _NEEDED)


class ZooKeeperServer:
    """A standalone server in a temporary directory, which keeps its port and data across restarts.

    Sessions may be as short as 200 ms, and they expire with a precision of 100 ms.
    """

    def __init__(
        self,
        class_path: str | None = None,
        *,
        address: str = "127.0.0.1",
        prefix: Sequence[str] = (),
        settings: Mapping[str, str] = MappingProxyType({}),
        properties: Sequence[str] = (),
        directory: Path | None = None,
        heap: Sequence[str] = ("-Xmx128m",),
    ) -> None:
        """Write the configuration without starting the server.

        Args:
            prefix: A wrapper command, for example one that enters a network namespace.
            settings: Additional lines of zoo.cfg.
            properties: Java system properties, as `NAME=VALUE`.
            directory: A directory to use instead of a temporary one. `close` keeps it.
        """
        self._class_path = class_path or _debian_class_path()
        assert shutil.which("java"), "missing: java; install it with `make zookeeper`"
        self._keeps = directory is not None
        self._directory = directory or Path(tempfile.mkdtemp(prefix="bkctl-zookeeper-"))
        self._directory.mkdir(exist_ok=True)
        self._address = address
        self._prefix = prefix
        self.port = free_port()
        self._process: subprocess.Popen[bytes] | None = None
        self._config = self._directory / "zoo.cfg"
        self._config.write_text(
            f"dataDir={self._directory / 'data'}\n"
            f"clientPortAddress={address}\n"
            f"clientPort={self.port}\n"
            "tickTime=100\n"
            "minSessionTimeout=200\n"
            "maxSessionTimeout=60000\n"
            "maxClientCnxns=0\n"
            "admin.enableServer=false\n"
            "4lw.commands.whitelist=*\n" + "".join(f"{key}={text}\n" for key, text in settings.items())
        )
        self._properties = properties
        self._heap = heap

    @property
    def hosts(self) -> str:
        return f"{self._address}:{self.port}"

    def start(self, *, wait: bool = True) -> None:
        """Start the server, and by default wait until it serves clients."""
        assert self._process is None, "the server is running"
        command = [
            *self._prefix,
            "java",
            *self._heap,
            "-XX:+UseSerialGC",
            "-XX:TieredStopAtLevel=1",
            "-Xshare:auto",
        ]
        command += [f"-D{each}" for each in ("zookeeper.forceSync=no", *self._properties)]
        command += ["-cp", self._class_path]
        command += ["org.apache.zookeeper.server.quorum.QuorumPeerMain", str(self._config)]
        log = self._directory / "server.log"
        with log.open("ab") as output:
            self._process = subprocess.Popen(command, stdout=output, stderr=output, cwd=self._directory)
        if wait:
            self.wait_ready()

    def wait_ready(self) -> None:
        assert self._process is not None
        log = self._directory / "server.log"
        deadline = time.monotonic() + _START_S
        while "Mode:" not in self.command("srvr"):  # "ruok" succeeds before clients are served
            code = self._process.poll()
            assert code is None, f"the ZooKeeper server ended with {code}: {log.read_text()[-2000:]}"
            assert time.monotonic() < deadline, f"no ZooKeeper server after {_START_S:.0f} s"
            time.sleep(0.05)

    def stop(self) -> None:
        """Shut the server down if it is running."""
        self._end(signal.SIGTERM)

    def kill(self) -> None:
        self._end(signal.SIGKILL)

    def pause(self) -> None:
        """Suspend the server until `resume`. Its connections stay open."""
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)
        tasks = Path(f"/proc/{self._process.pid}/task")  # wait until every thread has stopped
        while any(
            (task / "stat").read_text().rpartition(")")[2].split()[0] != "T" for task in tasks.iterdir()
        ):
            time.sleep(0.001)

    def resume(self) -> None:
        assert self._process is not None
        self._process.send_signal(signal.SIGCONT)

    def close(self) -> None:
        self.kill()
        if not self._keeps:
            shutil.rmtree(self._directory)

    def _end(self, number: signal.Signals) -> None:
        process, self._process = self._process, None
        if process is not None:
            os.kill(process.pid, number)
            os.kill(process.pid, signal.SIGCONT)
            process.wait(timeout=_START_S)

    def command(self, name: str) -> str:
        """Return the response to a four-letter command, or "" if there is none."""
        with (
            contextlib.suppress(OSError),
            socket.create_connection((self._address, self.port), 1) as connection,
        ):
            connection.sendall(name.encode())
            return connection.makefile("rb").read().decode()
        return ""
