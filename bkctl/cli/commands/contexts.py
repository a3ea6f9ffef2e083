"""`bkctl context`: manages named clusters and their client settings."""

import dataclasses
import difflib
import os
from pathlib import Path
from typing import Annotated

import typer

from bkctl.cli import confirm
from bkctl.cli.app import CommandGroup
from bkctl.cli.context import announce_current_context, configure_client_security, resolve_context
from bkctl.cli.description import Description, emit_descriptions, fields_of
from bkctl.cli.options import check_proxy_url, global_options, hide_login
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.traits import CLUSTER_OPTIONS, Ignored, Traits
from bkctl.config.contexts import (
    Context,
    Contexts,
    accept_cluster,
    contexts_path,
    edit_contexts,
    read_contexts,
    select_context,
)
from bkctl.config.instances import known_cluster
from bkctl.errors import BadInputError, ConflictError, NotFoundError
from bkctl.runtime.advice import Command
from bkctl.runtime.files import replace_file
from bkctl.runtime.paths import names_file

app = CommandGroup("Manage named clusters and select one.")

Name = Annotated[str, typer.Argument(metavar="NAME", help="Name of the context.")]

_PROXY_KEY = "proxy-url"
_COLUMNS = [
    Column("name"),
    Column("current"),
    Column("metadata_uri"),
    Column("read_only"),
    Column("client_conf", wide=True),
    Column("instance_id", wide=True),
    Column("proxy_url", wide=True),
]


def _row(context: Context, current: str | None) -> Row:
    return {
        "name": context.name or None,
        "current": context.name == current,
        "metadata_uri": context.metadata_uri,
        "read_only": context.read_only,
        "client_conf": context.client_conf or None,
        "instance_id": context.known_instance_id or None,
        "proxy_url": hide_login(context.proxy_url) or None,
    }


def _report_mistakes(contexts: Contexts) -> None:
    of_each = (warning for context in contexts.by_name.values() for warning in context.warnings)
    for warning in filter(None, (contexts.failed_selection, *contexts.warnings, *of_each)):
        confirm.note(f"warning: {warning}")


@app.command("list")
@Traits(cluster=False, watch=True)
def list_contexts() -> None:
    """List the contexts.

    `bkctl context list`
    """
    contexts = read_contexts()
    _report_mistakes(contexts)
    rows = (_row(context, contexts.current) for context in contexts.by_name.values())
    emit("ContextList", rows, _COLUMNS, empty=f"no contexts; see '{Command('context --help')}'")


@app.command("use")
@Traits(changes=True, read_only=False, cluster=False, rows=False)
def use_context(name: Name) -> None:
    """Select the cluster that commands work on.

    `bkctl context use prod`
    """
    with edit_contexts() as contexts:
        _report_mistakes(contexts)
        contexts.get(name)
        confirm.preview(f"selects the context '{name}'")
        previous, contexts.current = contexts.current, name
    announce_current_context(name, previous)


