"""Stores the space that copies of replicas have claimed, and the targets of unfinished copies.

    timeline/claims/SESSION-N   ephemeral: the bytes that one process may still copy, by `BOOKIE/POOL`
    timeline/copies/LEDGER      when each unfinished copy began, by `BOOKIE/FIRST_ENTRY/POSITION`, and when
                                its target had no entry of the ledger, by `BOOKIE/empty/LEDGER_IDENTITY`

Both are JSON objects of numbers. They must not stop re-replication, so a node counts as empty if it is
corrupt, or if the store refuses it. They are below `timeline`, so backups omit them and undo does not revert
them.
"""

import asyncio
import json
import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from weakref import WeakSet

from bkctl.errors import (
    BadVersionError,
    MetadataAccessError,
    MetadataStoreError,
    NodeExistsError,
    NoNodeError,
)
from bkctl.formats.bounded_json import parse_json
from bkctl.formats.ledger_identity import is_same
from bkctl.metadata.api import ANY_VERSION, MetadataTree, Node, SessionState
from bkctl.metadata.generations import timeline_path
from bkctl.metadata.scan import read_nodes
from bkctl.types import BookieId, LedgerId

_EMPTY = "/empty/"
_COPIES_MAX = 200  # that are recorded for one ledger

log = logging.getLogger(__name__)
_warned = WeakSet[MetadataTree]()

Position = tuple[int, int]
"""The first entry of a segment, and an index in its ensemble."""


class SpaceClaims:
    """The claims of one owner, and a view of the others. Every coroutine may raise MetadataStoreError."""

    def __init__(self, tree: MetadataTree, root: str, number: int) -> None:
        """`number` distinguishes the owners that share a session."""
        self._tree = tree
        self._base = _claims_path(root)
        self._number = number
        self._published: tuple[str, bytes] | None = None  # the data is empty while a write is in doubt
        self._withdrawal: asyncio.Task[None] | None = None

    @property
    def name(self) -> str:
        return f"{self._tree.session_id}-{self._number}"

    async def publish(self, claimed: Mapping[str, int]) -> None:
        """Replace this owner's claims, unless they are unchanged. They end with the session."""
        path, data = f"{self._base}/{self.name}", json.dumps(claimed).encode()
        before, wanted = self._published, (path, data) if claimed else None
        if wanted == before:
            return
        self._published = path, b""
        with _unless_refused(self._tree):
            if not claimed:
                await self._tree.delete_if_exists(path)
            else:
                try:
                    await self._tree.set(path, data, ANY_VERSION)
                except NoNodeError:
                    await self._tree.create(path, data, ephemeral=True, parents=True)
            self._published = wanted

    async def close(self) -> None:
        """Withdraw the claims. If the store is unavailable, that happens when it returns."""
        try:
            if self._tree.session_state is SessionState.CONNECTED:
                await self._withdraw()
        finally:
            if self._published is not None:
                self._withdrawal = asyncio.create_task(self._withdraw())

    async def _withdraw(self) -> None:
        with suppress(MetadataStoreError):
            await self._tree.connected()
            await self.publish({})

    async def of_others(self) -> dict[str, dict[str, int]]:
        """Return the claims of each other owner, including all that were published before the call."""
        with _unless_refused(self._tree):
            listed = await self._tree.after_sync(self._base, partial(self._tree.child_names, self._base))
            names = [name for name in listed if name != self.name]
            return await _read_all(self._tree, self._base, names)
        return {}


