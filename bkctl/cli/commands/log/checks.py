"""Finds the errors of `log create`, `write` and `delete` before they change anything."""

from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from typing import TYPE_CHECKING

from bkctl.cli.commands.log.namespace import namespace_to_read
from bkctl.cli.context import metadata_uri
from bkctl.cli.operation_events import show_notice
from bkctl.cli.options import is_dry_run
from bkctl.errors import ConflictError, NotFoundError

if TYPE_CHECKING:
    from bkctl.client.replication import RequestedReplication
    from bkctl.streams.namespace import LogNamespace


def check_stream_names(streams: Sequence[str]) -> None:
    """Raise BadInputError for an invalid name, before a namespace or another stream is created."""
    from bkctl.formats.log_binding import check_name

    for stream in streams:
        check_name(stream)


async def check_creation(
    namespace: str | None, sizes: "RequestedReplication | None" = None, locked: str | None = None
) -> None:
    """Check that the namespace exists or would be created.

    A writer also needs bookies for a ledger with these `sizes`, and the lock of the stream `locked`.
    """
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.client.reachability import require_bookies
    from bkctl.operations.ledgers.create import check_placement
    from bkctl.streams.default_namespace import bind_default_namespace

    async with AsyncExitStack() as stack:
        try:
            logs = await stack.enter_async_context(namespace_to_read(namespace))
        except NotFoundError:
            if namespace is not None:
                raise
            client = await stack.enter_async_context(await BookKeeper.connect(metadata_uri()))
            await bind_default_namespace(client.metadata.tree, client.metadata.uri, dry_run=True)
        else:
            client = logs.client
            if locked is not None and await logs.store.exists(locked):
                await require_no_writer(logs, locked)
        if sizes is not None:
            if is_dry_run():
                await require_bookies(client)
            await check_placement(client, sizes, {}, show_notice if is_dry_run() else None)


async def check_txid(namespace: str | None, stream: str, txid: int) -> None:
    """Raise BadInputError if the metadata of an existing stream already has a higher transaction id."""
    from bkctl.streams.options import checked_txid

    with suppress(NotFoundError):
        async with namespace_to_read(namespace) as logs:
            checked_txid("--txid", txid, await logs.store.max_txid(stream))


async def check_takeover(
    namespace: str | None, stream: str, sizes: "RequestedReplication", password: bytes
) -> None:
    """Raise the error with which the library would refuse to take over an existing stream."""
    from bkctl.streams import takeover

    with suppress(NotFoundError):
        async with namespace_to_read(namespace) as logs:
            await takeover.check_takeover(logs.store, logs.client, stream, sizes, password)


async def require_no_writer(logs: "LogNamespace", stream: str) -> None:
    """Raise ConflictError if a writer holds the lock of the stream."""
    from bkctl.streams.lock import owner_of

    if (owner := await owner_of(logs.store, stream)) is not None:
        raise ConflictError(f"stream {stream} is written by {owner}; stop that writer first")