# Here, --read-only is another spelling of --protect.
@app.command("add")
@Traits(changes=True, read_only=False, cluster=False, proxy=True, rows=False, also_uses=("--read-only",))
def add_context(
    name: Name,
    uri: Annotated[str, typer.Argument(metavar="URI", help="Metadata URI of the cluster.")],
    read_only: Annotated[
        bool, typer.Option("--protect", help="Reject commands that change this cluster.")
    ] = False,
    client_conf: Annotated[
        Path | None,
        typer.Option(
            "--client-conf",
            metavar="FILE",
            help="File with the security and placement keys of the Java client. Default: BKCTL_CLIENT_CONF.",
        ),
    ] = None,
    authority: Annotated[
        Path | None,
        typer.Option("--ca", metavar="FILE", help="Use TLS, and trust the certificates in this file."),
    ] = None,
    certificate: Annotated[
        Path | None,
        typer.Option(
            "--cert",
            metavar="FILE",
            help="Use TLS, and present this PEM certificate, with or without its key.",
        ),
    ] = None,
    key: Annotated[
        Path | None,
        typer.Option(
            "--key", metavar="FILE", help="The certificate's PEM key, if --cert does not contain it."
        ),
    ] = None,
    use: Annotated[bool, typer.Option("--use", help="Also make it the current context.")] = False,
    replace: Annotated[
        bool, typer.Option("--replace", help="Overwrite an existing context of this name.")
    ] = False,
) -> None:
    """Add a named cluster. The first context becomes the current one.

    `bkctl context add prod 'zk://h1:2181;h2:2181/ledgers' --protect`

    `bkctl context add prod zk://h1:2181/ledgers --client-conf client.conf`

    `bkctl context add bob zk://h1:2181/ledgers --ca authority.pem --cert bob.pem`

    `bkctl context add b zk://h1:2181/ledgers --ca ca.crt --cert b.crt --key b.key`

    `bkctl context add eu zk://h1:2181/ledgers --proxy-url socks5://localhost:1080`

    The context stores the cluster's instance id, and then rejects changes to any other cluster at that URI.
    If the cluster is unavailable, the first command that reaches it stores the id.
    """
    from bkctl.formats import service_uri

    service_uri.parse(uri)
    read_only = read_only or "--read-only" in global_options().given
    if key and not certificate:
        raise BadInputError("--key needs --cert")
    if client_conf is not None and (authority or certificate):
        raise BadInputError("--client-conf excludes --ca and --cert; put the TLS keys into that file")
    if client_conf is not None:
        _warn_about(client_conf)
    tls_settings = _tls_settings(authority, certificate, key) if authority or certificate else ""
    with edit_contexts() as contexts:
        _report_mistakes(contexts)
        if name in contexts.by_name and not replace:
            raise ConflictError(f"there is already a context '{name}'; add --replace to overwrite it")
        plan = f"{'replaces' if name in contexts.by_name else 'adds'} the context '{name}' for {uri}"
        added = Context(name, uri, read_only, proxy_url=global_options().proxy_url or "")
        contexts.add(
            dataclasses.replace(added, client_conf=str(client_conf.absolute()) if client_conf else "")
        )
        if tls_settings:
            file = contexts_path().with_name(f"{name}.conf")
            for other in contexts.by_name.values():
                if other.client_conf == str(file):
                    raise ConflictError(f"the context '{other.name}' uses {file}; choose another name")
            confirm.preview(f"{plan}, and writes its TLS settings to {file}")
            replace_file(file.resolve(), tls_settings)
            contexts.add(dataclasses.replace(added, client_conf=str(file)))
        confirm.preview(plan)
        previous = contexts.current
        if use or previous is None:
            contexts.current = name
        current = contexts.current
    _identify_new_context(name, uri)
    if current == name:
        announce_current_context(name, previous)
    else:
        confirm.note(f"commands still work on '{current}'; to change that: {Command('context use', name)}")


def _identify_new_context(name: str, uri: str) -> None:
    from bkctl.cli.cluster_probe import probe_instance_id

    known = known_cluster(name, uri)
    previous = known.instance_id if known.metadata_uri == uri else ""
    accept_cluster(name, uri, previous)  # the probe may be interrupted
    if found := probe_instance_id(select_context(None, name)):
        accept_cluster(name, uri, found)
        if previous not in ("", found):
            confirm.note(f"warning: '{name}' now belongs to the cluster {found} instead of {previous}")
    elif not previous:
        confirm.note(f"no cluster was reached, so '{name}' will belong to the first one that it reaches")


