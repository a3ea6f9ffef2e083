"""The state and the decorators that the methods of `BookKeeperAdmin` share."""

import functools
import inspect
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar, cast

from bkctl.errors import RefusedError
from bkctl.runtime.change_scope import change_scope, current_change

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.client.settings import ClientSettings
    from bkctl.client.transport.handshake import Credentials
    from bkctl.config.security import AccessSettings
    from bkctl.metadata.store import MetadataStore
    from bkctl.operations.progress import ProgressCallback

P = ParamSpec("P")
T = TypeVar("T")
A = TypeVar("A", bound="AdminBase")

# Backups change only files, and `check_replication` checks for itself.
_ALLOWED_IF_READ_ONLY = ("backup_metadata", "rotate_backups", "check_replication")


class AdminBase:
    """Holds a metadata session, and a client that is created when an operation first needs bookies."""

    def __init__(
        self,
        store: "MetadataStore",
        settings: "ClientSettings | None" = None,
        client: "BookKeeper | None" = None,
    ) -> None:
        self._store = store
        self._settings = settings  # None: the configuration of this process
        self._created_client = client
        self._audited = False  # whether its changes are added to the history of events
        self._read_only = False

    def _require_writable(self, changes: bool = True) -> None:
        if changes and self._read_only:
            raise RefusedError("the admin's context is read-only; nothing was changed")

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


def changing(method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Run each call of a method that changes the cluster in a `change_scope`, unless it is a dry run."""

    @functools.wraps(method)
    async def run(*args: P.args, **kwargs: P.kwargs) -> T:
        if args and isinstance(args[0], AdminBase) and method.__name__ not in _ALLOWED_IF_READ_ONLY:
            args[0]._require_writable(not kwargs.get("dry_run"))
        if kwargs.get("dry_run") or current_change():
            return await method(*args, **kwargs)
        from bkctl.operations.api.audited_call import audited

        arguments = inspect.signature(method).bind(*args, **kwargs).arguments
        with change_scope(f"BookKeeperAdmin.{method.__name__}"):
            return await audited(method.__name__, arguments, method(*args, **kwargs))

    return run


def undoable(
    method: Callable[Concatenate[A, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[A, P], Coroutine[Any, Any, T]]:
    """Declare a method as `changing`, and give each call its own record in the undo log."""

    @functools.wraps(method)
    async def run(self: A, /, *args: P.args, **kwargs: P.kwargs) -> T:
        from bkctl.operations.metadata.recording import undo_scope

        progress = cast("ProgressCallback | None", kwargs.get("progress"))
        with undo_scope(self._store, method.__name__, progress=progress):
            return await method(self, *args, **kwargs)

    return changing(run)
