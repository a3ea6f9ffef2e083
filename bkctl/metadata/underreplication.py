"""The autorecovery metadata: under-replication markers, replication locks and the auditor election.

The nodes are compatible with Apache BookKeeper's AutoRecovery. Pulsar's metadata driver elects its auditor
through a separate node, which this module supports as well.

Source: upstream ZkLedgerUnderreplicationManager, ZkLedgerAuditorManager; Pulsar's PulsarLedgerAuditorManager.
"""

import asyncio
import enum
import json
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Collection, Sequence
from contextlib import aclosing, suppress
from itertools import batched
from typing import NamedTuple

from bkctl.errors import BadVersionError, CorruptDataError, NodeExistsError, NoNodeError, NotEmptyError
from bkctl.formats import underreplication as fmt
from bkctl.formats.bounded_json import parse_json
from bkctl.formats.underreplication import Check, UnderreplicatedLedger
from bkctl.metadata.api import ANY_VERSION, CreateOp, DeleteOp, MetadataTree, Node, Stat, Watcher
from bkctl.metadata.scan import read_nodes, scan_children, scan_keys, scan_nodes
from bkctl.metadata.watcher import WatchTasks, event_watcher, watch_until, watching
from bkctl.runtime.tasks import together
from bkctl.types import BookieId, LedgerId, Versioned

IMPORTS = "underreplication/bkctl/imports"  # see `import_progress`
IMPORT_LOCK_SUFFIX = "-lock"

_DEPTH = 4  # levels of hexadecimal path components above a marker
_IDS_PER_BATCH = 1_000
_UNCOUNTED_GROUPS = 2

ScannedMarker = tuple[LedgerId, UnderreplicatedLedger | CorruptDataError]
"""A marked ledger with its marker, or with an error that names the ledger if the marker is corrupt."""


class AuditObstacle(enum.Enum):
    """The reason why a triggered audit would not run. The values are Apache BookKeeper's messages."""

    DISABLED = "Autorecovery is disabled. So giving up!"
    NO_AUDITOR = "No auditor elected, though Autorecovery is enabled. So giving up."


class LostBookieDelay(NamedTuple):
    """The lostBookieRecoveryDelay. `written` changes with every write, even if the value stays the same."""

    seconds: int | None
    written: tuple[int, int]


class AutorecoveryProcess(NamedTuple):
    """An autorecovery process that takes part in the auditor election. `session` also owns its locks."""

    bookie_id: str
    since_ms: int
    session: int
    is_auditor: bool


class ReplicationLock(NamedTuple):
    """The replication lock of a ledger. `holder` may be empty, and is a host name for Apache BookKeeper."""

    ledger_id: LedgerId
    holder: str
    since_ms: int
    session: int


