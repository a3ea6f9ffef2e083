"""Fills and inspects the metadata store that the commands under test use."""

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from bkctl.formats.cookie import make_cookie
from bkctl.formats.service_info import BookieServiceInfo, Endpoint
from bkctl.metadata.registration import RegistrationManager
from bkctl.metadata.store import MetadataStore
from bkctl.operations.metadata.steps import fence_saved_metadata
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, MetadataState, Segment
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.json_output import items

ENSEMBLE = tuple(BookieId(f"10.0.0.{n}:3181") for n in (1, 2, 3))
FAR = 1 << 33  # the id of a ledger in long form


@contextlib.asynccontextmanager
async def open_store(uri: str, **options: Any) -> AsyncIterator[MetadataStore]:
    store = await MetadataStore.open(uri, **options)
    try:
        yield store
    finally:
        await store.close()


def in_store[T](uri: str, work: Callable[[MetadataStore], Awaitable[T]], **options: Any) -> T:
    async def run() -> T:
        async with open_store(uri, **options) as store:
            return await work(store)

    return asyncio.run(run())


@contextlib.contextmanager
def held_session(uri: str, work: Callable[[MetadataStore], Awaitable[None]]) -> Iterator[None]:
    """Run `work`, and keep its session, and so its ephemeral nodes, until the block ends."""
    ready, over = threading.Event(), threading.Event()

    async def hold(store: MetadataStore) -> None:
        await work(store)
        ready.set()
        await asyncio.to_thread(over.wait)

    session = threading.Thread(target=in_store, args=(uri, hold))
    session.start()
    try:
        assert ready.wait(timeout=60)
        yield
    finally:
        over.set()
        session.join()


def ledger(state: MetadataState, **changes: Any) -> LedgerMetadata:
    segments = (Segment(EntryId(0), ENSEMBLE),)
    metadata = LedgerMetadata(3, 3, 2, segments, ctime_ms=1_700_000_000_123, password=b"secret", **changes)
    if state is MetadataState.CLOSED:
        return metadata.with_closed(EntryId(9), 2048)
    return metadata.with_state(state)


def create_ledgers(uri: str, states: list[MetadataState]) -> list[int]:
    ids: list[int] = []

    async def create(store: MetadataStore) -> None:
        for state in states:
            custom = {"application": b"pulsar", "raw": b"\xff"}
            ledger_id, _ = await store.ledgers.create(ledger(state, custom_metadata=custom), creator_token=7)
            ids.append(ledger_id)

    in_store(uri, create)
    return sorted(ids)


def registered_bookies(uri: str) -> contextlib.AbstractContextManager[None]:
    """Bookie 1 writable, 2 read-only, 3 lost, as long as this lasts; then all three are lost."""

    async def hold(store: MetadataStore) -> None:
        for bookie_id in ENSEMBLE:
            await store.cookies.create(bookie_id, make_cookie(bookie_id, ["/j"], ["/l"], "instance"))
        for bookie_id, readonly in ((ENSEMBLE[0], False), (ENSEMBLE[1], True)):
            host, _, port = bookie_id.partition(":")
            endpoint = Endpoint("bookie", host, int(port), "bookie-rpc", ("sasl",), ("tls",))
            info = BookieServiceInfo((endpoint,), {"version": "1"})
            manager = RegistrationManager(store.tree, store.root)
            await manager.register(bookie_id, info, readonly=readonly)

    return held_session(uri, hold)


def register(uri: str, *bookies: BookieId, parent: str = "available") -> None:
    async def work(store: MetadataStore) -> None:
        for bookie_id in bookies:
            await store.tree.create(f"{store.root}/{parent}/{bookie_id}", parents=True)
            cookie = make_cookie(bookie_id, ("/j",), ("/l",), "id")
            if await store.cookies.read(bookie_id) is None:
                await store.cookies.create(bookie_id, cookie)

    in_store(uri, work)


def unregister(uri: str, bookie_id: BookieId) -> None:
    in_store(uri, lambda store: store.tree.delete(f"{store.root}/available/{bookie_id}", -1))


def node(uri: str, path: str) -> tuple[bytes, int]:
    data, stat = in_store(uri, lambda store: store.tree.get(path))
    return data, stat.version


async def _populate(store: MetadataStore) -> None:
    await store.ledgers.create(ledger(MetadataState.CLOSED), LedgerId(FAR), creator_token=7)
    instance_id = (await store.tree.get(f"{store.root}/INSTANCEID")).data.decode()
    await store.cookies.create(BookieId("b1:3181"), make_cookie("b1:3181", ["/j"], ["/l"], instance_id))
    await store.underreplication.prepare()
    await store.underreplication.add_missing(LedgerId(3), [BookieId("b1:3181")], 1_700_000_000_000)
    await store.underreplication.set_enabled(on=False)


@pytest.fixture
def full(bkctl: Bkctl, uri: str) -> str:
    """A cluster with six ledgers, a cookie, a mark, a switch and racks; ids up to 4 were given out."""
    create_ledgers(uri, [MetadataState.OPEN, MetadataState.IN_RECOVERY] + [MetadataState.CLOSED] * 3)
    in_store(uri, _populate)
    assert bkctl("rack", "set", "/r1", "b1:3181", "--yes", "-u", uri).code == 0
    return uri


@pytest.fixture
def backup(bkctl: Bkctl, full: str, tmp_path: Path) -> Path:
    (row,) = items(bkctl, "metadata", "backup", str(tmp_path / "backup.gz"), "-u", full)
    assert (row["ledgers"], row["cookies"]) == (6, 1)
    return tmp_path / "backup.gz"


def tree_of(uri: str) -> dict[str, bytes]:
    """Every node that a restore keeps, with its data. Open ledgers are shown as a restore writes them."""
    found: dict[str, bytes] = {}

    async def walk(tree: Any, path: str) -> None:
        for name in (await tree.children(path or "/"))[0]:
            node = await tree.get(f"{path}/{name}")
            if not node.stat.owner and name != "bkctl":
                found[f"{path}/{name}"] = fence_saved_metadata(node.data)
                await walk(tree, f"{path}/{name}")

    async def read(store: MetadataStore) -> None:
        await walk(store.tree, "")

    in_store(uri, read)
    return found
