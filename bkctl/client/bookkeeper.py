"""The asyncio client of a BookKeeper cluster.

    async with await BookKeeper.connect("zk+hierarchical://zk1:2181/ledgers") as bk:
        async with await bk.create_ledger(password=b"secret") as ledger:
            entry_id = await ledger.add(b"hello")
        reader = await bk.open_ledger(ledger.ledger_id, b"secret")
        async for entry in reader.entries():
            print(entry.entry_id, entry.payload)

Source: upstream BookKeeper, LedgerCreateOp, LedgerOpenOp.
"""

import asyncio
import random
import secrets
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, ForwardRef, Self, TypedDict, Unpack
from weakref import WeakSet

from bkctl.client.arguments import (
    BYTES,
    POSITIVE_INT,
    checked,
    optional,
)
from bkctl.client.ensemble.bookie_watcher import BookieWatcher
from bkctl.client.factory import client_settings, open_store, select_cluster
from bkctl.client.options import ClientOptions
from bkctl.client.reader import LedgerReader, reject_unfinished_import
from bkctl.client.recovery import OnProgress, RecoveryReport, RecoveryRun
from bkctl.client.repair.backfill import Backfill
from bkctl.client.settings import ClientSettings
from bkctl.client.statistics import ClientCounters, ClientStatistics
from bkctl.client.transport.handshake import credentials_of
from bkctl.client.transport.pool import BookiePool
from bkctl.client.write.batcher import AddBatcher
from bkctl.client.write.timeouts import CHECKS_PER_TIMEOUT, SharedTimer
from bkctl.errors import (
    BkctlError,
    ClientClosedError,
    IllegalOperationError,
    LedgerFencedError,
    LedgerRecoveryError,
    MetadataStoreError,
    NoSuchLedgerOnMetadataServerError,
    NotEnoughBookiesError,
    RefusedError,
    RequestTimeoutError,
    UnauthorizedAccessError,
)
from bkctl.formats.entry import Digester
from bkctl.formats.frame import RESPONSE_BYTES_MAX
from bkctl.metadata.ledgers import LedgerManager
from bkctl.metadata.retry import STORE_UNAVAILABLE
from bkctl.metadata.store import MetadataStore
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime.ending import Ending, at_exit, twin, when_dropped
from bkctl.runtime.tasks import cancel, run_all, running_loop, together
from bkctl.runtime.timestamps import now_ms
from bkctl.types import (
    BookieId,
    DigestType,
    EntryId,
    LedgerId,
    LedgerMetadata,
    MetadataState,
    Segment,
    Versioned,
)

if TYPE_CHECKING:
    from bkctl.client.reused_id import ReusedIds
    from bkctl.client.writer import LedgerWriter
    from bkctl.client.writer_adv import LedgerWriterAdv
else:  # `get_type_hints` resolves these through the lazy exports of the package
    import bkctl  # noqa: F401

    LedgerWriter = ForwardRef("bkctl.client.LedgerWriter")
    LedgerWriterAdv = ForwardRef("bkctl.client.LedgerWriterAdv")

_CREATOR_TOKENS = (1 << 63) - 2


_checked_creation = checked(
    ensemble_size=POSITIVE_INT, write_quorum_size=POSITIVE_INT, ack_quorum_size=POSITIVE_INT
)
# None selects the stored password.
_checked_access = checked(password=optional(BYTES))


class _Shared(TypedDict):
    """The client components that every reader, writer and recovery uses."""

    pool: BookiePool
    ledgers: LedgerManager
    chooser: BookieWatcher
    settings: ClientSettings