@app.command("accept")
@Traits(changes=True, read_only=False, cluster=False, proxy=True, timeout=True, rows=False)
def accept_context(
    name: Name,
    instance_id: Annotated[
        str | None,
        typer.Argument(metavar="[INSTANCE_ID]", help="Fail unless the cluster has this instance id."),
    ] = None,
) -> None:
    """Tie a context to the cluster that its URI leads to now.

    `bkctl context accept staging`

    A context rejects changes to any other cluster than its own. Use this command if the cluster was recreated
    on another machine or without bkctl.
    """
    from bkctl.cli.event_loop import run
    from bkctl.client.factory import fetch_instance_id
    from bkctl.metadata.identity import require_same_cluster

    context = select_context(None, name).with_proxy(global_options().proxy_url)
    uri = context.metadata_uri
    configure_client_security(context)
    found = run(fetch_instance_id(uri))
    if found is None:
        raise NotFoundError(f"no cluster with an instance id at {uri}; check where that address leads")
    if instance_id is not None:
        require_same_cluster(instance_id, found, "the given id", f"check where {uri} leads")
    confirm.preview(f"ties the context '{name}' to the cluster {found}")
    accept_cluster(name, uri, found)
    confirm.note(f"'{name}' now belongs to the cluster {found}")


def _tls_settings(authority: Path | None, certificate: Path | None, key: Path | None) -> str:
    """Return the client file of a new context. Raises BadInputError if a store cannot be used."""
    from bkctl.client.transport.handshake import credentials_of
    from bkctl.config.security import ClientConf, as_client_conf

    conf = ClientConf(
        tls=True,
        tls_trust_store=str(authority.absolute()) if authority else "",
        tls_key_store=str((key or certificate).absolute()) if certificate else "",
        tls_certificate_path=str(certificate.absolute()) if certificate and key else "",
        tls_client_authentication=certificate is not None,
    )
    credentials_of(conf)
    return as_client_conf(conf)


def _warn_about(client_conf: Path) -> None:
    """Report ineffective settings. Raises BadInputError if the file cannot be read."""
    from bkctl.client.config_check import warnings_of_file

    for warning in warnings_of_file(str(client_conf)):
        confirm.note(f"warning: {client_conf}: {warning}")


@app.command("set")
@Traits(changes=True, read_only=False, cluster=False, rows=False)
def set_context(
    name: Name,
    pairs: Annotated[list[str], typer.Argument(metavar="KEY=VALUE...", help="KEY= removes a setting.")],
) -> None:
    """Set a context's client options: `bkctl context set prod bkctl.adminToken=/etc/bkctl/token`.

    `bkctl context set prod tlsProviderFactoryClass=true tlsTrustStore=ca.pem`

    `bkctl context set prod bkctl.zookeeperUser=ops bkctl.zookeeperPassword=prompt`

    `bkctl context set prod proxy-url=socks5://localhost:1080`

    The keys are those of the Java client. A bookie has them too, so `bkctl bookie config get -o wide`
    describes them. The additional key `proxy-url` is stored in the context itself.

    The options are written to the context's client file, which is created if necessary. Do not pass a secret
    itself. Specify a private file, `env:NAME` or `prompt` instead.
    """
    from bkctl.config.file import set_values
    from bkctl.config.security import read_client_conf

    wanted = dict(map(_setting, pairs))
    proxy_url = wanted.pop(_PROXY_KEY, None)
    with edit_contexts() as contexts:
        _report_mistakes(contexts)
        context = contexts.get(name)
        if proxy_url is not None:
            contexts.add(context := dataclasses.replace(context, proxy_url=proxy_url))
            if not wanted:
                confirm.preview(f"{'sets' if proxy_url else 'removes'} the proxy of the context '{name}'")
                return
        file = Path(context.client_conf or contexts_path().with_name(f"{name}.conf"))

        def check(new: Path) -> None:
            read_client_conf(str(new))
            also = "" if proxy_url is None else ", and changes the proxy"
            confirm.preview(f"sets {', '.join(wanted)} in {file}{also}")

        set_values(file, wanted, check)
        contexts.add(dataclasses.replace(context, client_conf=str(file)))
    _warn_about(file)


