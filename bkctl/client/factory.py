"""Builds every client and every metadata session, so that all of them use the same configuration.

A process has one identity and one placement configuration. A command takes them from `-conf` and its
context's client file, a bookie or an autorecovery process from its own settings: each calls
`configure_process` first. A program that uses the library configures nothing, and passes options to
`BookKeeper.connect` or `LogNamespace.open`, which call the functions here.
`bookkeeper.client_over` builds a client on a session that is already open.

Heavy modules are imported lazily, because most commands need only a metadata session.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import fields, replace
from typing import TYPE_CHECKING, Any, Unpack

from bkctl.config.contexts import select_context
from bkctl.errors import BadInputError
from bkctl.formats import service_uri
from bkctl.metadata.identity import ClusterCheck, IdentityGuard, check_for, identify
from bkctl.metadata.store import SESSION_TIMEOUT_MS, MetadataStore, make_tree
from bkctl.security.credentials import has_store_settings, process_access, set_process_proxy

if TYPE_CHECKING:
    from bkctl.client.options import ClientOptions
    from bkctl.client.settings import ClientSettings
    from bkctl.client.transport.handshake import Credentials
    from bkctl.client.transport.pool import BookiePool
    from bkctl.config.security import AccessSettings, ClientConf
    from bkctl.formats.bookie_identity import BookieTarget
    from bkctl.formats.service_uri import ServiceUri
    from bkctl.metadata.api import MetadataTree
    from bkctl.types import BookieId

_SCRIPT_RESOLVER = "ScriptBasedMapping"
_PULSAR_RESOLVERS = ("BookieRackAffinityMapping", "ZkBookieRackAffinityMapping")


def configure_process(*sources: "AccessSettings | None") -> None:
    """Set the credentials and the placement of all clients that this process builds from now on.

    Credentials come from the first source that enables TLS or authentication. If that has no admin token, the
    first token applies. Placement comes from the first source that sets a placement key, and ZooKeeper's rate
    limit from the first that has one.
    Without sources, the process is anonymous, uses the default policy, and has no proxy.

    Raises:
        BadInputError: a key file or a security setting cannot be used.
    """
    if not sources:
        set_process_proxy(None)
    given = [source for source in sources if source is not None]
    if not given and process_access() is None:
        return  # the process is already anonymous
    from bkctl.client.transport.handshake import set_process_credentials

    set_process_credentials(_merged(given) if given else None)


def _merged(sources: "list[AccessSettings]") -> "ClientConf":
    from bkctl.config.security import ClientConf, SecuritySettings, client_conf_of, placement_of

    access = next(
        (each for each in sources if each.tls or each.client_login or has_store_settings(each)), None
    )
    if access is None:  # a bookie's settings may name files that an operator cannot read
        clients = [each for each in sources if not isinstance(each, SecuritySettings)]
        with_https = next((each for each in sources if each.http_tls), ClientConf())
        access = next((each for each in clients if each != ClientConf()), with_https)
    access = replace(
        access,
        admin_token=next((each.admin_token for each in (access, *sources) if each.admin_token), ""),
        zk_requests_per_s=next((each.zk_requests_per_s for each in sources if each.zk_requests_per_s), 0.0),
    )
    default = placement_of(ClientConf())
    placements = (placement_of(client_conf_of(each)) for each in sources)
    return replace(client_conf_of(access), **next((each for each in placements if each != default), default))


def client_settings(**options: "Unpack[ClientOptions]") -> "ClientSettings":
    """Return the settings of a client: the placement of this process, overridden by `options`.

    If the process's placement cannot be honoured, the client can still read and recover ledgers, but it
    refuses to choose bookies.

    Raises:
        BadInputError: an option is unknown or invalid.
    """
    return _with_placement(process_access(), **options)


def settings_from_file(path: str, **options: "Unpack[ClientOptions]") -> "ClientSettings":
    """Return the credentials and placement of a client file, overridden by `options`.

    The process is not configured, so a program can use several files. Raises BadInputError.
    """
    from bkctl.config.security import AccessSettings, client_conf_of, read_client_conf

    conf = client_conf_of(read_client_conf(path))
    merged = {each.name: getattr(conf, each.name) for each in fields(AccessSettings)}
    merged.update(options)
    return _with_placement(conf, **merged)


def select_cluster(
    uri: str, context: str, /, **options: "Unpack[ClientOptions]"
) -> "tuple[str, ClientSettings, bool, ClusterCheck | None]":
    """Return the URI, the settings, whether changes are forbidden, and the check of a context's cluster.

    Raises:
        BadInputError: Both or neither are given, or an option or the context's client file is invalid.
        NotFoundError: The context does not exist.
    """
    if bool(uri) == bool(context):
        raise BadInputError("give either a metadata URI or the name of a context")
    if uri:
        return uri, client_settings(**options), False, None
    cluster = select_context(None, context)
    options.setdefault("proxy_url", cluster.proxy_url)
    file = cluster.client_conf
    settings = settings_from_file(file, **options) if file else client_settings(**options)
    return cluster.metadata_uri, settings, cluster.read_only, ClusterCheck(cluster)


def _with_placement(conf: "AccessSettings | None", /, **options: "Unpack[ClientOptions]") -> "ClientSettings":
    from bkctl.client.settings import ClientSettings, UnplaceableSettings

    if unknown := options.keys() - {each.name for each in fields(ClientSettings)}:
        raise BadInputError(f"unknown client setting: {', '.join(sorted(unknown))}")
    if conf is None:
        return ClientSettings(**options)
    if problem := placement_problem(conf):
        return UnplaceableSettings(**options, reason=problem)
    placement = _placement(conf)
    placement.update(options)
    return ClientSettings(**placement)


def placement_problem(conf: "AccessSettings") -> str:
    """Return why the placement keys of a configuration cannot be honoured, or ""."""
    from bkctl.client.settings import ClientSettings

    try:
        ClientSettings(**_placement(conf))
    except BadInputError as error:
        return str(error)
    return ""


def uses_pulsar_mapping(conf: "ClientConf") -> bool:
    """Return whether the resolver is Pulsar's, which ignores a rack script."""
    return conf.rack_resolver.rpartition(".")[2] in _PULSAR_RESOLVERS


