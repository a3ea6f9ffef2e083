"""Recognizes unavailable bookies that are merely stopped on this machine, and that one command starts."""

from collections.abc import Collection

from bkctl.errors import BkctlError
from bkctl.localcluster.control import start_command
from bkctl.localcluster.standalone import BOOKIE_ID, Standalone
from bkctl.localcluster.state import bookie_directory, directory_of, read_state
from bkctl.monitoring.advice import StoppedBookies
from bkctl.runtime.advice import Command
from bkctl.runtime.connection_errors import names
from bkctl.runtime.paths import is_directory


def find_stopped(uri: str, unavailable: Collection[str]) -> StoppedBookies | None:
    """Return those `unavailable` bookies that are the standalone bookie or belong to a local cluster.

    A bookie whose directory has been deleted is really lost, and is not returned.
    """
    if not unavailable or not uri.startswith("sqlite:"):
        return None
    standalone = Standalone.of_user()
    if uri == standalone.metadata_uri:
        if BOOKIE_ID not in unavailable or not is_directory(standalone.ledger_directory):
            return None
        command = Command("bookie start --standalone")
        return StoppedBookies((BOOKIE_ID,), "the standalone bookie is stopped", command)
    try:
        directory = directory_of(uri)
        state = read_state(directory)
    except BkctlError, OSError:  # it is not a local cluster
        return None
    stopped = tuple(
        bookie.bookie_id
        for number, bookie in enumerate(state.bookies, 1)
        if bookie.bookie_id in unavailable
        and not (bookie.process is not None and bookie.process.running)
        and is_directory(bookie_directory(directory, number))
    )
    if not stopped or state.metadata_uri != uri:
        return None
    if state.running:
        subject = f"bookie {stopped[0]} is" if len(stopped) == 1 else f"bookies {names(stopped)} are"
        return StoppedBookies(stopped, f"{subject} stopped", Command("cluster bookie start", *stopped))
    if any(process.running for process in state.processes()):
        return None  # without a supervisor, no command starts only these
    return StoppedBookies(stopped, "the local cluster is stopped", start_command(directory))