def _setting(text: str) -> tuple[str, str]:
    """Parse KEY=VALUE. Raises BadInputError for an unknown key, and for a secret."""
    from bkctl.config import upstream_keys
    from bkctl.config.bookie import SECRETS, BookieSettings, settings_as_text
    from bkctl.config.security import CLIENT_KEYS

    key, equals, value = (part.strip() for part in text.partition("="))
    if not equals or not key:
        raise BadInputError(f"cannot use '{hide_login(key)}'; write KEY=VALUE")
    if key.replace("_", "-") == _PROXY_KEY:
        if value:
            check_proxy_url(value, key)
        return _PROXY_KEY, value
    known = settings_as_text(BookieSettings())
    if key in SECRETS:
        raise BadInputError(
            f"{key}: a secret on the command line is visible to other users; write it to a file, and set"
            f" {key}Path to it"
        )
    if key not in known and not upstream_keys.is_known(key):
        near = difflib.get_close_matches(key, [_PROXY_KEY, *known, *upstream_keys.KNOWN], n=1)
        hint = f"did you mean {near[0]}?" if near else f"'{Command('bookie config get')}' lists all"
        raise BadInputError(f"no setting '{key}'; {hint}")
    if value and all(each.metadata["key"] != key for each in CLIENT_KEYS):
        confirm.note(
            f"warning: {key} has no effect; commands read only the keys for security, the metadata store's"
            " access and placement from a context"
        )
    path = Path(os.path.expanduser(value))  # because `Path.expanduser` raises an error for an unknown user
    return key, str(path.absolute()) if value and names_file(str(path)) else value


@app.command("show")
@Traits(timeout=False, one_row=True, ignores=[Ignored(*CLUSTER_OPTIONS, beside="NAME")])
def show_context(
    name: Annotated[
        str | None, typer.Argument(metavar="NAME", help="Name of the context. Default: the current one.")
    ] = None,
) -> None:
    """Show a context, or by default the cluster that commands currently use.

    `bkctl context show`
    `bkctl context show prod -o json`

    If the context has a client configuration file, stderr reports the TLS and authentication that it enables
    and any setting without effect.
    """
    contexts = read_contexts()
    if name is not None:
        _report_mistakes(contexts)
    context = resolve_context(global_options()) if name is None else contexts.get(name)
    emit_descriptions("Context", [_row(context, contexts.current)], _COLUMNS, _describe)
    if context.client_conf:
        try:
            confirm.note(_protection(context))
            _warn_about(Path(context.client_conf))
        except BadInputError as error:
            confirm.note(f"warning: {error}")


def _protection(context: Context) -> str:
    from bkctl.config.security import client_conf_of, read_client_conf

    conf = client_conf_of(read_client_conf(context.client_conf))
    bookies = "plaintext"
    if conf.tls:
        bookies = "TLS with a client certificate" if conf.tls_client_authentication else "TLS"
    text = f"bookies: {bookies}{', SASL' if conf.client_login else ''}"
    if context.metadata_uri.lower().startswith(("sqlite:", "memory:")):
        return text
    return f"{text}; ZooKeeper: {'TLS' if conf.zk_tls else 'plaintext'}"


@app.command("rm")
@Traits(changes=True, read_only=False, cluster=False, rows=False)
def remove_context(
    names: Annotated[list[str], typer.Argument(metavar="NAME...", help="Names of contexts.")],
) -> None:
    """Delete contexts. The clusters themselves do not change.

    `bkctl context rm prod`
    """
    if not names:
        raise BadInputError("which context?")
    with edit_contexts() as contexts:
        _report_mistakes(contexts)
        for name in names:
            contexts.remove(name)
        confirm.preview(f"removes these contexts: {', '.join(names)}")  # they are saved after this block


def _describe(row: Row) -> Description:
    return Description(f"context {row['name']}" if row["name"] else "context", fields_of(row, _COLUMNS[1:]))