def _placement(settings: "AccessSettings") -> dict[str, Any]:
    """Return the placement keys as fields of ClientSettings. Raises BadInputError for an unknown resolver."""
    from bkctl.config.security import client_conf_of, placement_of
    from bkctl.placement.settings import RACK_AWARE, policy_name

    conf = client_conf_of(settings)
    policy = conf.placement_policy or RACK_AWARE
    placement = placement_of(conf) | {"placement_policy": policy}
    resolver = placement.pop("rack_resolver")
    if uses_pulsar_mapping(conf):
        placement["rack_script"] = ""
    elif resolver.rpartition(".")[2] not in ("", _SCRIPT_RESOLVER) and policy_name(policy) != "random":
        raise BadInputError(
            f"reppDnsResolverClass {resolver} is not supported: racks come from {_SCRIPT_RESOLVER} or from"
            f" Pulsar's {_PULSAR_RESOLVERS[0]}"
        )
    return placement


def new_tree(
    uri: "ServiceUri",
    settings: "ClientSettings | None" = None,
    *,
    create: bool = False,
    check: ClusterCheck | None = None,
) -> IdentityGuard:
    """Return the unopened tree of a metadata store, which need not contain a cluster.

    It authenticates as `settings` specify, or otherwise as this process. With `create`, SQLite creates
    its file. The cluster must pass `check`, or by default that of the running command.
    """
    return guard_identity(unchecked_tree(uri, settings, create=create), uri, settings, check)


def unchecked_tree(
    uri: "ServiceUri", settings: "ClientSettings | None" = None, *, create: bool = False
) -> "MetadataTree":
    """Return a tree like `new_tree`, for a caller that does not know the cluster yet."""
    timeout_ms = SESSION_TIMEOUT_MS if settings is None else settings.session_timeout_ms
    return make_tree(uri, create=create, session_timeout_ms=timeout_ms, access=_access(settings))


def guard_identity(
    tree: "MetadataTree",
    uri: "ServiceUri",
    settings: "ClientSettings | None",
    check: ClusterCheck | None = None,
) -> IdentityGuard:
    """Wrap a tree so that it reaches only the intended cluster. The arguments are those of `new_tree`."""
    required = "" if settings is None else settings.instance_id
    return IdentityGuard(tree, uri, check or check_for(uri.text), required)


async def fetch_instance_id(uri: str, settings: "ClientSettings | None" = None) -> str | None:
    """Return the id of whichever cluster a URI leads to, or None. Raises MetadataStoreError."""
    parsed = service_uri.parse(uri)
    tree = unchecked_tree(parsed, settings)
    try:
        await tree.open()
        return await identify(tree, parsed.root)
    finally:
        await tree.close()


async def open_store(
    uri: str,
    settings: "ClientSettings | None" = None,
    *,
    create: bool = False,
    session_timeout_ms: int = SESSION_TIMEOUT_MS,
    tree: "MetadataTree | None" = None,
    check: ClusterCheck | None = None,
) -> MetadataStore:
    """Open a session with a cluster's metadata store. The caller closes it.

    It authenticates as `settings` specify, or otherwise as this process. `session_timeout_ms` applies if
    there are no `settings`. For `check`, see `new_tree`. The other arguments and the errors are those of
    `MetadataStore.open`.
    """
    timeout_ms = session_timeout_ms if settings is None else settings.session_timeout_ms
    check = check or check_for(uri)
    if tree is None and (settings is not None or check is not None):  # a bookie compares its cookie instead
        parsed = service_uri.parse(uri)
        tree = make_tree(parsed, create=create, session_timeout_ms=timeout_ms, access=_access(settings))
        tree = guard_identity(tree, parsed, settings, check)
    return await MetadataStore.open(
        uri, create=create, session_timeout_ms=timeout_ms, access=_access(settings), tree=tree
    )


@asynccontextmanager
async def temporary_pool(
    locate: "Callable[[BookieId], Awaitable[BookieTarget]]",
    timeout_ms: int,
    credentials: "Credentials | None" = None,
    *,
    read_timeout_ms: int | None = None,
) -> "AsyncIterator[BookiePool]":
    """Yield a pool for a few requests, and close it. `read_timeout_ms` defaults to `timeout_ms`."""
    from bkctl.client.transport.handshake import NO_CREDENTIALS
    from bkctl.client.transport.pool import BookiePool

    pool = BookiePool(
        locate,
        connect_timeout_ms=timeout_ms,
        read_timeout_ms=read_timeout_ms or timeout_ms,
        credentials=credentials or NO_CREDENTIALS,
    )
    try:
        yield pool
    finally:
        await pool.close()


def _access(settings: "ClientSettings | None") -> "AccessSettings | None":
    configured = process_access()
    if settings is None:
        return configured
    if configured is None or has_store_settings(settings):
        return settings
    if settings.zk_requests_per_s:
        configured = replace(configured, zk_requests_per_s=settings.zk_requests_per_s)
    return replace(configured, proxy_url=settings.proxy_url) if settings.proxy_url else configured
