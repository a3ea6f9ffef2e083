"""Runs a method of `BookKeeperAdmin`, or a function of `bkctl.operations`, for a command."""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from bkctl.cli.context import metadata_store, open_admin
from bkctl.cli.event_loop import run
from bkctl.cli.operation_events import show_events

if TYPE_CHECKING:
    from bkctl.metadata.store import MetadataStore
    from bkctl.operations import BookKeeperAdmin, ProgressCallback


def run_admin[T](
    uri: str, operation: "Callable[[BookKeeperAdmin, ProgressCallback], Awaitable[T]]", *, busy: bool = False
) -> T:
    """Run the operation, and show its progress. `busy` is as for `run`."""

    async def in_session() -> T:
        async with open_admin(uri) as admin:
            with show_events() as progress:
                return await operation(admin, progress)

    return run(in_session(), busy=busy)


def run_on_store[T](uri: str, operation: "Callable[[MetadataStore], Awaitable[T]]", **options: Any) -> T:
    """Run an operation that has no public method, with `metadata_store`'s options."""

    async def in_session() -> T:
        async with metadata_store(uri, **options) as store:
            return await operation(store)

    return run(in_session())
