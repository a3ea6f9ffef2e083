"""`bkctl cluster bookie`: controls single bookies of a local cluster, and shows their logs."""

import sys
from collections import deque
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, BinaryIO

import typer

from bkctl.cli.app import CommandGroup
from bkctl.cli.confirm import note, preview
from bkctl.cli.context import metadata_uri_to_change, resolve_context
from bkctl.cli.dry_run import precondition
from bkctl.cli.event_loop import run
from bkctl.cli.options import global_options
from bkctl.cli.render import Column, emit
from bkctl.cli.rows.options import has_row_options
from bkctl.cli.traits import Traits
from bkctl.errors import NotFoundError
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import path_exists

if TYPE_CHECKING:
    from bkctl.localcluster.state import ClusterState

app = CommandGroup("Stop, kill, start or add a bookie of a local cluster, or read its log.")

_NAMING = "number (from 1), id or port"
_FOLLOW_S = 0.2
_COLUMNS = [Column("bookie_id"), Column("number"), Column("state")]

Bookies = Annotated[list[str], typer.Argument(metavar="BOOKIE...", help=f"Each bookie's {_NAMING}.")]


@app.command("stop")
@Traits(
    changes=True, columns=lambda: _COLUMNS, mistaken_as=("bookie stop", "bookie shutdown", "cluster stop")
)
def stop(bookies: Bookies) -> None:
    """Shut down bookies of a local cluster: `bkctl cluster bookie stop 2`.

    They keep their data, and stay down until you start them or restart the cluster. No safety check runs. A
    bookie that has not stopped after 15 s is killed.
    """
    _apply("stop", bookies)


@app.command("kill")
@Traits(changes=True, columns=lambda: _COLUMNS, mistaken_as=("bookie kill", "cluster kill"))
def kill(bookies: Bookies) -> None:
    """Crash bookies of a local cluster with SIGKILL: `bkctl cluster bookie kill 2`.

    They keep their data, and stay down until you start them or restart the cluster. After 15 s, autorecovery
    re-replicates their ledgers if there is a spare bookie. `bkctl top` shows the progress.
    """
    _apply("kill", bookies)


@app.command("start")
@Traits(changes=True, columns=lambda: _COLUMNS, mistaken_as=("cluster start",))
def start(bookies: Bookies) -> None:
    """Start stopped bookies of a local cluster: `bkctl cluster bookie start 2`.

    The command waits until they are ready. A running bookie is not changed.
    """
    _apply("start", bookies)


@app.command("add")
@Traits(changes=True, columns=lambda: _COLUMNS, mistaken_as=("cluster add", "cluster scale"))
def add() -> None:
    """Add an empty bookie to a local cluster: `bkctl cluster bookie add`.

    The bookie gets the next number and a free port. The command waits until it is ready.
    """
    from bkctl.localcluster.control import Action, require_supervisor, send_request

    directory, state = _local_cluster_to_change()
    with precondition():
        require_supervisor(directory, state)
    preview(f"adds bookie {len(state.bookies) + 1} to the local cluster in {directory}")
    note(run(send_request(directory, state, Action.ADD)))
    _, grown = _local_cluster(state.metadata_uri)
    _emit(grown, [len(grown.bookies)], "running")


@app.command("logs")
@Traits(rows=False, mistaken_as=("bookie logs", "bookie log", "cluster logs", "cluster log"))
def logs(
    bookie: Annotated[str, typer.Argument(metavar="BOOKIE", help=f"The bookie's {_NAMING}.")],
    follow: Annotated[
        bool, typer.Option("-f", "--follow", help="Keep printing new lines until Ctrl-C.")
    ] = False,
    last: Annotated[
        int | None,
        typer.Option("-n", "--last", min=0, max=1_000_000, metavar="N", help="Start with the last N lines."),
    ] = None,
) -> None:
    """Print the log of a bookie of a local cluster: `bkctl cluster bookie logs 2 -f`.

    The log covers all runs of the bookie, and --follow continues across restarts.
    """
    from bkctl.localcluster.control import bookie_number
    from bkctl.localcluster.state import log_path

    directory, state = _local_cluster(resolve_context(global_options()).metadata_uri)
    path = log_path(directory, bookie_number(state, bookie))
    if not path_exists(path):
        raise NotFoundError(f"{path} does not exist; the bookie creates it when it starts")
    with path.open("rb") as log:
        sys.stdout.buffer.writelines(log if last is None else deque(log, maxlen=last))
        sys.stdout.buffer.flush()
        if follow:
            run(_follow(path, log), follows=True)


async def _follow(path: Path, log: BinaryIO) -> None:
    """Print what is appended to the log, until `cluster down` deletes it."""
    import asyncio

    while path_exists(path):
        await asyncio.sleep(_FOLLOW_S)
        sys.stdout.buffer.writelines(log)
        sys.stdout.buffer.flush()


def _apply(verb: str, names: list[str]) -> None:
    from bkctl.localcluster.control import Action, bookie_number, require_supervisor, send_request

    directory, state = _local_cluster_to_change()
    numbers = list(dict.fromkeys(bookie_number(state, name) for name in names))
    bookie_ids = ", ".join(state.bookies[number - 1].bookie_id for number in numbers)
    with precondition():
        require_supervisor(directory, state)
    preview(f"{verb}s {bookie_ids} of the local cluster in {directory}")
    for number in numbers:
        note(run(send_request(directory, state, Action(verb), number)))
    _emit(state, numbers, "running" if verb == Action.START else "stopped")
    if verb != Action.START:
        again = Command("cluster bookie start", *numbers)
        note(f"to watch the cluster: {Command('top')}; to start again: {again}")


def _emit(state: "ClusterState", numbers: list[int], outcome: str) -> None:
    if global_options().output or has_row_options():
        rows = [
            {"bookie_id": state.bookies[number - 1].bookie_id, "number": number, "state": outcome}
            for number in numbers
        ]
        emit("LocalBookieList", rows, _COLUMNS)


def _local_cluster_to_change() -> "tuple[Path, ClusterState]":
    from bkctl.cli.cluster_probe import verify_target

    found = _local_cluster(metadata_uri_to_change(stored=False))
    verify_target()
    return found


def _local_cluster(uri: str) -> "tuple[Path, ClusterState]":
    """Return the directory and the state of the selected cluster. Raises NotFoundError if it is not local."""
    from bkctl.localcluster.state import directory_of, read_state

    other = NotFoundError(
        f"the selected cluster does not come from '{Command('cluster up')}', so bkctl does not control its "
        "processes; select a local cluster with -C, or use the service manager of the bookie's host"
    )
    try:
        directory = directory_of(uri)
        state = read_state(directory)
    except NotFoundError:
        raise other from None
    if state.metadata_uri != uri.partition("?")[0]:  # a copied directory names the processes of the original
        raise other
    return directory, state
