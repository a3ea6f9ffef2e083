"""`bkctl bookie id`: the id that a bookie gets with a configuration, and why."""

import ipaddress
import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.confirm import note
from bkctl.cli.description import emit_sentences
from bkctl.cli.render import Column, emit
from bkctl.cli.shared.bookie_options import BookieOptions
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError, BookieStartError

if TYPE_CHECKING:
    from bkctl.config.bookie import BookieSettings

_COLUMNS = [Column("bookie_id"), Column("address"), Column("warning", wide=True)]
_RULE_COLUMNS = [Column("rule"), Column("gives"), Column("counts"), Column("origin")]


@dataclass(frozen=True, slots=True)
class _Rule:
    """One rule that can determine a bookie's id. `gives` is its result, or None if it does not apply."""

    name: str
    gives: str | None
    origin: str


@Traits(timeout=False)
def id(
    local: BookieOptions,
    explain: Annotated[
        bool, typer.Option("--explain", help="Show all rules, and which one applies.")
    ] = False,
) -> None:
    """Show the id and the address that a bookie gets here: `bkctl bookie id -c bk_server.conf -o name`.

    `bkctl bookie id -c bk_server.conf --explain`

    It takes the options of `bookie start`, and does not use the metadata store. A bookie never changes its
    id, so a note warns of one that may change, such as the address of a pod. Exit code 2: no bookie starts
    with this configuration.
    """
    from bkctl.operations.bookies.control import resolve_own_bookie_id
    from bkctl.server.identity import bookie_address

    loaded = local.load(without_metadata=True)
    if explain:
        rules = list(_rules(loaded))
        counting = next(rule for rule in rules if rule.gives is not None)
        emit(
            "BookieIdentityRuleList",
            (
                {"rule": rule.name, "gives": rule.gives, "counts": rule is counting, "origin": rule.origin}
                for rule in rules
            ),
            _RULE_COLUMNS,
        )
    try:
        identity, address = resolve_own_bookie_id(loaded), bookie_address(loaded, loaded.port)
    except BookieStartError as error:
        raise BadInputError(str(error)) from error
    warning = _warning(str(identity), loaded)
    if explain:
        note(f"so the bookie is {identity}, at {address.host}")
    else:
        row = {"bookie_id": identity, "address": address.host, "warning": warning}
        emit_sentences(
            "BookieIdentity",
            [row],
            _COLUMNS,
            lambda _: f"the bookie's id is {identity}, and its address is {address.host}",
        )
    if warning:
        note(warning)


def _rules(settings: "BookieSettings") -> Iterator[_Rule]:
    """Return the rules in order of precedence."""
    from bkctl.server.advertised_address import detect_host

    def origin(key: str) -> str:
        return settings.origins.get(key, "default")

    def host(**changes: object) -> str:
        return _host_or_error(lambda: detect_host(replace(fresh, **changes)))  # type: ignore[arg-type]

    fresh = replace(settings, journal_directories=("/",))  # a bookie without a cookie
    yield _Rule("bookieId", settings.bookie_id or None, origin("bookieId"))
    yield _Rule("advertisedAddress", settings.advertised_address or None, origin("advertisedAddress"))
    kept = _host_or_error(lambda: detect_host(settings))
    yield _Rule("the cookie on the disk", kept if kept != host() else None, settings.journal_directories[0])
    if settings.use_host_name:
        yield _Rule("useHostNameAsBookieID", host(), origin("useHostNameAsBookieID"))
    if settings.listening_interface:
        yield _Rule("listeningInterface", host(use_host_name=False), origin("listeningInterface"))
    machine = host(use_host_name=False, listening_interface="")
    yield _Rule("the address of this machine's name", machine, os.uname().nodename)


def _host_or_error(detect: Callable[[], str]) -> str:
    try:
        return detect()
    except BookieStartError as error:
        return f"nothing: {error}"


def _warning(identity: str, settings: "BookieSettings") -> str | None:
    """Explain why the id may change."""
    if settings.bookie_id:
        return None
    host = identity.rpartition(":")[0]
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return None
    if os.environ.get("KUBERNETES_SERVICE_HOST"):
        return (
            f"{host} is the address of a pod, and the next one has another: set advertisedAddress to its name"
        )
    if not settings.advertised_address:
        return f"the bookie is lost when this machine gets another address than {host}: set advertisedAddress"
    return None
