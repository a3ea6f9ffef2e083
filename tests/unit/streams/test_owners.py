"""Finding namespaces, reading streams while they change, and naming the stream of a ledger."""

import json
from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest

from bkctl.errors import MetadataAccessError
from bkctl.formats.log_binding import Binding, encode_binding
from bkctl.metadata.api import CreateOp, DeleteOp, MetadataTree, Node, SetOp
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.streams.discovery import find_namespaces, read_stream
from bkctl.streams.owners import StreamOwner, describe_streams, stream_owners
from bkctl.types import LedgerId
from tests.unit.metadata.world import ROOT, cluster

OURS, OTHER = encode_binding(Binding("h:1", ROOT)), encode_binding(Binding("h:1", "/other"))
VECTORS = Path(__file__).parents[2] / "golden/data/vectors-log-streams.json"


async def put(tree: MetadataTree, nodes: Mapping[str, bytes]) -> None:
    for path, data in nodes.items():
        await tree.create(path, data, parents=True)


async def javas_streams(namespace: str, *names: str) -> MemoryTree:
    _, tree = await cluster()
    await put(tree, {"/dl": OURS})
    for name in names:
        nodes = json.loads(VECTORS.read_bytes())["streams"][name]["znodes"]
        await put(tree, {f"{namespace}/{path}": text.encode() for path, text in nodes.items()})
    return tree


@pytest.mark.parametrize(
    ("below", "prefix"), [("/dl", ""), ("/dl/a/b", "a/b/"), ("/dl/.subnamespaces/NS_0000000000", "")]
)
async def test_ledgers_of_java_streams_are_named(below: str, prefix: str) -> None:
    tree = await javas_streams(below, "subscribers", "allocated")
    owners = await stream_owners(tree, ROOT)
    assert owners == {
        170: StreamOwner("/dl", f"{prefix}subscribed", 1, ("sub-1",)),
        179: StreamOwner("/dl", f"{prefix}allocated", None),
    }
    assert list(await stream_owners(tree, ROOT, [LedgerId(170), LedgerId(5)])) == [170]
    assert describe_streams(owners.values()) == (
        f"stream {prefix}allocated in /dl (an unused ledger; no subscribers), "
        f"stream {prefix}subscribed in /dl (segment 1; subscriber sub-1)"
    )


async def test_namespaces_are_found_at_any_depth_but_only_those_of_this_cluster() -> None:
    _, tree = await cluster()
    await put(tree, {"/app": b"settings", "/app/a/b/logs": OURS, "/logs": OTHER, "/logs/inner": OURS})
    await put(tree, {"/app/a/b/logs/foreign": OTHER, "/app/a/b/logs/foreign/s/<default>/allocation": b"7"})
    assert await find_namespaces(tree, ROOT) == (("/app/a/b/logs", "/logs/inner"), ())
    assert await find_namespaces(tree, ROOT, nodes_max=4) == (("/logs/inner",), ("/app/a",))
    assert await stream_owners(tree, ROOT) == {}


async def test_the_search_skips_pulsars_trees_and_reports_unreadable_nodes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    _, tree = await cluster()
    await put(tree, {"/managed-ledgers/t/n": b"", "/secret/x": b"", "/pulsar/functions": OURS})
    get_many, read = tree.get_many, list[str]()

    async def guarded(paths: Sequence[str]) -> list[Node | None]:
        read.extend(paths)
        if "/secret" in paths:
            raise MetadataAccessError("no access")
        return await get_many(paths)

    monkeypatch.setattr(tree, "get_many", guarded)
    assert await find_namespaces(tree, ROOT) == (("/pulsar/functions",), ("/secret",))
    assert set(read) == {"/pulsar", "/pulsar/functions", "/secret"}


async def test_a_segment_that_starts_during_the_read_is_not_left_in_the_allocation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    tree, home = await javas_streams("/dl", "allocated"), "/dl/allocated/<default>"
    segment, get_many = f"{home}/ledgers/inprogress_000000000000000001", tree.get_many

    async def starting(paths: Sequence[str]) -> list[Node | None]:
        found = await get_many(paths)
        if await tree.exists(segment) is None:
            start = CreateOp(segment, b"5;179;1;1;0;0;-1")
            await tree.multi([SetOp(f"{home}/allocation", b""), start, SetOp(f"{home}/ledgers", b"1")])
        return found

    monkeypatch.setattr(tree, "get_many", starting)
    nodes = await read_stream(tree, home)
    assert (segment in nodes, nodes[f"{home}/allocation"].data, nodes[f"{home}/ledgers"].data) == (
        True,
        b"",
        b"1",
    )


async def test_a_segment_that_is_renamed_during_the_search_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    tree, segments = await javas_streams("/dl", "subscribers"), "/dl/subscribed/<default>/ledgers"
    (name,), get_many = await tree.child_names(segments), tree.get_many

    async def renaming(paths: Sequence[str]) -> list[Node | None]:
        if (old := f"{segments}/{name}") in paths:
            await tree.multi([CreateOp(f"{segments}/logrecs_9", (await tree.get(old)).data), DeleteOp(old)])
        return await get_many(paths)

    monkeypatch.setattr(tree, "get_many", renaming)
    assert list(await stream_owners(tree, ROOT)) == [170]
    assert await tree.child_names(segments) == ["logrecs_9"]


async def test_streams_below_streams_are_found_beside_an_unreadable_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    tree = await javas_streams("/dl")
    paths = "/dl", "/dl/a", "/dl/a/b", "/dl/denied", "/dl/z"
    await put(tree, {f"{path}/<default>/allocation": b"%d" % n for n, path in enumerate(paths)})
    get_many = tree.get_many

    async def guarded(paths: Sequence[str]) -> list[Node | None]:
        if any("denied" in path for path in paths):
            raise MetadataAccessError("no access")
        return await get_many(paths)

    monkeypatch.setattr(tree, "get_many", guarded)
    owners = await stream_owners(tree, ROOT)
    assert {i: owner.stream for i, owner in owners.items()} == {0: "dl", 1: "a", 2: "a/b", 4: "z"}