class Underreplication:
    """Manages the nodes below ROOT/underreplication. Every coroutine may raise MetadataStoreError."""

    def __init__(self, tree: MetadataTree, root: str) -> None:
        self._tree = tree
        self._root = root
        self._base = f"{root}/underreplication"
        self._watches = WatchTasks(tree)

    async def prepare(self) -> None:
        """Create the nodes that Apache BookKeeper's workers expect.

        Raises CorruptDataError for another layout.
        """
        wanted = {
            f"{self._base}/LAYOUT": fmt.LAYOUT,
            f"{self._base}/ledgers": b"",
            f"{self._base}/locks": b"",
        }
        nodes = await self._tree.get_many([*wanted])
        for (path, data), node in zip(wanted.items(), nodes, strict=True):
            if node is None:
                await self._tree.create_if_missing(path, data)
        fmt.check_layout((nodes[0] or await self._tree.get(f"{self._base}/LAYOUT")).data)

    async def close(self) -> None:
        """Cancel all watches."""
        await self._watches.close()

    # -- markers ---------------------------------------------------------------------------------

    async def list_marked(self) -> AsyncGenerator[list[LedgerId]]:
        """Yield the ids of all under-replicated ledgers in ascending, non-empty batches."""
        if self._tree.is_flat:
            for batch in batched(await self._marked_in_flat_store(), _IDS_PER_BATCH):
                yield list(batch)
            return
        async with aclosing(self._marker_nodes()) as batches:
            async for nodes in batches:
                yield [*nodes]

    async def scan_markers(self, *, missing: str | None = None) -> AsyncGenerator[ScannedMarker]:
        """Yield all markers in the order of their ledger ids. They are read in batches.

        With `missing`, markers that do not name this bookie are omitted. A corrupt marker may name any
        bookie, so its error is always yielded.
        """
        async with aclosing(self._marker_nodes()) as batches:
            async for nodes in batches:
                for ledger_id, node in nodes.items():
                    if marker := _scanned(ledger_id, node, missing):
                        yield marker
                await asyncio.sleep(0)

    async def read_markers(self, ledger_ids: Sequence[LedgerId]) -> list[ScannedMarker]:
        """Read the markers of these ledgers as `scan_markers` does. Unmarked ledgers are omitted."""
        return [
            marker
            async for nodes in self._nodes_of(ledger_ids)
            for ledger_id, node in nodes.items()
            if (marker := _scanned(ledger_id, node, None))
        ]

    async def marked_among(self, ledger_ids: Sequence[LedgerId]) -> set[LedgerId]:
        """Return those of the ledgers that have a marker."""
        return {ledger_id async for nodes in self._nodes_of(ledger_ids) for ledger_id in nodes}

    async def missing_bookies(self, ledger_ids: Sequence[LedgerId]) -> dict[LedgerId, list[BookieId]]:
        """Return the bookies in the intact markers of these ledgers, in few round trips."""
        return {
            ledger_id: [*map(BookieId, marker.replicas)]
            for ledger_id, marker in await self.read_markers(ledger_ids)
            if not isinstance(marker, CorruptDataError)
        }

    async def _marker_nodes(self) -> AsyncGenerator[dict[LedgerId, Node]]:
        async with (
            aclosing(self._candidates()) as candidates,
            aclosing(self._nodes_of(candidates)) as batches,
        ):
            async for nodes in batches:
                yield nodes

    async def _nodes_of(
        self, ledger_ids: Sequence[LedgerId] | AsyncIterable[Sequence[LedgerId]]
    ) -> AsyncGenerator[dict[LedgerId, Node]]:
        """Yield the markers that exist, in non-empty batches."""

        def paths_of(batch: Sequence[LedgerId]) -> list[str]:
            return [fmt.ledger_path(self._root, each) for each in batch]

        async with aclosing(scan_keys(self._tree, ledger_ids, paths_of)) as batches:
            async for batch in batches:
                if nodes := {ledger_id: node for ledger_id, node in batch if node is not None}:
                    yield nodes

    async def _candidates(self) -> AsyncGenerator[list[LedgerId]]:
        """Yield the ledgers that may be marked. The parent of a marker reveals its id, but may be empty."""
        if self._tree.is_flat:
            yield await self._marked_in_flat_store()
            return
        ledger_ids: list[LedgerId] = []
        counts = dict.fromkeys(await self._groups(), 0)
        if len(counts) > _UNCOUNTED_GROUPS:  # the listing of a full group has half a megabyte
            nodes = zip(counts, await read_nodes(self._tree, counts), strict=True)
            counts = {path: node.stat.child_count for path, node in nodes if node is not None}
        async with aclosing(scan_children(self._tree, counts, counts.__getitem__)) as listings:
            async for listing in listings:
                ledger_ids += fmt.ledger_ids_below(listing.path, listing.names)
                if len(ledger_ids) >= _IDS_PER_BATCH:
                    yield ledger_ids
                    ledger_ids = []
        yield ledger_ids

    async def _groups(self) -> list[str]:
        """Return the nodes that each cover 65,536 ledger ids, in ascending order."""
        return sorted(await self._tree.descendants(f"{self._base}/ledgers", _DEPTH - 1))

    async def _marked_in_flat_store(self) -> list[LedgerId]:
        """List the markers by their level, because their parents may be missing and are not pruned."""
        paths = await self._tree.descendants(f"{self._base}/ledgers", _DEPTH + 1)
        return _ledger_ids([path.rpartition("/")[2] for path in paths])

    async def any_marked(self) -> bool:
        """Return whether any marker may exist. Empty parents of old markers can cause a false positive."""
        if self._tree.is_flat:
            return bool(await self._marked_in_flat_store())
        return bool(await self._tree.child_names(f"{self._base}/ledgers"))

    async def marker_counts(self) -> AsyncGenerator[int]:
        """Yield numbers whose sum estimates the number of markers, without listing or reading them.

        An empty parent that an old marker has left is counted too.
        """
        if self._tree.is_flat:
            yield len(await self._marked_in_flat_store())
            return
        async with aclosing(scan_nodes(self._tree, await self._groups())) as batches:
            async for batch in batches:
                yield sum(node.stat.child_count for _, node in batch if node is not None)

    async def read_marker(self, ledger_id: LedgerId) -> UnderreplicatedLedger | None:
        """Return a ledger's under-replication marker, or None if it has none. Raises CorruptDataError."""
        found = await self.read_versioned_marker(ledger_id)
        return None if found is None else found.value

    async def read_versioned_marker(self, ledger_id: LedgerId) -> Versioned[UnderreplicatedLedger] | None:
        """Read a ledger's marker together with the version that `unmark` requires; see `read_marker`."""
        node = await self._tree.get_if_exists(fmt.ledger_path(self._root, ledger_id))
        return None if node is None else Versioned(fmt.decode_ledger(node.data), node.stat.version)

    async def add_missing(self, ledger_id: LedgerId, bookie_ids: Collection[BookieId], now_ms: int) -> bool:
        """Mark a ledger as missing its replicas on `bookie_ids`. Return False if it was already so marked.

        An empty `bookie_ids` marks a violation of the placement policy. Raises CorruptDataError if the
        existing marker is corrupt.
        """
        path = fmt.ledger_path(self._root, ledger_id)
        while True:
            found = await self.read_versioned_marker(ledger_id)
            if found is None:
                marker: UnderreplicatedLedger | None = UnderreplicatedLedger(tuple(bookie_ids), now_ms)
            else:
                marker = found.value.with_missing(bookie_ids, now_ms)
            if marker is None:
                return False
            try:
                if found is None:
                    await self._tree.create(path, fmt.encode_ledger(marker), parents=True)
                else:
                    await self._tree.set(path, fmt.encode_ledger(marker), found.version)
            except (
                NodeExistsError,
                BadVersionError,
                NoNodeError,
            ):  # another client changed the marker or pruned a parent
                continue
            return True

    async def unmark(self, ledger_id: LedgerId, version: int) -> bool:
        """Delete the marker that was read at `version`.

        Return False if it has been deleted or updated since.
        """
        path = fmt.ledger_path(self._root, ledger_id)
        try:
            await self._tree.delete(path, version)
        except BadVersionError, NoNodeError:
            return False
        if self._tree.is_flat:  # pruning could hide a new marker from Apache BookKeeper's workers
            return True
        try:
            for _ in range(_DEPTH):
                path = path.rpartition("/")[0]
                await self._tree.delete(path, ANY_VERSION)
        except NotEmptyError, NoNodeError:
            pass
        return True

    # -- locks -----------------------------------------------------------------------------------

    async def locked(self) -> set[LedgerId]:
        """Return the ledgers whose replication lock is held."""
        return set(_ledger_ids(await self._tree.child_names(f"{self._base}/locks")))

    async def has_running_import(self) -> bool:
        """Return whether any import of ledgers holds its lock."""
        names = await self._tree.child_names(f"{self._root}/{IMPORTS}")
        return any(name.endswith(IMPORT_LOCK_SUFFIX) for name in names)

    async def lock_changes(self) -> int:
        """Return a number that changes whenever a replication lock does, except in a flat store."""
        stat = await self._tree.exists(f"{self._base}/locks")
        return 0 if stat is None else max(0, stat.child_version)

    async def locks(self) -> list[ReplicationLock]:
        """Return all replication locks with their holders."""
        ledger_ids = sorted(await self.locked())
        nodes = await read_nodes(self._tree, [fmt.lock_path(self._root, each) for each in ledger_ids])
        return [
            ReplicationLock(ledger_id, _name(node.data), node.stat.ctime_ms, node.stat.owner)
            for ledger_id, node in zip(ledger_ids, nodes, strict=True)
            if node is not None
        ]

    async def lock_holder(self, ledger_id: LedgerId) -> tuple[str, int] | None:
        """Return a lock's holder ("" if unnamed) and acquisition time in ms, or None if there is no lock."""
        node = await self._tree.get_if_exists(fmt.lock_path(self._root, ledger_id))
        return None if node is None else (_name(node.data), node.stat.ctime_ms)

    async def lock(self, ledger_id: LedgerId, holder: str) -> bool:
        """Acquire the replication lock until `unlock` or the end of the session.

        Return False if it is held.
        """
        path = fmt.lock_path(self._root, ledger_id)
        return await self._tree.create_if_missing(path, fmt.encode_bookie(holder), ephemeral=True)

    async def holds_lock(self, ledger_id: LedgerId) -> bool:
        """Return whether this session holds the ledger's replication lock."""
        return await self._is_own(fmt.lock_path(self._root, ledger_id))

    async def unlock(self, ledger_id: LedgerId) -> None:
        """Release the lock.

        Raises NoNodeError if it was lost with a session; another worker may now hold it.
        """
        path = fmt.lock_path(self._root, ledger_id)
        if not await self._is_own(path):
            raise NoNodeError(f"{path} is not owned by this session")
        await self._tree.delete(path, ANY_VERSION)

    # -- the auditor and its settings --------------------------------------------------------------

    async def auditor(self) -> tuple[str, int] | None:
        """Return the auditor's bookie id and its start time in ms, or None if there is no auditor.

        For an Apache BookKeeper auditor, the store has only the time of its vote, which precedes the
        election.
        """
        # The leader node takes precedence, because the first vote may belong to a bkctl process that is
        # waiting for that node.
        path = f"{self._base}/auditorelection"
        reading = self._tree.get_if_exists(f"{self._base}/leader")
        if self._tree.is_flat:
            leader, votes = await reading, list[str]()
        else:
            leader, votes = await together(reading, self._tree.child_names(path))
        if leader is not None and (name := _text(leader.data)) is not None:
            return name, leader.stat.ctime_ms
        for vote in fmt.vote_order(votes):
            node = await self._tree.get_if_exists(f"{path}/{vote}")
            if node is not None:
                return _name(node.data), node.stat.ctime_ms
        return None

    async def processes(self) -> list[AutorecoveryProcess]:
        """Return all candidates for auditor in the order of their votes.

        Those of Pulsar's driver do not vote.
        """
        path = f"{self._base}/auditorelection"
        names, leader = await together(
            self._tree.child_names(path), self._tree.exists(f"{self._base}/leader")
        )
        read = await read_nodes(self._tree, [f"{path}/{vote}" for vote in fmt.vote_order(names)])
        nodes = [node for node in read if node is not None]
        first = leader or (nodes[0].stat if nodes and not self._tree.is_flat else None)
        return [
            AutorecoveryProcess(
                _name(node.data),
                node.stat.ctime_ms,
                node.stat.owner,
                is_auditor=first is not None and node.stat.owner == first.owner,
            )
            for node in nodes
        ]

    async def wait_until_elected(self, bookie_id: BookieId) -> asyncio.Event:
        """Wait until this session is the only auditor, and return an event that is set when that is in doubt.

        The auditor holds both the first vote, as Apache BookKeeper requires, and the leader node of Pulsar's
        driver, whose auditors ignore votes. After a MetadataStoreError the call can be retried, and it reuses
        an existing vote. In a flat store only the leader node decides, because a lower vote can appear later.
        """
        votes, leader = f"{self._base}/auditorelection", f"{self._base}/leader"
        await self._tree.create_if_missing(votes)

        async def attempt(in_doubt: asyncio.Event) -> bool:
            own, predecessor = await self._own_vote(votes)
            if own is None:
                vote = fmt.encode_bookie(bookie_id)
                await self._tree.create(f"{votes}/V_", vote, ephemeral=True, sequential=True)
            elif predecessor is not None and not self._tree.is_flat:
                if await self._tree.exists(predecessor, event_watcher(in_doubt)) is not None:
                    await in_doubt.wait()
            else:
                await self._tree.create_if_missing(leader, json.dumps(bookie_id).encode(), ephemeral=True)
                if not await self._is_own(own, event_watcher(in_doubt)):
                    return False
                found = await self._tree.exists(leader, event_watcher(in_doubt))
                if found is None:  # the other auditor has just left
                    return False
                if found.owner == self._tree.session_id:
                    await self._tree.set(votes, fmt.encode_bookie(bookie_id), ANY_VERSION)
                    return True
                await in_doubt.wait()
            return False

        return await watch_until(self._tree, attempt)

    async def _own_vote(self, votes: str) -> tuple[str | None, str | None]:
        """Return the paths of this session's first vote and of the vote before it."""
        before = None
        paths = [f"{votes}/{name}" for name in fmt.vote_order(await self._tree.child_names(votes))]
        for path, node in zip(paths, await read_nodes(self._tree, paths), strict=True):
            if node is not None and node.stat.owner == self._tree.session_id:
                return path, before
            before = path
        return None, before

    async def _is_own(self, path: str, watcher: Watcher | None = None) -> bool:
        stat = await self._tree.exists(path, watcher)
        return stat is not None and stat.owner == self._tree.session_id

    async def ever_audited(self) -> bool:
        """Return whether the cluster ever had an auditor.

        If not, unmarked ledgers may be under-replicated.
        """
        names = await self._tree.child_names(self._base)
        has_election = not {"auditorelection", "leader"}.isdisjoint(names)
        return has_election or ((self._tree.is_flat or "ledgers" in names) and await self.any_marked())

    async def disabled_stat(self) -> Stat | None:
        """Return the `Stat` of the node that disables re-replication, or None if there is no such node."""
        return await self._tree.exists(f"{self._base}/disable")

    async def wait_until_enabled(self) -> None:
        """Return as soon as re-replication is enabled."""
        while await self.disabled_stat() is not None:
            changed = asyncio.Event()
            with watching(self._tree, changed) as watcher:
                if await self._tree.exists(f"{self._base}/disable", watcher) is not None:
                    await changed.wait()

    async def set_enabled(self, *, on: bool) -> None:
        """Enable or disable re-replication for all workers. Idempotent."""
        path = f"{self._base}/disable"
        if not on:
            while not await self._tree.create_if_missing(path):
                if (stat := await self._tree.exists(path)) is not None and not stat.owner:
                    break
                with suppress(NoNodeError):  # a pause ends by itself, so its node must be replaced
                    await self._tree.multi([DeleteOp(path), CreateOp(path)])
            return
        await self._tree.delete_if_exists(path)

    async def pause(self) -> None:
        """Disable re-replication until `end_pause` or the end of the session, unless it is disabled."""
        await self._tree.create_if_missing(f"{self._base}/disable", ephemeral=True)

    async def end_pause(self) -> None:
        """End this session's pause. Re-replication stays disabled if an operator has disabled it."""
        path = f"{self._base}/disable"
        if await self._is_own(path):
            await self._tree.delete_if_exists(path)

    async def lost_bookie_delay_s(self) -> int | None:
        """Return the lostBookieRecoveryDelay, or None if it is unset or corrupt."""
        node = await self._tree.get_if_exists(f"{self._base}/lostBookieRecoveryDelay")
        try:
            return None if node is None else fmt.decode_recovery_delay(node.data)
        except CorruptDataError:
            return None

    async def set_lost_bookie_delay(self, seconds: int, *, if_missing: bool = False) -> None:
        """Set the lostBookieRecoveryDelay. Writing the current value again triggers an audit."""
        path, data = f"{self._base}/lostBookieRecoveryDelay", fmt.encode_recovery_delay(seconds)
        if not await self._tree.create_if_missing(path, data) and not if_missing:
            await self._tree.set(path, data, ANY_VERSION)

    async def audit_obstacle(self) -> AuditObstacle | None:
        """Return why `trigger_audit` would have no effect now, or None if an audit would run."""
        if await self.disabled_stat() is not None:
            return AuditObstacle.DISABLED
        return AuditObstacle.NO_AUDITOR if await self.auditor() is None else None

    async def trigger_audit(self) -> bool:
        """Make the auditor check all ledgers, by rewriting the lostBookieRecoveryDelay.

        Returns False if no auditor has stored that value yet, in which case the first auditor runs an audit
        anyway.

        Source: upstream BookKeeperAdmin.triggerAudit.
        """
        path = f"{self._base}/lostBookieRecoveryDelay"
        while (node := await self._tree.get_if_exists(path)) is not None:
            try:
                await self._tree.set(path, node.data, node.stat.version)
                return True
            except BadVersionError, NoNodeError:  # a concurrent change of the delay takes precedence
                continue
        return False

    async def watch_settings(self, listener: Callable[[bool, LostBookieDelay], None]) -> Callable[[], None]:
        """Call `listener` with the enabled flag and the delay, now and after every write.

        Returns a function that cancels the watch.
        """
        notified: tuple[bool, LostBookieDelay] | None = None

        async def read(watcher: Watcher) -> bool:
            nonlocal notified
            is_on = await self._tree.exists(f"{self._base}/disable", watcher) is None
            stat = await self._tree.exists(f"{self._base}/lostBookieRecoveryDelay", watcher)
            written = (stat.ctime_ms, stat.version) if stat else (0, 0)
            now = is_on, LostBookieDelay(await self.lost_bookie_delay_s(), written)
            if now != notified:
                notified = now
                listener(*now)
            return True

        return self._watches.start(f"the settings of {self._base}", read)

    async def last_check_ms(self, check: Check) -> int | None:
        """Return when a periodic check last completed, or None if it never did or the node is corrupt."""
        node = await self._tree.get_if_exists(f"{self._base}/{check}")
        try:
            time_ms = fmt.NEVER_MS if node is None else fmt.decode_check_time(node.data)
        except CorruptDataError:
            return None
        return None if time_ms == fmt.NEVER_MS else time_ms

    async def set_last_check(self, check: Check, now_ms: int) -> None:
        """Record the completion of a periodic check.

        Apache BookKeeper's auditors also schedule from this time.
        """
        path, data = f"{self._base}/{check}", fmt.encode_check_time(now_ms)
        if not await self._tree.create_if_missing(path, data):
            await self._tree.set(path, data, ANY_VERSION)


def _scanned(ledger_id: LedgerId, node: Node, missing: str | None) -> ScannedMarker | None:
    try:
        marker = fmt.decode_ledger(node.data)
    except CorruptDataError as error:
        return ledger_id, CorruptDataError(f"the marker of ledger {ledger_id} cannot be read: {error}")
    return (ledger_id, marker) if missing is None or missing in marker.replicas else None


def _ledger_ids(names: list[str]) -> list[LedgerId]:
    """Return the ledger ids of the nodes named `urL…`, and ignore all other names."""
    found = []
    for name in names:
        try:
            found.append(fmt.ledger_id_of(name))
        except CorruptDataError:
            continue
    return sorted(found)


def _name(data: bytes) -> str:
    try:
        return fmt.decode_bookie(data)
    except CorruptDataError:
        return ""


def _text(data: bytes) -> str | None:
    """Decode a JSON string, or return None if the data is anything else."""
    try:
        found = parse_json(data)
    except ValueError:
        return None
    return found if isinstance(found, str) else None