class CopyRecords:
    """The copies whose target is not yet in the ensemble. Every coroutine may raise MetadataStoreError.

    Such a copy is in progress while the ledger's replication lock is held, and otherwise interrupted.
    """

    def __init__(self, tree: MetadataTree, root: str) -> None:
        self._tree = tree
        self._base = f"{timeline_path(root)}/copies"

    async def ledgers(self) -> set[LedgerId]:
        """Return the ledgers that have a record."""
        with _unless_refused(self._tree):
            names = await self._tree.child_names(self._base)
            return {LedgerId(int(name)) for name in names if name.isdecimal() and len(name) < 20}
        return set()

    async def all(self) -> dict[LedgerId, set[BookieId]]:
        """Return the targets of each ledger."""
        found = await _read_all(self._tree, self._base, [*map(str, sorted(await self.ledgers()))])
        return {LedgerId(int(name)): set(map(_target, copies)) for name, copies in found.items()}

    async def targets(self, ledger_id: LedgerId, position: Position) -> list[BookieId]:
        """Return the bookies that may have a part of one fragment, the latest first."""
        keys = reversed(await self._read(ledger_id))
        return [_target(key) for key in keys if key == _key(_target(key), position)]

    async def parts(self, ledger_id: LedgerId, identity: bytes) -> dict[BookieId, bool]:
        """Return each target, and whether its entries provably belong to the ledger with this identity."""
        keys = sorted(await self._read(ledger_id))
        proven = dict.fromkeys(map(_target, keys), False)
        for key in keys:
            with suppress(ValueError):
                if is_same(bytes.fromhex(key.partition(_EMPTY)[2]), identity):
                    proven[_target(key)] = True
        return proven

    async def started_ms(self, ledger_id: LedgerId, bookie_id: BookieId) -> int | None:
        """Return when a copy to the bookie last began or continued, on the clock of its process."""
        copies = await self._read(ledger_id)
        return max((time_ms for key, time_ms in copies.items() if _target(key) == bookie_id), default=None)

    async def add(
        self,
        ledger_id: LedgerId,
        bookie_id: BookieId,
        position: Position,
        now_ms: int,
        *,
        empty_for: bytes | None = None,
    ) -> None:
        """Record that a copy begins or continues.

        `empty_for` is the identity of the ledger, if the bookie confirms that it has no entry with its id.
        """
        added = {_key(bookie_id, position): now_ms}
        if empty_for is not None:
            added[f"{bookie_id}{_EMPTY}{empty_for.hex()}"] = now_ms
        await self._update(ledger_id, lambda key, _: key in added, added)

    async def remove(
        self, ledger_id: LedgerId, bookie_id: BookieId, position: Position | None = None
    ) -> None:
        """Forget one copy to a bookie, or all of them."""
        if position is None:
            await self._update(ledger_id, lambda key, _: _target(key) == bookie_id, {})
        else:
            await self._update(ledger_id, lambda key, _: key == _key(bookie_id, position), {})

    async def remove_older(self, ledger_id: LedgerId, limit_ms: int) -> None:
        """Forget the copies that began before `limit_ms`. Not every bookie removes its records."""
        await self._update(ledger_id, lambda _, time_ms: time_ms < limit_ms, {})

    async def _read(self, ledger_id: LedgerId) -> dict[str, int]:
        with _unless_refused(self._tree):
            return _decode(await self._tree.get_if_exists(f"{self._base}/{ledger_id}"))
        return {}

    async def _update(
        self, ledger_id: LedgerId, is_removed: Callable[[str, int], bool], added: dict[str, int]
    ) -> None:
        path = f"{self._base}/{ledger_id}"
        with _unless_refused(self._tree):
            while True:
                node = await self._tree.get_if_exists(path)
                kept = [each for each in _decode(node).items() if not is_removed(*each)]
                new = dict(kept[-_COPIES_MAX:]) | added
                targets = {_target(key) for key in new if _EMPTY not in key}
                new = {key: time_ms for key, time_ms in new.items() if _target(key) in targets}
                data = json.dumps(new).encode()
                with suppress(BadVersionError, NodeExistsError, NoNodeError):
                    if node is None:
                        if new:
                            await self._tree.create(path, data, parents=True)
                    elif not new:
                        await self._tree.delete(path, node.stat.version)
                    elif data != node.data:
                        await self._tree.set(path, data, node.stat.version)
                    return


async def read_claims(tree: MetadataTree, root: str) -> list[dict[str, int]]:
    """Return the claims of each owner. Raises MetadataStoreError."""
    path = _claims_path(root)
    return [*(await _read_all(tree, path, await tree.child_names(path))).values()]


def _claims_path(root: str) -> str:
    return f"{timeline_path(root)}/claims"


@contextmanager
def _unless_refused(tree: MetadataTree) -> Iterator[None]:
    """End the block if an ACL or a quota refuses a request, and warn once."""
    try:
        yield
    except MetadataStoreError as error:
        if type(error) not in (MetadataAccessError, MetadataStoreError):
            raise
        if tree not in _warned:
            _warned.add(tree)
            log.warning("copies of replicas are not coordinated with other processes: %s", error)


def _key(bookie_id: BookieId, position: Position) -> str:
    return f"{bookie_id}/{position[0]}/{position[1]}"


def _target(key: str) -> BookieId:
    return BookieId(key.partition("/")[0])


async def _read_all(tree: MetadataTree, parent: str, names: list[str]) -> dict[str, dict[str, int]]:
    with _unless_refused(tree):
        nodes = await read_nodes(tree, [f"{parent}/{name}" for name in names])
        return dict(zip(names, map(_decode, nodes), strict=True))
    return {}


def _decode(node: Node | None) -> dict[str, int]:
    try:
        found = None if node is None else parse_json(node.data)
    except ValueError:
        return {}
    if not isinstance(found, dict):
        return {}
    return {key: value for key, value in found.items() if type(value) is int and 0 <= value < 1 << 63}
