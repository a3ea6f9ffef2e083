"""A user-space switch that injects network faults. `network.Network` runs it.

Nodes are anonymous network namespaces. A TUN interface in each passes its IP packets to this process, which
forwards, delays or drops them. The namespaces disappear when the process exits. It reads JSON commands from
stdin, one per line, and responds to each with one line:

    {"node": "10.1.2.3"}                       -> {"namespace": descriptor in this process}
    {"rules": [[from, to, loss, ms, ms], ...]} -> {}

`rules` replaces all rules. The loss is between 0 and 1, and each delay is drawn between the two times.
"""

import fcntl
import json
import os
import random
import select
import struct
import subprocess
import sys
import time
from heapq import heappop, heappush

MTU = 9000  # fewer packets than with 1500, and still several for a large entry
_TUNSETIFF, _IFF_TUN, _IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
_BURST = 64  # packets to read from one node before serving the next


class Switch:
    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._home = os.open("/proc/self/ns/net", os.O_RDONLY)
        self._by_address: dict[bytes, int] = {}
        self._rules: dict[tuple[bytes, bytes], tuple[float, float, float]] = {}
        self._late: list[tuple[float, int, int, bytes]] = []  # (due, order, to, packet)
        self._order = 0
        self._poll = select.epoll()

    def add_node(self, address: str, *, home: bool) -> int:
        """Create a node in a new namespace, or with `home` in this one. Return the namespace's descriptor."""
        if not home:
            os.unshare(os.CLONE_NEWNET)
        namespace = os.open("/proc/self/ns/net", os.O_RDONLY)
        tun = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        name = f"bkt{os.getpid()}"
        fcntl.ioctl(tun, _TUNSETIFF, struct.pack("16sH", name.encode(), _IFF_TUN | _IFF_NO_PI))
        for command in (
            f"link set {name} mtu {MTU} txqueuelen 1000 up",
            f"addr add {address}/24 dev {name}",
            "link set lo up",
        ):
            subprocess.run(["ip", *command.split()], check=True)
        os.setns(self._home, os.CLONE_NEWNET)
        self._by_address[_packed(address)] = tun
        self._poll.register(tun, select.EPOLLIN)
        return namespace

    def set_rules(self, rules: list[tuple[str, str, float, float, float]]) -> None:
        self._rules = {
            (_packed(source), _packed(target)): (loss, low / 1000, high / 1000)
            for source, target, loss, low, high in rules
        }

    def run(self, commands: int) -> None:
        self._poll.register(commands, select.EPOLLIN)
        while True:
            wait = max(0.0, self._late[0][0] - time.monotonic()) if self._late else -1
            for fd, _ in self._poll.poll(wait):
                if fd != commands:
                    self._take(fd)
                elif not self._obey(commands):
                    return
            now = time.monotonic()
            while self._late and self._late[0][0] <= now:
                _, _, to, packet = heappop(self._late)
                _send(to, packet)

    def _obey(self, commands: int) -> bool:
        line = os.read(commands, 1 << 20)
        if not line:
            return False
        command = json.loads(line)
        answer = {}
        if "node" in command:
            answer["namespace"] = self.add_node(command["node"], home=command["home"])
        else:
            self.set_rules(command["rules"])
        os.write(1, json.dumps(answer).encode() + b"\n")
        return True

    def _take(self, fd: int) -> None:
        for _ in range(_BURST):
            try:
                packet = os.read(fd, 65536)
            except BlockingIOError:
                return
            to = self._by_address.get(packet[16:20])
            if packet[0] >> 4 != 4 or to is None:
                continue
            rule = self._rules.get((packet[12:16], packet[16:20]))
            if rule is None:
                _send(to, packet)
                continue
            loss, low, high = rule
            if self._random.random() < loss:
                continue
            self._order += 1
            due = time.monotonic() + self._random.uniform(low, high)
            heappush(self._late, (due, self._order, to, packet))


def _send(to: int, packet: bytes) -> None:
    try:
        os.write(to, packet)
    except OSError:
        pass  # the queue is full, so drop the packet as a real network would


def _packed(address: str) -> bytes:
    return bytes(map(int, address.split(".")))


if __name__ == "__main__":
    Switch(int(sys.argv[1])).run(0)
