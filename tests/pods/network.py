"""Runs each bookie in a network namespace of its own, with a hosts file in place of the name server.

The calling process must be root in private network and mount namespaces.
"""

import os
import subprocess
from pathlib import Path

from tests.support.bookie_process import BookieProcess
from tests.support.polling import eventually

PORT = 3181
_PREFIX = "10.9.0"
_SETTINGS = ("autoRecoveryDaemonEnabled=true", "auditorPeriodicCheckInterval=0")


def _run(command: str, *, inside: int | None = None) -> None:
    prefix = [] if inside is None else ["nsenter", "-t", str(inside), "-n"]
    subprocess.run([*prefix, *command.split()], check=True)


class Pods:
    """The pods of one cluster. The bookie of the pod `a` has the id `a:3181`, and keeps its data."""

    def __init__(self, uri: str, directory: Path) -> None:
        self._uri = uri
        self._directory = directory
        self._records: dict[str, int] = {}
        self._bookies: dict[str, BookieProcess] = {}
        self._holders: dict[str, subprocess.Popen[bytes]] = {}  # keep the namespaces alive
        self._hosts = directory / "hosts"
        self._hosts.touch()
        self.publish()
        (directory / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        for name in ("hosts", "resolv.conf"):
            subprocess.run(["mount", "--bind", directory / name, f"/etc/{name}"], check=True)
        _run("ip link set lo up")
        _run("ip link add pods address 02:00:00:00:00:01 type bridge")
        _run(f"ip address add {_PREFIX}.1/24 dev pods")
        _run("ip link set pods up")

    def publish(self, **records: int) -> None:
        """Make names resolve to the addresses with these last numbers."""
        self._records |= records
        lines = [f"127.0.0.1 localhost {os.uname().nodename}"]
        lines += [f"{_PREFIX}.{number} {name}" for name, number in self._records.items()]
        with self._hosts.open("r+") as hosts:  # in place and without truncation, because others read it
            hosts.write("\n".join(lines).ljust(1000) + "\n")

    def start(self, **addresses: int) -> None:
        """Start pods at the addresses with these last numbers. Their records do not change."""
        for name, number in addresses.items():
            holder = self._create_namespace(name, number)
            self._bookies[name] = bookie = BookieProcess(
                self._uri,
                self._directory / name,
                f"{name}:{PORT}",
                _SETTINGS,
                address=name,
                port=PORT,
                prefix=["nsenter", "-t", str(holder), "-n"],
            )
            bookie.start(wait=False)
        for name in addresses:
            self._bookies[name].wait_ready()

    def _create_namespace(self, name: str, number: int) -> int:
        self._holders[name] = subprocess.Popen(["unshare", "--net", "cat"], stdin=subprocess.PIPE)
        holder, own = self._holders[name].pid, Path("/proc/self/ns/net").readlink()
        eventually(lambda: Path(f"/proc/{holder}/ns/net").readlink() != own, "the pod has a namespace")
        # An address keeps its hardware address, as if the network announced each change at once.
        _run(f"ip link add v{name} type veth peer name eth0 address 02:00:00:00:01:{number} netns {holder}")
        _run(f"ip link set v{name} master pods up")
        for command in ("link set lo up", f"address add {_PREFIX}.{number}/24 dev eth0", "link set eth0 up"):
            _run(f"ip {command}", inside=holder)
        return holder

    def evict(self, name: str) -> None:
        """Stop a pod cleanly, which closes its connections."""
        assert self._bookies.pop(name).stop() == 0
        self._remove_network(name)

    def fail(self, name: str) -> None:
        """Fail a pod's machine, so that no peer is notified."""
        self._remove_network(name)
        self._bookies.pop(name).kill()

    def _remove_network(self, name: str) -> None:
        _run(f"ip link delete v{name}")
        self._holders.pop(name).communicate()

    def close(self) -> None:
        for name in list(self._bookies):
            self.fail(name)
