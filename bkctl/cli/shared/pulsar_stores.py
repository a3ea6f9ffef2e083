"""Opens the metadata stores in which Pulsar references ledgers: that of the bookies, and any others."""

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.context import metadata_store, metadata_tree
from bkctl.errors import NotFoundError

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.metadata.store import MetadataStore
    from bkctl.pulsar.catalogue import Catalogue

ExtraStores = Annotated[
    list[str] | None,
    typer.Option(
        "--also",
        metavar="URI",
        help="The metadata store of a Pulsar cluster on these bookies if it is not that of the bookies, as in"
        " its broker.conf. Repeatable.",
    ),
]


@asynccontextmanager
async def pulsar(
    uri: str, also: Sequence[str] | None, *, complete: bool = False
) -> "AsyncIterator[tuple[BookKeeper, Catalogue]]":
    """Open a client and Pulsar's catalogue. With `complete`, anything that cannot be read is an error."""
    from bkctl.client.bookkeeper import client_over

    async with (
        metadata_store(uri) as store,
        client_over(store) as client,
        open_catalogue(store, also, complete=complete) as catalogue,
    ):
        yield client, catalogue


@asynccontextmanager
async def open_catalogue(
    store: "MetadataStore", also: Sequence[str] | None, *, complete: bool = False
) -> "AsyncIterator[Catalogue]":
    """Read the stores. Raises NotFoundError if one other than that of the bookies has no Pulsar data."""
    from bkctl.pulsar.catalogue import Catalogue

    async with AsyncExitStack() as stack:
        others = [await stack.enter_async_context(_other_store(each)) for each in also or ()]
        found: Catalogue | None = None
        for each in (store, *others):
            try:
                one = await Catalogue.find(each.tree, each.root, complete=complete)
            except NotFoundError as error:
                if each is not store:
                    raise NotFoundError(f"{each.uri.text}: {error}") from error
                if not others:
                    raise NotFoundError(f"{error}; if it has one of its own, name that with --also") from None
                continue
            found = one if found is None else found.merge(one)
        assert found is not None
        yield found


@asynccontextmanager
async def _other_store(uri: str) -> "AsyncIterator[MetadataStore]":
    """Open a store that contains no BookKeeper cluster. A broker.conf may omit the URI's scheme."""
    from bkctl.formats import service_uri
    from bkctl.formats.layout import DEFAULT_LAYOUT
    from bkctl.metadata.store import MetadataStore

    uri = f"metadata-store:{uri}" if uri.startswith("zk:") and "://" not in uri else uri
    async with metadata_tree(uri) as tree:
        store = MetadataStore(service_uri.parse(uri), tree, DEFAULT_LAYOUT)  # replaces a lost session
        try:
            await tree.open()
            yield store
        finally:
            await store.close()
