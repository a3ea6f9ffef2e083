"""The Oxia metadata driver, which stores the same keys as Pulsar's driver.

Oxia is a flat, sharded key-value store without transactions; `MetadataTree.is_flat` lists the consequences.

- A node's version is Oxia's modification count. Oxia compares version ids instead, so an update reads the
  key, checks its count, and writes on the condition of the id that it has read.
- A deposed leader keeps serving reads until it learns of its replacement, but cannot commit a write. An
  update therefore fails because of a read only if a write to the same shard came before that read.
- A listing fails unless every shard has responded completely and the shards have not changed meanwhile.
- Requests are retried for up to the session timeout, but a write only if it was certainly not applied.

Source: Pulsar's OxiaMetadataStore.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Coroutine, Iterable, MutableSet, Sequence
from contextlib import aclosing
from functools import cached_property, partial
from typing import Any

from bkctl.errors import (
    BadVersionError,
    MetadataAccessError,
    MetadataStoreError,
    MetadataUnreachableError,
    NodeExistsError,
    NoNodeError,
    NotEmptyError,
    UnsupportedByStoreError,
)
from bkctl.formats import oxia
from bkctl.formats.message import Message, Schema, encode
from bkctl.formats.oxia import MUST_NOT_EXIST, Shard, Status
from bkctl.metadata.api import (
    ANY_VERSION,
    UNKNOWN,
    CreateOp,
    DeleteOp,
    Node,
    Op,
    SetOp,
    Sharding,
    Stat,
    Watcher,
)
from bkctl.metadata.drivers.oxia_session import OxiaSession, owner_of
from bkctl.metadata.drivers.oxia_write_stream import Write, WriteKind
from bkctl.metadata.drivers.validation import ancestors, check_path, check_write, parent_and_name

_LEAF = re.compile(r".*/(?:ur)?L[0-9]+")  # ledgers, under-replication markers and locks have no children
_LEDGER = re.compile(r".*/L[0-9]+")
_LOWEST, _HIGHEST = "\x01", "\U0010ffff"  # every legal name sorts between these
_ROOT_RECORD: Message = {"version": {}}
_KEYS_PER_ITERATION = 5_000
_PARENTS_MAX = 1_000  # each has up to 10,000 ledgers


def _stat(version: Message) -> Stat:
    count, created_ms = version.get("modifications_count", 0), version.get("created_ms", 0)
    return Stat(count, UNKNOWN, UNKNOWN, created_ms, owner_of(version), version.get("modified_ms"))


def _node(record: Message) -> Node:
    return Node(record.get("value", b""), _stat(record["version"]))


def _no_node(path: str) -> NoNodeError:
    return NoNodeError(f"no metadata node {path}")


def _status(result: Message, *expected: Status) -> int:
    """Return the status of a get, put or delete, which must be OK or one of `expected`."""
    status: int = result.get("status", Status.OK)
    if status != Status.OK and status not in expected:
        raise MetadataUnreachableError(f"Oxia responded with the unexpected status {status}")
    return status


async def _all[T](calls: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Run calls concurrently. The first failure cancels the others."""
    tasks = [asyncio.create_task(call) for call in calls]
    try:
        return await asyncio.gather(*tasks)
    finally:
        while tasks:  # no variable may keep a failed task, because that refers to this frame
            tasks.pop().cancel()