class BookKeeper:
    """A client that creates, opens, recovers and deletes ledgers.

    A client owns a metadata store session and a pool of bookie connections, which all its readers and writers
    share. Create it with `connect`, and use it as an async context manager or call `close`. Otherwise,
    it is closed when the program has dropped it and its handles, or when its event loop or the program ends.

    While the metadata store is unavailable, methods that need it wait for up to `open_timeout_ms`. In
    addition to the errors that they list, they may raise `MetadataStoreError`, and `ClientClosedError` after
    `close`.

    Attributes:
        pool: The connections to bookies.
        settings: The effective `ClientSettings`.
        read_only: Whether its context forbids it to create, fence, recover and delete ledgers.
    """

    def __init__(
        self,
        metadata: MetadataStore,
        pool: BookiePool,
        settings: ClientSettings,
        *,
        shuffle: Callable[[list[BookieId]], None] = random.shuffle,
    ) -> None:
        """Create a client from its components. Applications call `connect` instead.

        Args:
            metadata: An open metadata store, which the client takes ownership of.
            pool: A connection pool, which the client takes ownership of.
            settings: The client's settings.
            shuffle: Randomizes the order of candidate bookies in place.
        """
        self._metadata = metadata
        self.pool = pool
        self.settings = settings
        self.read_only = False
        self.chooser = BookieWatcher.of(metadata, pool, settings, shuffle)
        self._shared: _Shared = {
            "pool": pool,
            "ledgers": metadata.ledgers,
            "chooser": self.chooser,
            "settings": settings,
        }
        self.counters = ClientCounters()
        self.copies = Backfill(pool, metadata.ledgers, self.chooser, settings)
        self.turn = AddBatcher(settings.lagging_bytes_max)
        self.rounds = SharedTimer(settings.add_timeout_ms / 1000 / CHECKS_PER_TIMEOUT)
        self._writers: WeakSet[LedgerWriter] = WeakSet()
        self._readers: WeakSet[LedgerReader] = WeakSet()
        self._recoveries: dict[LedgerId, asyncio.Task[RecoveryReport]] = {}
        self._reused_ids: ReusedIds | None = None
        self._loop = asyncio.get_running_loop()
        self._ending = Ending("the client", None)
        self._withdrawals: list[Callable[[], object]] = []
        self._has_shared_metadata = False
        self._has_chosen = False  # an ensemble for a ledger with a generated id

    @property
    def metadata(self) -> MetadataStore:
        """The session with the metadata store.

        A program may keep it without the client. After its first use, dropping the client does not close it.
        """
        self._has_shared_metadata = True
        return self._metadata

    @metadata.setter
    def metadata(self, store: MetadataStore) -> None:
        self._metadata = store

    @classmethod
    @checked()
    async def connect(
        cls, metadata_uri: str = "", *, context: str = "", **settings: Unpack[ClientOptions]
    ) -> Self:
        """Connect to a cluster. Connections to bookies are opened when they are first needed.

        Args:
            metadata_uri: The metadata service URI, such as `zk+hierarchical://zk1:2181/ledgers` or
                `sqlite:///var/lib/bkctl/metadata.db`.
            context: Instead of a URI, the name of one of the user's contexts. Its client file provides the
                defaults of `settings`. If it is read-only, changes to the cluster raise `RefusedError`.
            **settings: Fields of `ClientSettings`.

        Returns:
            The connected client.

        Raises:
            BadInputError: The URI or a setting is invalid.
            NotFoundError: The context does not exist.
            WrongClusterError: The cluster is not that of the context, or of the setting `instance_id`.
            NoClusterError: The metadata store has no cluster at the given root.
            MetadataUnreachableError: The metadata store is unavailable.
        """
        metadata_uri, parsed, read_only, check = select_cluster(metadata_uri, context, **settings)
        store = await open_store(metadata_uri, parsed, check=check)
        try:
            client = cls.over(store, parsed)
        except BaseException:
            await store.close()
            raise
        client.read_only = read_only
        client._close_if_forgotten()
        return client

    @classmethod
    @checked()
    def over(cls, metadata: MetadataStore, settings: ClientSettings) -> Self:
        """Create a client on a metadata store that is already open.

        Args:
            metadata: The open store. Closing the client closes it.
            settings: The client's settings.

        Returns:
            The new client.

        Raises:
            BadInputError: A key file or a security setting cannot be used.
        """
        pool = BookiePool(
            metadata.addresses.locate,
            response_bytes_max=max(settings.frame_bytes_max, RESPONSE_BYTES_MAX),
            connect_timeout_ms=settings.connect_timeout_ms,
            read_timeout_ms=settings.read_timeout_ms,
            add_timeout_ms=settings.add_timeout_ms,
            credentials=credentials_of(settings),
        )
        return cls(metadata, pool, settings)

    def statistics(self) -> ClientStatistics:
        """Return a snapshot of the client's statistics.

        The call never waits. Any thread may make it, also after `close`.
        """
        return self.counters.snapshot(self.chooser.failures)

    # -- creating --------------------------------------------------------------------------------

    @_checked_creation
    async def create_ledger(
        self,
        *,
        ensemble_size: int = 3,
        write_quorum_size: int = 3,
        ack_quorum_size: int = 2,
        digest_type: DigestType = DigestType.CRC32C,
        password: bytes = b"",
        custom_metadata: Mapping[str, bytes] | None = None,
        ledger_id: int | None = None,
        deferred_sync: bool = False,
    ) -> "LedgerWriter":
        """Create a ledger and open it for writing.

        Only the metadata is written. The bookies learn of the ledger with its first entry.

        Args:
            ensemble_size: The number of bookies over which entries are striped.
            write_quorum_size: The number of bookies to which each entry is written. At most `ensemble_size`.
            ack_quorum_size: The number of bookies that must store an entry before its add succeeds. At most
                `write_quorum_size`.
            digest_type: The digest that protects each entry.
            password: The password that is required to open the ledger. It is stored in the metadata.
            custom_metadata: Application-defined key-value pairs to store in the metadata.
            ledger_id: The id of the new ledger. By default, the metadata store generates one. If a deleted
                ledger had this id, the bookies first delete its entries, so it can no longer be restored.
            deferred_sync: If true, adds succeed before they are durable, and are confirmed only by
                `LedgerWriter.force`.

        Returns:
            The writer of the new ledger.

        Raises:
            IncorrectParameterError: An argument is invalid, or the placement policy does not support the
                quorum sizes.
            NotEnoughBookiesError: Too few writable bookies satisfy the placement policy.
            LedgerExistsError: A ledger with the given `ledger_id` already exists.
            LedgerFencedError: Another client fenced the ledger while it was being created, or a bookie
                keeps the fence of a deleted ledger with this id.
            ConflictError: Too many bookies cannot delete the entries of such a ledger.
        """
        from bkctl.client.writer import LedgerWriter  # readers do not need the write path

        return await self._new_writer(
            LedgerWriter,
            RoundRobinSchedule(ensemble_size, write_quorum_size, ack_quorum_size),
            digest_type,
            password,
            custom_metadata,
            ledger_id,
            deferred_sync=deferred_sync,
        )

    @_checked_creation
    async def create_ledger_adv(
        self,
        *,
        ensemble_size: int = 3,
        write_quorum_size: int = 3,
        ack_quorum_size: int = 2,
        digest_type: DigestType = DigestType.CRC32C,
        password: bytes = b"",
        custom_metadata: Mapping[str, bytes] | None = None,
        ledger_id: int | None = None,
        deferred_sync: bool = False,
    ) -> "LedgerWriterAdv":
        """Create a ledger whose entry ids are chosen by the caller.

        The arguments and errors are those of `create_ledger`.

        Returns:
            The writer of the new ledger.
        """
        from bkctl.client.writer_adv import LedgerWriterAdv  # readers do not need the write path

        return await self._new_writer(
            LedgerWriterAdv,
            RoundRobinSchedule(ensemble_size, write_quorum_size, ack_quorum_size),
            digest_type,
            password,
            custom_metadata,
            ledger_id,
            deferred_sync=deferred_sync,
        )

    async def _new_writer[W: LedgerWriter](
        self,
        kind: type[W],
        schedule: RoundRobinSchedule,
        digest_type: DigestType,
        password: bytes,
        custom_metadata: Mapping[str, bytes] | None,
        ledger_id: int | None,
        *,
        deferred_sync: bool,
    ) -> W:
        self._require_open()
        self._require_writable()
        wanted_id = None if ledger_id is None else LedgerId(ledger_id)
        versioning: AbstractContextManager[None] = nullcontext()
        if wanted_id is None and not self._has_chosen:  # later creations find the other two results cached
            ensemble, _, _ = await together(
                self._choose_ensemble(schedule, custom_metadata or {}),
                self._retry_store(self.chooser.prefetch_locations),
                self._retry_store(self._metadata.ledgers.prepare_ids),
            )
            self._has_chosen = True
        elif wanted_id is None:
            ensemble = await self._choose_ensemble(schedule, custom_metadata or {})
        else:
            plan = await self.reused_ids.prepare(wanted_id, schedule, custom_metadata or {})
            ensemble = plan.ensemble
            if plan.may_be_reused:  # a client of the earlier ledger must not win a compare-and-set
                versioning = self._metadata.ledgers.recreating(wanted_id)
        addresses = self._metadata.addresses
        prefetch = partial(self._retry_store, partial(addresses.prefetch, ensemble))
        metadata = LedgerMetadata(
            ensemble_size=schedule.ensemble_size,
            write_quorum_size=schedule.write_quorum_size,
            ack_quorum_size=schedule.ack_quorum_size,
            segments=(Segment(EntryId(0), ensemble),),
            digest_type=digest_type,
            password=password,
            ctime_ms=now_ms(),
            custom_metadata=dict(custom_metadata or {}),
        )
        token = secrets.randbelow(_CREATOR_TOKENS) + 1
        with versioning:
            created, stored = await self._metadata.ledgers.create(
                metadata,
                wanted_id,
                creator_token=token,
                timeout_ms=self.settings.store_patience_ms,
                before=prefetch if addresses.unknown(ensemble) else None,
            )
        if stored.value.state is not MetadataState.OPEN:  # a retry found the ledger after a recovery
            raise LedgerFencedError(f"ledger {created} was fenced while it was being created")
        self._require_open()
        writer = kind(
            created,
            stored,
            Digester(digest_type, password),
            deferred_sync=deferred_sync,
            copies=self.copies,
            turn=self.turn,
            rounds=self.rounds,
            counters=self.counters,
            may_reuse_id=wanted_id is not None,
            **self._shared,
        )
        return self._adopt(writer)

    def _adopt[W: LedgerWriter](self, writer: W) -> W:
        """Let the writer end with this client, and return its handle for the program."""
        self._writers.add(writer)
        return writer._handle_for(self)

    @property
    def reused_ids(self) -> "ReusedIds":
        """Prepares the ledger ids that the caller chooses. Most clients never need it."""
        from bkctl.client.reused_id import ReusedIds

        if self._reused_ids is None:
            timeout_ms = self.settings.store_patience_ms
            self._reused_ids = ReusedIds(self._metadata, self.pool, twin(self)._choose_ensemble, timeout_ms)
        return self._reused_ids

    async def _choose_ensemble(
        self,
        quorums: RoundRobinSchedule,
        custom_metadata: Mapping[str, bytes],
        excluded: Collection[BookieId] = (),
    ) -> tuple[BookieId, ...]:
        """Choose an ensemble, waiting for bookies that re-register after a metadata store outage."""
        may_register_soon = partial(
            self.chooser.may_register_soon, quorums.ensemble_size, excluded, self.settings.store_patience_ms
        )
        while True:
            try:
                return await self._retry_store(
                    partial(self.chooser.ensemble, quorums, custom_metadata, excluded)
                )
            except NotEnoughBookiesError:
                if not await self._retry_store(may_register_soon):
                    raise
            await self.chooser.pause()

    async def _retry_store[T](self, operation: Callable[[], Awaitable[T]]) -> T:
        """Run a metadata operation, and retry it for up to `open_timeout_ms` if the store is unavailable."""
        try:
            return await self._metadata.ledgers.retry_policy(self.settings.store_patience_ms).call(operation)
        except STORE_UNAVAILABLE:
            self._require_open()
            raise

    # -- opening ---------------------------------------------------------------------------------

    @_checked_access
    async def open_ledger(self, ledger_id: int, password: bytes = b"") -> LedgerReader:
        """Open a ledger for reading, and recover it first if it is not closed.

        Recovery fences the ledger, so its writer can add no more entries. Use `open_ledger_no_recovery` to
        read a ledger that is still being written.

        Args:
            ledger_id: The id of the ledger.
            password: The password with which the ledger was created.

        Returns:
            A reader of the closed ledger.

        Raises:
            NoSuchLedgerOnMetadataServerError: The ledger does not exist.
            UnauthorizedAccessError: The password is wrong, or the client lacks a permission.
            ReadError: The import of the ledger has not finished.
            LedgerRecoveryError: The recovery failed. Retrying is safe.
            RequestTimeoutError: The recovery timed out. Retrying is safe.
        """
        ledger_id = LedgerId(ledger_id)
        metadata, digester = await self._read_metadata(ledger_id, password)
        reject_unfinished_import(ledger_id, metadata.value)
        if not metadata.value.closed:
            try:
                metadata = (await self._recover(ledger_id, metadata, digester)).metadata
            except (
                ClientClosedError,
                RefusedError,
                UnauthorizedAccessError,
                RequestTimeoutError,
                LedgerRecoveryError,
                MetadataStoreError,
                NoSuchLedgerOnMetadataServerError,
            ):
                raise
            except BkctlError as error:
                raise LedgerRecoveryError(f"ledger {ledger_id} could not be recovered: {error}") from error
        return self._reader(ledger_id, metadata, digester)

    @_checked_access
    async def open_ledger_no_recovery(
        self, ledger_id: int, password: bytes | None = b"", *, follows: bool = False
    ) -> LedgerReader:
        """Open a ledger for reading without fencing its writer.

        If the ledger is not closed, the reader starts with the current last add confirmed and watches the
        metadata. Use `LedgerReader.tail` to receive new entries.

        Args:
            ledger_id: The id of the ledger.
            password: The password with which the ledger was created. If None, the stored one is used.
            follows: Open the ledger for `tail`. The reader starts with the last add confirmed of those
                bookies that respond, which may be too low, and the call waits while none responds.

        Returns:
            A reader of the confirmed entries.

        Raises:
            NoSuchLedgerOnMetadataServerError: The ledger does not exist.
            UnauthorizedAccessError: The password is wrong, or the client lacks a permission.
            ReadError: Too few bookies reported their last add confirmed, and `follows` is not set; or the
                ledger is closed, but its import has not finished.
            RequestTimeoutError: Too few bookies responded in time, and `follows` is not set.
        """
        ledger_id = LedgerId(ledger_id)
        metadata, digester = await self._read_metadata(ledger_id, password)
        if metadata.value.closed:  # an unclosed ledger does not claim to be complete
            reject_unfinished_import(ledger_id, metadata.value)
        reader = self._reader(ledger_id, metadata, digester)
        await reader.follow()
        try:
            await (reader._await_lower_bound() if follows else reader.read_last_add_confirmed())
        except BaseException:
            await reader.close()
            raise
        return reader

    def _reader(
        self, ledger_id: LedgerId, metadata: Versioned[LedgerMetadata], digester: Digester
    ) -> LedgerReader:
        self._require_open()
        reader = LedgerReader(ledger_id, metadata, digester, counters=self.counters, **self._shared)
        reader._client = self
        self._readers.add(reader)
        return reader

    async def _read_metadata(
        self, ledger_id: LedgerId, password: bytes | None
    ) -> tuple[Versioned[LedgerMetadata], Digester]:
        """Read a ledger's metadata and check `password`. If it is None, use the stored password."""
        self._require_open()
        metadata = await self._retry_store(partial(self._metadata.ledgers.read, ledger_id))
        stored = metadata.value.password
        if stored is not None and password is not None and password != stored:
            raise UnauthorizedAccessError(f"ledger {ledger_id}: wrong password")
        members = dict.fromkeys(b for segment in metadata.value.segments for b in segment.ensemble)
        locating = self._retry_store(partial(self.chooser.resolve_locations, members))
        if self._metadata.addresses.unknown(members):
            await together(self._retry_store(partial(self._metadata.addresses.prefetch, members)), locating)
        else:
            await locating
        return metadata, Digester.of(metadata.value, password)

    # -- administration --------------------------------------------------------------------------

    @_checked_access
    async def recover_ledger(
        self,
        ledger_id: int,
        password: bytes | None = None,
        *,
        on_progress: OnProgress | None = None,
    ) -> RecoveryReport:
        """Fence a ledger, determine its last entry, and close it.

        If the ledger is already closed, this only reports its end. Concurrent recoveries agree on the end.

        Args:
            ledger_id: The id of the ledger.
            password: The ledger's password. If None, the password in its metadata is used.
            on_progress: Called whenever the phase or the number of rewritten entries changes.

        Returns:
            A report that includes the last entry of the ledger.

        Raises:
            NoSuchLedgerOnMetadataServerError: The ledger does not exist.
            UnauthorizedAccessError: The password is wrong, or the client lacks a permission.
            BkctlError: The recovery failed. The ledger may be left IN_RECOVERY, and retrying is safe.
        """
        ledger_id = LedgerId(ledger_id)
        metadata, digester = await self._read_metadata(ledger_id, password)
        if not metadata.value.closed:  # releases up to 0.8.0 have left a killed import open
            reject_unfinished_import(ledger_id, metadata.value)
        return await self._recover(ledger_id, metadata, digester, on_progress=on_progress)

    @_checked_access
    async def fence_ledger(
        self,
        ledger_id: int,
        password: bytes | None = None,
        *,
        on_progress: OnProgress | None = None,
    ) -> RecoveryReport:
        """Fence a ledger without closing it.

        The ledger's writer is stopped permanently. The ledger stays IN_RECOVERY until it is recovered. A
        closed ledger is not changed.

        Args:
            ledger_id: The id of the ledger.
            password: The ledger's password. If None, the password in its metadata is used.
            on_progress: Called whenever the phase changes.

        Returns:
            A report that includes the last add confirmed of each bookie that responded.

        Raises:
            NoSuchLedgerOnMetadataServerError: The ledger does not exist.
            UnauthorizedAccessError: The password is wrong, or the client lacks a permission.
            BkctlError: Too few bookies could be fenced. Retrying is safe.
        """
        ledger_id = LedgerId(ledger_id)
        metadata, digester = await self._read_metadata(ledger_id, password)
        return await self._recover(ledger_id, metadata, digester, on_progress=on_progress, fence_only=True)

    async def _recover(
        self,
        ledger_id: LedgerId,
        metadata: Versioned[LedgerMetadata],
        digester: Digester,
        *,
        on_progress: OnProgress | None = None,
        fence_only: bool = False,
    ) -> RecoveryReport:
        """Recover a ledger. This client runs at most one recovery per ledger at a time."""
        if not metadata.value.closed:
            self._require_writable()
        while (running := self._recoveries.get(ledger_id)) is not None:
            await asyncio.wait([running])
        self._require_open()
        run = RecoveryRun(ledger_id, digester, fence_only=fence_only, on_progress=on_progress, **self._shared)
        task = asyncio.create_task(run.run(metadata), name=f"recover ledger {ledger_id}")
        self._recoveries[ledger_id] = task
        caller = asyncio.current_task()
        assert caller is not None
        cancellations = caller.cancelling()
        try:
            report = await task
            self.copies.send(ledger_id, run.owed, digester)
            return report
        except asyncio.CancelledError:
            if self._ending.started and caller.cancelling() == cancellations:
                raise ClientClosedError(
                    f"ledger {ledger_id}: the client was closed during the recovery"
                ) from None
            raise
        finally:
            task.cancel()
            if self._recoveries.get(ledger_id) is task:
                del self._recoveries[ledger_id]

    @_checked_access
    async def delete_ledger(self, ledger_id: int) -> None:
        """Delete a ledger.

        This removes the metadata. Bookies reclaim the entries in a later garbage collection.

        Args:
            ledger_id: The id of the ledger.

        Raises:
            NoSuchLedgerOnMetadataServerError: The ledger does not exist.
        """
        ledger_id = LedgerId(ledger_id)
        self._require_open()
        self._require_writable()
        await self._retry_store(partial(self._metadata.ledgers.read, ledger_id))
        await self._metadata.ledgers.delete(ledger_id, timeout_ms=self.settings.store_patience_ms)

    # -- closing ---------------------------------------------------------------------------------

    def _require_open(self) -> None:
        self._require_own_loop()
        if self._ending.started:
            raise ClientClosedError("the client is closed")

    def _require_own_loop(self) -> None:
        if running_loop() not in (self._loop, None):
            kind = ClientClosedError if self._loop.is_closed() else IllegalOperationError
            raise kind(
                "the client belongs to another event loop, such as that of an earlier asyncio.run(); "
                "connect again in this one, or use the blocking client"
            )

    def _require_writable(self) -> None:
        if self.read_only:
            raise RefusedError("the client's context is read-only; nothing was changed")

    async def close(self) -> None:
        """Close all readers, writers and connections, and the metadata store session.

        Writers that are still open are aborted: their pending adds fail, their confirmed entries become
        visible, and their ledgers stay open until they are recovered. Before it disconnects, the client
        spends up to `copies_linger_ms` sending acknowledged entries to bookies that missed them.

        If the caller is interrupted, the close continues in the background.
        """
        if not self._ending.done:
            self._require_own_loop()
            self._start_close()
            await self._ending.wait()

    def _close_if_forgotten(self) -> None:
        inner = twin(self)
        self._withdrawals += at_exit(inner.close), when_dropped(self, inner._dropped)

    def _dropped(self) -> None:
        if not self._has_shared_metadata:
            self._start_close()

    def _start_close(self) -> None:
        steps = self._end_writers, self.copies.close, self._end_reads, self.pool.close, self._metadata.close
        self._ending.start(*steps, self._withdraw)

    async def _end_writers(self) -> None:
        await run_all(writer._end_soon() for writer in list(self._writers))
        self.rounds.stop()

    async def _end_reads(self) -> None:
        for reader in list(self._readers):
            await reader.close()
        await cancel(self._recoveries.values())

    async def _withdraw(self) -> None:
        while self._withdrawals:
            self._withdrawals.pop()()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


def client_over(store: MetadataStore, settings: ClientSettings | None = None) -> BookKeeper:
    """Return a client that takes ownership of `store`. `settings` come from `client_settings`.

    Raises:
        BadInputError: a key file or a security setting cannot be used.
    """
    return BookKeeper.over(store, settings or client_settings())
