"""`bkctl bookie probe`: checks whether a bookie is live, ready and writable, as for a kubelet."""

from contextlib import nullcontext
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Any

import typer

from bkctl.cli import quantities
from bkctl.cli.confirm import preview, require_changes_allowed
from bkctl.cli.context import (
    configure_client_security,
    metadata_store,
    metadata_uri,
    metadata_uri_to_change,
    resolve_context,
    use_proxy_of,
)
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.option_warnings import warn_ignored
from bkctl.cli.options import global_options, is_dry_run
from bkctl.cli.render import Column, emit, print_line
from bkctl.cli.rows.options import has_row_options
from bkctl.cli.shared.bookie_options import ConfFile, LocalBookie
from bkctl.cli.traits import Traits
from bkctl.config.contexts import Context, context_at
from bkctl.errors import BadInputError, BkctlError, BookieStartError
from bkctl.operations.bookies.common import parse_bookie_id
from bkctl.operations.bookies.control import resolve_own_bookie_id
from bkctl.operations.bookies.probe import Probe, ProbeState, run_probe
from bkctl.runtime.text import one_line
from bkctl.types import Address, BookieId

_COLUMNS = [
    Column("bookie_id"),
    Column("state"),
    Column("address"),
    Column("registered"),
    Column("serving"),
    *(Column(f"{step}_ms", text=lambda value: f"{value:.1f}") for step in ("live", "ready", "write")),
    Column("reason"),
]


_EXIT_CODES = {
    ProbeState.OK: ExitCode.DONE,
    ProbeState.NOT_READY: ExitCode.UNHEALTHY,
    ProbeState.UNREACHABLE: ExitCode.UNREACHABLE,
}


@Traits(
    changes=True,
    recorded=False,
    one_row=True,
    columns=lambda: _COLUMNS,
    changes_if=lambda arguments: arguments["write"],
    probe=True,
)
def probe(
    bookie: Annotated[
        str | None,
        typer.Argument(metavar="[BOOKIE]", help="Bookie id. Default: the one of the configuration."),
    ] = None,
    conf: ConfFile = None,
    address: Annotated[
        str | None,
        typer.Option(
            "--address", metavar="HOST:PORT", help="Connect to this address, not to the registered one."
        ),
    ] = None,
    live: Annotated[bool, typer.Option("--live", help="Check that it responds to requests.")] = False,
    ready: Annotated[
        bool,
        typer.Option("--ready", help="Check that it is registered as writable, and ask whether it serves."),
    ] = False,
    write: Annotated[
        bool,
        typer.Option("--write", help="Check that it stores an entry of a temporary ledger and returns it."),
    ] = False,
    allow_readonly: Annotated[
        bool, typer.Option("--allow-readonly", help="Accept a read-only bookie as ready.")
    ] = False,
    within: Annotated[
        float,
        typer.Option(
            "--within",
            click_type=quantities.duration(0.01),
            metavar="DURATION",
            help="Deadline for all checks together.",
        ),
    ] = 3.0,
) -> None:
    """Probe a bookie: `bkctl bookie probe b1:3181`; as a liveness probe `--live --address 127.0.0.1:3181`.

    `bkctl bookie probe -c conf/bk_server.conf --ready --within 1`

    Without --live, --ready and --write it runs the first two checks. It prints one line. Exit code 0: all
    checks passed; 6: the bookie or the metadata store does not respond; 10: the bookie is not ready. --live
    needs no metadata store if the address is given or follows from the configuration. --write creates a
    ledger with a single replica, on this bookie, and deletes it.
    """
    if not (live or ready or write):
        live, ready = True, address is None or bookie is not None or conf is not None
    bookie_id, where, uri = _resolve_target(bookie, conf, address, ready=ready, write=write)
    if not ready:
        warn_ignored("--allow-readonly", "without --ready")
    is_preview = write and is_dry_run()
    if is_preview:  # the other checks show whether the bookie could take the write
        live, write = True, False
    session = metadata_store(uri, recorded=False) if uri else nullcontext()
    row = asdict(run(run_probe(Probe(bookie_id, where, live, ready, write, allow_readonly, within), session)))
    if is_preview and row["state"] == ProbeState.OK:
        preview(f"probes {bookie_id or address}, and writes to and deletes a temporary ledger on it")
    if global_options().output is None and not has_row_options():
        print_line(one_line(_sentence(row)))
    else:
        emit("BookieProbe", [row], _COLUMNS)
    if row["state"] != ProbeState.OK:
        raise typer.Exit(_EXIT_CODES[row["state"]])


def _resolve_target(
    bookie: str | None, conf: Path | None, address: str | None, *, ready: bool, write: bool
) -> tuple[BookieId | None, Address | None, str]:
    """Return the id and the address as far as they are known, and the metadata URI if the checks need it."""
    bookie_id = None if bookie is None else parse_bookie_id(bookie)
    where = None if address is None else _parsed_address(address)
    uri = ""
    if conf is not None:
        loaded = LocalBookie(conf).load(without_metadata=True)
        uri = loaded.metadata_uri
        if write:  # the other checks work without TLS, even if it is required
            configure_client_security(Context("", uri, proxy_url=_route().proxy_url), loaded)
        try:
            own = resolve_own_bookie_id(loaded)
            if bookie_id in (None, own) and where is None and loaded.port:
                where = _own_address(loaded)
        except BookieStartError as error:
            if bookie_id is None:  # a named bookie has a registered address
                raise BadInputError(str(error)) from error
        else:
            bookie_id = bookie_id or own
    if bookie_id is None and where is None:
        raise BadInputError("which bookie? name it, or give -c FILE for this machine's bookie")
    if write and uri:
        require_changes_allowed()
    elif write:
        uri = metadata_uri_to_change()
    elif ready or where is None:
        uri = uri or metadata_uri()
    else:
        uri = ""
        use_proxy_of(_route())
    return bookie_id, where, uri


def _route() -> Context:
    """Return the context whose proxy leads to the bookie. A probe of an address needs no cluster."""
    options = global_options()
    try:
        return options.target or resolve_context(options)
    except BkctlError, OSError:
        if options.context:
            raise
        return context_at("").with_proxy(options.proxy_url)


def _own_address(settings: Any) -> Address:
    from bkctl.server.identity import bookie_address

    found: Address = bookie_address(settings, settings.port)
    return found


def _parsed_address(text: str) -> Address:
    host, _, port = text.rpartition(":")
    if not host or not port.isdigit() or not 0 < int(port) < 65536:
        raise BadInputError(f"'{text}' is not an address; write HOST:PORT")
    return Address(host.removeprefix("[").removesuffix("]"), int(port))


def _sentence(row: dict[str, Any]) -> str:
    who = str(row["bookie_id"] or row["address"])
    if row["bookie_id"] and row["address"] and row["address"] != row["bookie_id"]:
        who += f" at {row['address']}"
    said = []
    if row["live_ms"] is not None:
        said.append(f"answers in {row['live_ms']:.1f} ms")
    if row["registered"]:
        said.append(f"registered {row['registered']}" + (", serving" if row["serving"] else ""))
    if row["write_ms"] is not None:
        said.append(f"add and read in {row['write_ms']:.1f} ms")
    if row["reason"]:
        said.append(row["reason"])
    return f"{row['state']}: {who}: {', '.join(said)}"
