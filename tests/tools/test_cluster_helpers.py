"""The parts of a test cluster's conditions that need no bookie."""

import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.cgroups import VARIABLE, NoCgroupError, find_own_group
from tests.support.cpu_quota import CpuQuota
from tests.support.link import Link
from tests.support.memory_limit import MemoryLimit

MOUNTS = """\
30 25 0:26 / /groups/unified rw shared:4 - cgroup2 cgroup2 rw
31 25 0:27 / /groups/cpu rw - cgroup cgroup rw,cpu
32 25 0:28 /pod /groups/memory rw - cgroup cgroup rw,memory
"""


@pytest.mark.parametrize(
    ("groups", "directory"),
    [("4:memory:/pod/a\n1:cpu:/\n0::/b\n", "/groups/memory/a"), ("0::/b\n", "/groups/unified/b")],
    ids=["v1", "v2"],
)
def test_the_own_memory_cgroup_is_found_below_its_mount(tmp_path, groups, directory):
    (tmp_path / "cgroup").write_text(groups)
    (tmp_path / "mountinfo").write_text(MOUNTS)
    assert find_own_group(tmp_path) == Path(directory)


def test_a_v2_limit_needs_a_parent_that_delegates_memory(tmp_path, monkeypatch):
    """Plain files replace the kernel's, because a machine has only one version of the controller."""
    monkeypatch.setenv(VARIABLE, str(tmp_path))
    (delegated := tmp_path / "cgroup.subtree_control").write_text("cpu\n")
    with pytest.raises(NoCgroupError, match=VARIABLE):
        MemoryLimit(1)
    assert (list(tmp_path.iterdir()), delegated.read_text()) == ([delegated], "cpu\n")

    delegated.write_text("cpu memory\n")
    limit = MemoryLimit(1)
    assert (limit.directory / "memory.max").read_text() == "1048576"
    for name, text in {"peak": "9\n", "stat": "anon 5\nfile 4\n", "events": "oom 3\noom_kill 2\n"}.items():
        (limit.directory / f"memory.{name}").write_text(text)
    assert (limit.peak_bytes, limit.anonymous_bytes, limit.oom_kills) == (9, 5, 2)


def test_the_v2_limits_of_one_process_share_a_group(tmp_path, monkeypatch):
    monkeypatch.setenv(VARIABLE, str(tmp_path))
    (tmp_path / "cgroup.subtree_control").write_text("cpu memory\n")
    memory = MemoryLimit(1)
    assert CpuQuota(0.25, beside=memory).prefix == memory.prefix
    assert (memory.directory / "cpu.max").read_text() == "25000"


def test_concurrent_requests_are_one_round_trip():
    with Link() as link, socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as sockets:
        relay, pairs = link.relay(listener.getsockname()[1]), []
        for _ in range(3):
            client = sockets.enter_context(socket.create_connection(("127.0.0.1", relay.port)))
            pairs.append((client, sockets.enter_context(listener.accept()[0])))
        for expected in (1, 2, 1):
            if expected == 1:
                link.reset_counts()
            for sender, receiver in [*pairs, *map(reversed, pairs)]:
                sender.sendall(b"x")
                assert receiver.recv(1) == b"x"
            assert link.counts.round_trips == expected
            assert link.counts.sent_bytes == link.counts.received_bytes == {"tcp": 3 * expected}


def test_a_link_delivers_the_data_in_flight_before_it_closes_a_connection():
    with Link(rtt_ms=20) as link, socket.create_server(("127.0.0.1", 0)) as listener:
        with socket.create_connection(("127.0.0.1", link.relay(listener.getsockname()[1]).port)) as client:
            client.sendall(b"last words")
        with listener.accept()[0] as server:
            assert server.recv(100, socket.MSG_WAITALL) == b"last words"