class OxiaTree(OxiaSession):
    """Implements the node operations of `MetadataTree` on one Oxia namespace."""

    _is_order_verified = False

    @cached_property
    def _ledger_parents(self) -> MutableSet[str]:
        """The parents of ledgers that are known to exist. Each one is watched."""
        return set()

    @property
    def is_flat(self) -> bool:
        return True

    @property
    def sharding(self) -> Sharding:
        ranges = (range(shard.min_hash, shard.max_hash + 1) for shard in self._connection.shards.shards)
        return Sharding(tuple(ranges), self._connection.ended_write_streams)

    # -- reads -----------------------------------------------------------------------------------

    async def get(self, path: str, watcher: Watcher | None = None) -> Node:
        async def read() -> Message:
            if (record := (await self._read([path]))[0]) is None:
                raise _no_node(path)
            return record

        return _node(await self._watched(path, watcher, read))

    async def get_many(self, paths: Sequence[str]) -> list[Node | None]:
        for path in paths:
            check_path(path)
        records = await self._retry(partial(self._read, paths))
        return [None if record is None else _node(record) for record in records]

    async def exists(self, path: str, watcher: Watcher | None = None) -> Stat | None:
        async def read() -> Message | None:
            return (await self._read([path], values=False))[0]

        record = await self._watched(path, watcher, read)
        return None if record is None else _stat(record["version"])

    async def children(self, path: str, watcher: Watcher | None = None) -> tuple[list[str], Stat]:
        async def read() -> tuple[list[str], Stat]:
            names = await self._names(path)
            (record,) = await self._read([path], values=False)
            if record is None and not names:  # a parent can be missing although it has children
                raise _no_node(path)
            return names, _stat((record or _ROOT_RECORD)["version"])._replace(child_count=len(names))

        check_path(path)
        if watcher is None:
            return await self._retry(read)
        return await self._retry(partial(self._notifications.read_children, path, watcher, read))

    async def descendants(self, path: str, depth: int, start: str = "") -> list[str]:
        check_path(path)
        prefix = path.removesuffix("/")
        first, end = start or prefix + f"/{_LOWEST}" * depth, prefix + f"/{_HIGHEST}" * depth
        keys = await self._retry(partial(self._list, first, end))
        return await _at_depth(keys, prefix, depth)

    async def watch_descendants(self, path: str, watcher: Watcher) -> bool:
        check_path(path)
        await self._retry(partial(self._notifications.watch_descendants, path, watcher))
        return True

    def unwatch(self, watcher: Watcher) -> None:
        self._notifications.unwatch(watcher)

    async def _watched[Record: Message | None](
        self, path: str, watcher: Watcher | None, read: Callable[[], Awaitable[Record]]
    ) -> Record:
        check_path(path)
        if watcher is None:
            return await self._retry(read)
        return await self._retry(partial(self._notifications.read_node, path, watcher, read))

    async def _read(self, keys: Sequence[str], *, values: bool = True) -> list[Message | None]:
        """Return the record of each key, or None if the key does not exist."""
        by_shard: dict[Shard, list[str]] = {}
        found: dict[str, Message | None] = {"/": _ROOT_RECORD}
        for key in dict.fromkeys(keys).keys() - found.keys():
            by_shard.setdefault(self._connection.shards.shard_of(key), []).append(key)

        async def read(shard: Shard, wanted: list[str]) -> None:
            gets = [{"key": key, "include_value": values} for key in wanted]
            request = encode(oxia.READ_REQUEST, {"shard": shard.id, "gets": gets})
            records = await self._collect(shard, "Read", request, oxia.READ_RESPONSE)
            if len(records) != len(wanted):
                raise MetadataUnreachableError(f"Oxia returned {len(records)} of {len(wanted)} records")
            for key, record in zip(wanted, records, strict=True):
                is_missing = _status(record, Status.KEY_NOT_FOUND) == Status.KEY_NOT_FOUND
                if not is_missing and "version" not in record:
                    raise MetadataUnreachableError(f"Oxia returned {key} without its version")
                found[key] = None if is_missing else record

        if len(by_shard) == 1:
            await read(*by_shard.popitem())
        else:
            await _all(read(*each) for each in by_shard.items())
        return [found[key] for key in keys]

    async def _collect(self, shard: Shard, method: str, request: bytes, response: Schema) -> list[Any]:
        """Return the items of all responses to a request."""
        items: list[Any] = []
        sent_s = asyncio.get_running_loop().time()
        async with aclosing(self._connection.stream(shard, method, request, response)) as messages:
            async for message in messages:
                self._pace.record_response(asyncio.get_running_loop().time() - sent_s)
                items += message[response.fields[0].name]
        return items

    async def _on_all_shards[T](self, call: Callable[[Shard], Coroutine[Any, Any, T]]) -> list[T]:
        shards = self._connection.shards
        results = await _all(map(call, shards.shards))
        if self._connection.shards.by_id.keys() != shards.by_id.keys():
            raise MetadataUnreachableError("the shards have changed during the request")
        return results

    async def _list(self, start: str, end: str) -> list[str]:
        async def on_shard(shard: Shard) -> list[str]:
            request = encode(oxia.LIST_REQUEST, {"shard": shard.id, "start": start, "end": end})
            return await self._collect(shard, "List", request, oxia.LIST_RESPONSE)

        return [key for keys in await self._on_all_shards(on_shard) for key in keys]

    async def _names(self, path: str) -> list[str]:
        if not self._is_order_verified:
            await self._verify_order()
        prefix = path.removesuffix("/")
        keys = await _at_depth(await self._list(*oxia.children_range(path)), prefix, 1)
        return [key[len(prefix) + 1 :] for key in keys]

    async def _check_namespace(self) -> None:
        self._is_order_verified = False
        await self._connection.retry(self._verify_order)

    async def _verify_order(self) -> None:
        """Reject a namespace that sorts keys by their bytes, where a listing misses most children.

        A key that starts with "/" and a digit or letter is in both ranges below only if the order is
        hierarchical. An empty namespace shows neither order, so it is checked again before each listing.
        """
        for is_confirmed in (False, True):  # the key may have been deleted between the two listings
            if not await self._list("/0", f"/{_HIGHEST}"):
                return
            if any(key >= "/0" for key in await self._list(*oxia.children_range("/"))):
                self._is_order_verified = True
                return
            if is_confirmed:
                raise UnsupportedByStoreError(
                    f"the Oxia namespace {self._connection.namespace} sorts its keys in natural order, so"
                    " listings are incomplete; use a namespace with hierarchical key sorting"
                )

    # -- writes ----------------------------------------------------------------------------------

    async def sync(self, path: str) -> None:
        check_path(path)
        await self._retry(partial(self._on_all_shards, self._connection.sync))

    async def _write(self, kind: WriteKind, fields: Message, *expected: Status) -> Message:
        """Send one of the "puts" or "deletes" until a leader accepts it, and return its result."""
        session_id, write = self._session_id, Write(kind, fields)

        async def send() -> Message:
            return await self._connection.write(self._connection.shards.shard_of(fields["key"]), write)

        try:
            result = await self._retry(send, lambda: not write.may_be_applied)
            is_own = fields.get("client_identity") == self._identity and session_id == self._session_id
            if is_own and result.get("status") == Status.SESSION_DOES_NOT_EXIST:
                self._lose("Oxia has ended the session")
                self._require_session()
            if _status(result, *expected) == Status.OK and kind == "puts" and "version" not in result:
                raise MetadataUnreachableError("the response has no version")
        except (MetadataUnreachableError, MetadataAccessError) as error:
            if not write.may_be_applied:
                raise
            raise MetadataUnreachableError(
                f"Oxia has not confirmed a change of {fields['key']}, so its outcome is unknown ({error})"
            ) from None
        return result

    async def _current(self, path: str, version: int = ANY_VERSION) -> Message:
        """Return the record of a node that has `version`. Raises NoNodeError or BadVersionError."""

        async def read(*, synced: bool) -> Message | None:
            if synced:
                await self._connection.sync(self._connection.shards.shard_of(path))
            return (await self._read([path]))[0]

        for synced in (False, True):
            record = await self._retry(partial(read, synced=synced))
            if record is not None and version in (ANY_VERSION, _stat(record["version"]).version):
                return record
        if record is None:
            raise _no_node(path)
        found = _stat(record["version"]).version
        raise BadVersionError(f"metadata node {path} has version {found}, not {version}")

    async def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        ephemeral: bool = False,
        sequential: bool = False,
        parents: bool = False,
    ) -> str:
        check_write(path, data)
        self._require_session()
        session_id = self._session_id
        if path == "/":
            raise NodeExistsError("metadata node / exists")
        if parents:
            await self._create_parents(path)
        parent_path = parent_and_name(path)[0]
        if sequential or not parents:
            parent = await self._current(parent_path)
            _require_persistent(parent_path, parent)
            if sequential:  # as in Pulsar's driver, the parent's count of modifications is the counter
                result = await self._write("puts", {"key": parent_path, "value": parent.get("value", b"")})
                path += f"{_stat(result['version']).version:010d}"
        owner = await self._ownership(path) if ephemeral else {}
        self._require_same_session(session_id)
        if not await self._put_new(path, {"value": data, **owner}):
            raise NodeExistsError(f"metadata node {path} exists")
        return path

    async def _create_at(self, path: str, version: int) -> None:
        check_path(path)
        put = {"key": path, "expected_version_id": MUST_NOT_EXIST, "override_modifications_count": version}
        result = await self._write("puts", put, Status.UNEXPECTED_VERSION_ID)
        if result.get("status"):
            raise NodeExistsError(f"metadata node {path} exists")
        if (created := _stat(result["version"]).version) != version:
            await self.delete(path, created)
            raise _cannot_set_version(path)

    async def _create_parents(self, path: str) -> None:
        """Create the missing ancestors from the top down, so that an interruption leaves no gap."""
        paths, is_ledger = ancestors(path), _LEDGER.fullmatch(path) is not None
        if is_ledger:  # no client prunes these parents, and reading them would involve several shards
            paths = [parent for parent in paths if parent not in self._ledger_parents]
        if is_ledger and self._notifications.is_established and len(self._ledger_parents) < _PARENTS_MAX:
            records = await _all(map(self._watch_parent, paths))
        else:
            records = await self._retry(partial(self._read, paths, values=False))
        for parent, record in zip(paths, records, strict=True):
            if record is None:
                await self._put_new(parent, {})
            else:
                _require_persistent(parent, record)

    async def _watch_parent(self, path: str) -> Message | None:
        """Return the record of a ledger's parent, and remember a persistent one until it changes."""
        parents = self._ledger_parents

        async def read() -> Message | None:
            return (await self._read([path], values=False))[0]

        record = await self._watched(path, lambda _event: parents.discard(path), read)
        if record is not None and "session_id" not in record["version"]:
            parents.add(path)
        return record

    async def _put_new(self, key: str, fields: Message) -> bool:
        put = {"key": key, "expected_version_id": MUST_NOT_EXIST, **fields}
        return not (await self._write("puts", put, Status.UNEXPECTED_VERSION_ID)).get("status")

    async def set(self, path: str, data: bytes, version: int) -> Stat:
        return await self._update(SetOp(path, data, version))

    async def _update(self, op: SetOp, *, persist: bool = False) -> Stat:
        check_write(op.path, op.data)
        parent_and_name(op.path)  # the root is not a key
        while True:
            record = await self._current(op.path, op.version)
            old = record["version"]
            put = {"key": op.path, "value": op.data, "override_modifications_count": op.new_version}
            if "session_id" in old and not persist:  # otherwise the put would make the node persistent
                put |= {"session_id": old["session_id"], "client_identity": old.get("client_identity")}
            # An unconditional put would bring a deleted node back. That is harmless only for an empty
            # counter, which many clients increment at once.
            is_counter = not (op.data or record.get("value") or "session_id" in old)
            if not (is_counter and op.version == ANY_VERSION and op.new_version is None):
                put["expected_version_id"] = old.get("version_id", 0)
            result = await self._write(
                "puts", put, Status.UNEXPECTED_VERSION_ID, Status.SESSION_DOES_NOT_EXIST
            )
            if not result.get("status"):
                break
        stat = _stat(result["version"])
        if op.new_version is not None:
            if stat.version != op.new_version and not persist:
                raise _cannot_set_version(op.path)
        elif op.version != ANY_VERSION and stat.version != op.version + 1:
            # Pulsar's migration copies version ids without advancing Oxia's counter, so an id can repeat.
            raise BadVersionError(f"metadata node {op.path} was changed concurrently")
        return stat

    async def delete(self, path: str, version: int) -> None:
        check_path(path)
        parent_and_name(path)  # the root cannot be deleted
        is_leaf = _LEAF.fullmatch(path) is not None
        self._ledger_parents.discard(path)
        while True:
            delete: Message = {"key": path}
            if version != ANY_VERSION or not is_leaf:
                old = (await self._current(path, version))["version"]
                delete["expected_version_id"] = old.get("version_id", 0)
                names = (
                    [] if is_leaf or "session_id" in old else await self._retry(partial(self._names, path))
                )
                if names:
                    raise NotEmptyError(f"metadata node {path} has children")
            result = await self._write("deletes", delete, Status.KEY_NOT_FOUND, Status.UNEXPECTED_VERSION_ID)
            if result.get("status") == Status.KEY_NOT_FOUND:
                raise _no_node(path)
            if not result.get("status"):
                return

    async def multi(self, ops: Sequence[Op]) -> None:
        match ops:
            case []:
                pass
            case [CreateOp() as op] if op.first_version:
                await self._create_at(op.path, op.first_version)
            case [CreateOp() as op]:
                await self.create(op.path, op.data, ephemeral=op.ephemeral)
            case [SetOp() as op]:
                await self._update(op)
            case [DeleteOp() as op]:
                await self.delete(op.path, op.version)
            case [DeleteOp() as old, CreateOp(ephemeral=False) as new] if old.path == new.path:
                await self._update(SetOp(new.path, new.data, old.version, new_version=0), persist=True)
            case _:
                raise UnsupportedByStoreError(
                    f"cannot change {ops[0].path} together with other nodes, because Oxia has no transactions"
                )


def _cannot_set_version(path: str) -> UnsupportedByStoreError:
    return UnsupportedByStoreError(
        f"cannot raise the version of {path}, which needs Oxia 0.16 or newer; upgrade Oxia"
    )


def _require_persistent(path: str, record: Message) -> None:
    if "session_id" in record["version"]:
        raise MetadataStoreError(f"metadata node {path} is ephemeral, so it cannot have children")


async def _at_depth(keys: list[str], prefix: str, depth: int) -> list[str]:
    """Return the keys that are `depth` levels below `prefix`. Oxia before 0.15 also lists deeper ones."""
    slashes, prefix, found = prefix.count("/") + depth, prefix + "/", dict[str, None]()
    for first in range(0, len(keys), _KEYS_PER_ITERATION):
        if first:
            await asyncio.sleep(0)
        for key in keys[first : first + _KEYS_PER_ITERATION]:
            if key.count("/") == slashes and key.startswith(prefix) and "//" not in key + "/":
                found[key] = None
    return list(found)
