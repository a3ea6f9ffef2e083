"""Creates the default namespace on first use, if that cannot be a mistake."""

from bkctl.errors import NoNodeError, NotFoundError
from bkctl.formats.log_binding import DEFAULT_PATH
from bkctl.formats.service_uri import ServiceUri
from bkctl.metadata.api import MetadataTree
from bkctl.runtime.advice import Command, quote
from bkctl.streams.binding import bind_namespace
from bkctl.streams.discovery import binding_in, find_namespaces

_SEARCHED_NODES_MAX = 10_000


async def bind_default_namespace(tree: MetadataTree, uri: ServiceUri, *, dry_run: bool = False) -> bool:
    """Bind the default namespace to the cluster `uri`. Return False if it is already bound.

    Raises:
        NotFoundError: The cluster has or may have another namespace, which the caller may have meant, or the
            path exists and may belong to another application.
    """
    found = await find_namespaces(tree, uri.root, _SEARCHED_NODES_MAX)
    try:
        if binding_in((await tree.get(DEFAULT_PATH)).data):  # another process was faster
            return False
        reason = "that node already exists and may belong to another application"
    except NoNodeError:
        if found.paths:
            reason = f"the cluster has one at {found.paths[0]}; use --namespace {quote(found.paths[0])}"
        elif found.unsearched:
            reason = f"the cluster may have one below {found.unsearched[0]}"
        else:
            await bind_namespace(tree, uri, DEFAULT_PATH, dry_run=dry_run)
            return True
    raise NotFoundError(
        f"no namespace of log streams at {DEFAULT_PATH}, and none was created because {reason}; to create "
        f"it: {Command('log bind', DEFAULT_PATH)}"
    )
