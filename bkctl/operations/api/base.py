"""The state and the decorators that the methods of `BookKeeperAdmin` share."""

import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import TYPE_CHECKING, Any, Unpack, cast

from bkctl.errors import RefusedError
from bkctl.operations.api.declaration import Declaration, Declared
from bkctl.runtime.change_scope import change_scope, current_change
from bkctl.types import LedgerId

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.client.settings import ClientSettings
    from bkctl.client.transport.handshake import Credentials
    from bkctl.config.security import AccessSettings
    from bkctl.metadata.store import MetadataStore
    from bkctl.operations.bookies.stop_check import StopCheck


class AdminBase:
    """Holds a metadata session, and a client that is created when an operation first needs bookies."""

    def __init__(
        self,
        store: "MetadataStore",
        settings: "ClientSettings | None" = None,
        client: "BookKeeper | None" = None,
    ) -> None:
        self._session = store
        self._settings = settings  # None: the configuration of this process
        self._created_client = client
        self._audited = False  # whether its changes are added to the history of events
        self._read_only = False

    def _require_writable(self, changes: bool = True) -> None:
        if changes and self._read_only:
            raise RefusedError("the admin's context is read-only; nothing was changed")

    async def _require_bookies(self) -> None:
        """Raise BookiesUnreachableError if no registered bookie responds to this machine."""
        from bkctl.client.reachability import require_bookies

        await require_bookies(self._client)

    async def _with_bookies[T](self, query: Awaitable[T]) -> T:
        """Await a query that changes nothing, concurrently with `_require_bookies`."""
        from bkctl.client.reachability import with_bookies

        return await with_bookies(self._client, query)

    async def _confirm_objections(self, check: "StopCheck | None") -> None:
        """Raise BookiesUnreachableError if a stop check has counted bookies as down that are unreachable."""
        if check is not None and check.unresponsive and not check.ok:
            await self._require_bookies()

    @property
    def _store(self) -> "MetadataStore":
        if self._created_client is not None:
            self._created_client._require_own_loop()
        return self._session

    @property
    def _client(self) -> "BookKeeper":
        if self._created_client is None:
            from bkctl.client.bookkeeper import client_over

            self._created_client = client_over(self._store, self._settings)
        return self._created_client

    @property
    def _credentials(self) -> "Credentials":
        """The credentials for additional connections to bookies. This does not create a client."""
        from bkctl.client.transport.handshake import NO_CREDENTIALS

        return NO_CREDENTIALS if self._created_client is None else self._created_client.pool.credentials

    @property
    def _admin_access(self) -> "AccessSettings | None":
        from bkctl.config.security import admin_access

        return admin_access(self._settings)


def ledger_id_list(ledger_ids: Iterable[int]) -> list[LedgerId]:
    """Return the ids in their order, without duplicates."""
    return list(dict.fromkeys(map(LedgerId, ledger_ids)))


def changing[Method: Callable[..., Coroutine[Any, Any, Any]]](
    **declared: Unpack[Declared],
) -> Callable[[Method], Method]:
    """Run each call of a method that changes the cluster in a `change_scope`, unless it is a dry run.

    The history of events records the call according to `declared`; see `Declaration`.
    """
    declaration = Declaration(**declared)

    def decorate(method: Method) -> Method:
        @functools.wraps(method)
        async def run(*args: Any, **kwargs: Any) -> Any:
            if kwargs.get("dry_run"):
                return await method(*args, **kwargs)
            arguments = inspect.signature(method).bind(*args, **kwargs).arguments
            changes_cluster = declaration.changes_cluster(arguments)
            if (admin := arguments.get("self")) is not None:
                admin._require_writable(changes_cluster)
            is_recorded = declaration.recorded and changes_cluster and not current_change()
            label = f"BookKeeperAdmin.{method.__name__}"
            with change_scope(label):
                if not is_recorded:
                    return await method(*args, **kwargs)
                from bkctl.operations.api.audited_call import audited

                return await audited(label, declaration, arguments, method(*args, **kwargs))

        vars(run)["declaration"] = declaration
        return cast("Method", run)

    return decorate


def undoable[Method: Callable[..., Coroutine[Any, Any, Any]]](
    **declared: Unpack[Declared],
) -> Callable[[Method], Method]:
    """Declare a method as `changing`, and give each call its own record in the undo log."""

    def decorate(method: Method) -> Method:
        @functools.wraps(method)
        async def run(self: AdminBase, /, *args: Any, **kwargs: Any) -> Any:
            from bkctl.operations.metadata.recording import undo_scope

            with undo_scope(self._store, method.__name__, progress=kwargs.get("progress")):
                return await method(self, *args, **kwargs)

        return changing(**declared)(cast("Method", run))

    return decorate
