"""Multi-reads: their size, their responses, and the servers that do not get them."""

import struct

import pytest

from bkctl.metadata.api import Node, Stat
from bkctl.metadata.drivers import zookeeper
from bkctl.metadata.drivers.zookeeper import ZooKeeperTree
from bkctl.metadata.drivers.zookeeper_multi_read import MultiRead, next_count
from tests.unit.metadata.fake_zookeeper import fake_zookeeper

GET, MULTI_READ, UNIMPLEMENTED, NO_NODE, NO_AUTH = 4, 22, -6, -101, -102
PATHS = [f"/{number}" for number in range(20)]
END = struct.pack(">i?i", -1, True, -1)
FOUND = struct.pack(">i?ii2sqqqqiiiqiiq", GET, False, 0, 2, b"ab", 1, 2, 3, 4, 5, 6, 7, -8, 2, 9, 10)


def failed(error: int) -> bytes:
    return struct.pack(">i?ii", -1, False, error, error)


@pytest.fixture(autouse=True)
def wait_for_the_version(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(zookeeper, "_VERSION_WAIT_S", 600)


def test_only_a_complete_response_without_other_errors_counts() -> None:
    request, response = MultiRead("", ["/a", "/b"]), FOUND + failed(NO_NODE) + END
    assert request.deserialize(response, 0) == [Node(b"ab", Stat(5, 6, 9, 3, 2**64 - 8, 4)), None]
    for wrong in (
        *(response[:end] for end in range(len(response))),
        FOUND + END,
        FOUND * 3 + END,
        FOUND + failed(NO_AUTH) + END,
    ):
        assert request.deserialize(wrong, 0) is None


def test_long_paths_are_split_among_requests() -> None:
    request = MultiRead("/chroot", ["/" + "x" * 10_000] * 128)
    assert (request.count, len(request.serialize()) < 32 << 10) == (3, True)
    assert MultiRead("", ["/" + "x" * 50_000] * 2).count == 1


@pytest.mark.parametrize(
    ("size", "count", "expected"), [(300, 16, 32), (300, 128, 128), (100_000, 128, 5), (1_000_000, 16, 1)]
)
def test_the_size_of_the_next_request_depends_on_the_largest_node(
    size: int, count: int, expected: int
) -> None:
    stat = Stat(0, 0, 0, 0, 0)
    assert next_count([None, Node(bytes(size), stat), Node(b"", stat)], count) == expected


@pytest.mark.parametrize("version", [b"Zookeeper version: 3.5.10-abc\n", b"Other version: 24.1.0\n", b""])
async def test_an_old_or_unknown_server_gets_single_reads(version: bytes) -> None:
    async with fake_zookeeper(version=version, errors=[NO_NODE] * 40) as server:
        tree = ZooKeeperTree(server.hosts, session_timeout_ms=120_000)
        await tree.open()
        assert await tree.get_many(PATHS) == await tree.get_many(PATHS) == [None] * 20
        assert (server.requests, server.version_requests) == ([GET] * 40, 1)
        await tree.close()


async def test_a_few_nodes_share_a_request_only_once_the_version_is_known() -> None:
    async with fake_zookeeper(version=b"Zookeeper version: 3.9.0-abc\n", errors=[NO_NODE] * 40) as server:
        tree = ZooKeeperTree(server.hosts, session_timeout_ms=120_000)
        await tree.open()
        await tree.get_many(PATHS[:2])
        assert (server.requests, server.version_requests) == ([GET] * 2, 0)
        await tree.get_many(PATHS)
        server.requests.clear()
        await tree.get_many(PATHS[:1])
        await tree.get_many(PATHS[:2])
        assert server.requests[:2] == [GET, MULTI_READ]
        await tree.close()


@pytest.mark.parametrize("version", [b"3.6.0", b"3.10.1", b"4.0.0"])
async def test_a_rejected_multi_read_is_not_sent_again(version: bytes) -> None:
    line, errors = b"Zookeeper version: %s-abc\n" % version, [UNIMPLEMENTED] + [NO_NODE] * 40
    async with fake_zookeeper(version=line, errors=errors) as server:
        tree = ZooKeeperTree(server.hosts, session_timeout_ms=120_000)
        await tree.open()
        assert await tree.get_many(PATHS) == await tree.get_many(PATHS) == [None] * 20
        assert server.requests == [MULTI_READ] + [GET] * 40
        await tree.close()
