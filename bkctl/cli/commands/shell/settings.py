"""Holds the options that precede a shell command, and selects the cluster."""

import os
import re
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import click

from bkctl.cli.arguments import parse_ledger_id
from bkctl.cli.context import (
    inherited_selection,
    metadata_uri,
    metadata_uri_to_change,
    resolve_context,
    select_configured_uri,
)
from bkctl.cli.option_warnings import reject_empty
from bkctl.cli.options import global_options
from bkctl.errors import BadInputError
from bkctl.types import LedgerId

LEDGER_ID_FORMATS = ("hex", "long", "uuid")
ENTRY_FORMATS = ("hex", "string")

_BASE_CONF = "baseconf.conf"
_LOCAL_BOOKIES_DIRECTORY = "/tmp/localbookies-config"  # where upstream's `localbookie` writes


@dataclass(frozen=True, slots=True)
class ShellSettings:
    """The options of `bkctl shell`. `conf` is None if the command line names no configuration."""

    conf: Path | None = None
    ledger_id_format: str = "long"
    entry_format: str = "string"
    log: str | None = None  # one of log_layout.LAYOUTS, for --java-log

    def ledger_id_text(self, ledger_id: int) -> str:
        if self.ledger_id_format == "hex":
            return f"{ledger_id:x}"
        return str(uuid.UUID(int=ledger_id)) if self.ledger_id_format == "uuid" else str(ledger_id)

    def parse_ledger_id(self, text: str) -> LedgerId:
        """Parse an id in the chosen format; by default also 0x2a and UUIDs. Raises BadInputError."""
        text = text.strip()
        if self.ledger_id_format == "hex" and re.fullmatch(r"[0-9a-fA-F]+", text):
            return parse_ledger_id(f"0x{text}")
        if self.ledger_id_format == "uuid" and "-" not in text:
            raise BadInputError(f"'{text}' is not a UUID; -ledgeridformat uuid requires ledger ids as UUIDs")
        return parse_ledger_id(text)


def shell_settings() -> ShellSettings:
    """Return the settings of the running command."""
    settings = click.get_current_context().obj
    assert isinstance(settings, ShellSettings), settings
    return settings


def local_bookie_conf(bookie: str) -> Path:
    """Return the configuration that upstream's `localbookie` wrote for `host:port`, or for all if ""."""
    directory = os.environ.get("LOCALBOOKIES_CONFIG_DIR", _LOCAL_BOOKIES_DIRECTORY)
    return Path(directory, f"{bookie}.conf" if bookie else _BASE_CONF)


def configuration() -> Path | None:
    """Return the file of -conf or -localbookie, or else of BOOKIE_CONF, like upstream's launcher."""
    named = os.environ.get("BOOKIE_CONF")
    return shell_settings().conf or global_options().bookie_conf or (Path(named) if named else None)


def cluster_uri() -> str:
    """Return the URI of the cluster to read from. Raises BadInputError if there is none.

    The order of precedence is -u or -C, a configuration named by a flag, the cluster of `repl` or `top`, the
    BKCTL_* variables, BOOKIE_CONF, and the current context.
    """
    _use_configured_cluster()
    return metadata_uri()


def cluster_uri_to_change() -> str:
    """Return the URI like `cluster_uri`, but raise RefusedError if the context is read-only."""
    _use_configured_cluster()
    return metadata_uri_to_change()


def _use_configured_cluster() -> None:
    from bkctl.config.bookie import load_bookie_settings

    options, conf = global_options(), configuration()
    if conf is None and os.environ.get("BOOKIE_CONF") == "" and inherited_selection(options) is None:
        if resolve_context(options).is_default:  # here, the variable would precede the current context
            reject_empty("BOOKIE_CONF")
        return
    if conf is None or options.client_conf:
        return
    named = shell_settings().conf or options.bookie_conf
    # An empty value also precedes BOOKIE_CONF, so that it is rejected instead of falling back.
    selections = (
        options.metadata_uri, options.context, inherited_selection(options),
        os.environ.get("BKCTL_METADATA_URI"), os.environ.get("BKCTL_CONTEXT"),
    )  # fmt: skip
    is_selected = any(each is not None for each in selections)
    if not (options.metadata_uri or options.context) and (named or not is_selected):
        if uri := load_bookie_settings(conf, {}).metadata_uri:
            select_configured_uri(options, uri)
        elif named:
            options.bookie_conf = conf  # `resolve_context` reports that it names no cluster
        options.client_conf = str(conf)  # upstream's shell also uses these keys
    elif named or _describes(conf, resolve_context(options).metadata_uri):
        options.client_conf = str(conf)


def _describes(conf: Path, uri: str) -> bool:
    """Return whether BOOKIE_CONF applies to the cluster that was chosen in another way."""
    from bkctl.config.bookie import load_bookie_settings
    from bkctl.formats.service_uri import parse

    own = load_bookie_settings(conf, {}).metadata_uri if os.access(conf, os.R_OK) else None
    if not own:
        return own is not None
    a, b = parse(own), parse(uri)
    return (set(a.servers.split(",")), a.path, a.root) == (set(b.servers.split(",")), b.path, b.root)


@contextmanager
def exit_one_on_failure(*errors: type[Exception]) -> Iterator[None]:
    """Exit with 1 instead of 255 for `errors`, where the Java command fails without throwing."""
    try:
        yield
    except errors:
        global_options().java_failure = 1
        raise


def uses_bkctl_output() -> bool:
    """Return whether an option selects one of bkctl's own output formats."""
    options = global_options()
    return bool(
        options.output or options.columns or options.sort or options.filters or options.limit is not None
    )
