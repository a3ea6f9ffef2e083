"""`bkctl cluster up`: runs a local cluster, in the foreground or in the background, with its own context."""

import asyncio
import contextlib
import os
import signal
import subprocess
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import typer

from bkctl.cli import confirm
from bkctl.cli.context import announce_current_context
from bkctl.cli.description import emit_status
from bkctl.cli.event_loop import termination_signals
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.local_context import adopt_local_cluster, enter_context, leave_context, report_previous_context
from bkctl.cli.options import global_options
from bkctl.cli.render import Column
from bkctl.client.factory import fetch_instance_id
from bkctl.config.contexts import Context, read_contexts
from bkctl.errors import BookieStartError, NotFoundError
from bkctl.localcluster.cluster import (
    LOST_AFTER_S,
    LocalCluster,
)
from bkctl.localcluster.control import accepting_requests
from bkctl.localcluster.state import (
    ClusterState,
    ProcessIdentity,
    read_state,
    write_state,
)
from bkctl.runtime.advice import Command
from bkctl.runtime.files import open_private
from bkctl.security.child_process import child_bkctl

COLUMNS = [
    Column("context"),
    Column("metadata_uri"),
    Column("bookies"),
    Column("directory", wide=True),
    Column("pid", wide=True),
]


async def run_cluster(directory: Path, state: ClusterState, *, autorecovery: bool) -> None:
    """Start the bookies, keep them running, and stop them.

    Ctrl-C or SIGTERM stops the bookies gracefully; a second signal kills them. Then it raises typer.Exit.
    """
    ports = [bookie.port for bookie in state.bookies]
    lost_after_s = LOST_AFTER_S if autorecovery else None
    cluster = LocalCluster(directory, ports, confirm.note, lost_after_s=lost_after_s)
    name, way_back = enter_context(state.metadata_uri)
    me = ProcessIdentity.of(os.getpid())
    state = replace(state, supervisor=me, context=name, way_back=way_back)

    def save(**changes: Any) -> None:
        nonlocal state
        bookies = tuple(bookie.state() for bookie in cluster.bookies)
        state = replace(state, bookies=bookies, **changes)
        write_state(directory, state)

    async def keep_running() -> None:
        await cluster.start()
        adopt_local_cluster(state.metadata_uri, await fetch_instance_id(state.metadata_uri) or "")
        with accepting_requests(directory) as inbox:
            save(ready=True)
            _announce(directory, state)
            await cluster.supervise(save, inbox)

    save()
    work = asyncio.ensure_future(keep_running())
    signals = _Signals(work, cluster)
    try:
        await work
    except asyncio.CancelledError:
        if not signals.count:
            raise
        confirm.note("stopping the bookies; press Ctrl-C again to kill them")
    finally:
        await cluster.stop()
        save(supervisor=None, ready=False)
        before = read_contexts().current
        leave_context(state)
        report_previous_context(before)
    if signals.count > 1:
        raise typer.Exit(ExitCode.INTERRUPTED)


class _Signals:
    """Cancels the work on the first signal, and kills the bookies on the second."""

    def __init__(self, work: asyncio.Future[None], cluster: LocalCluster) -> None:
        self.count = 0
        self._work = work
        self._cluster = cluster
        self._loop = asyncio.get_running_loop()
        self._numbers = (signal.SIGINT, *termination_signals())
        for number in self._numbers:
            self._loop.add_signal_handler(number, self._received)

    def _received(self) -> None:
        self.count += 1
        if self.count == 1:
            self._work.cancel()
            return
        self._cluster.kill()
        for number in self._numbers:
            self._loop.remove_signal_handler(number)


def _announce(directory: Path, state: ClusterState) -> None:
    row = {
        "context": state.context,
        "metadata_uri": state.metadata_uri,
        "directory": str(directory),
        "bookies": [bookie.bookie_id for bookie in state.bookies],
        "pid": None if state.supervisor is None else state.supervisor.pid,
    }
    emit_status("LocalCluster", [row], COLUMNS)
    global_options().selected = Context(state.context or "", state.metadata_uri)
    announce_current_context(state.context or "", next(iter(state.way_back), None))
    confirm.note(f"to try a recovery while '{Command('top')}' runs in another terminal:")
    confirm.note(f"    seq 1000 | {Command('ledger write')}")
    confirm.note(f"    {Command('cluster bookie add')}     # a spare bookie for the new replicas")
    confirm.note(f"    {Command('cluster bookie kill 1')}  # also: stop, start, logs")


def start_detached(
    directory: Path, state: ClusterState, base_port: int | None, *, autorecovery: bool
) -> None:
    """Run `cluster up` in the background and wait until it is ready. Raises BookieStartError."""
    options = global_options()
    command = ["cluster", "up", "--dir", str(directory)]
    command += ["--bookies", str(len(state.bookies))]
    command += ["--base-port", str(base_port)] if base_port is not None else []
    command += ["--context", options.context] if options.context else []
    command += ["--temporary"] if state.temporary else []
    command += [] if autorecovery else ["--no-autorecovery"]
    child = child_bkctl(command, None)
    with open(directory / "cluster.log", "w+b", opener=open_private) as log:
        process = subprocess.Popen(
            child.arguments,
            env=child.environment,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        while process.poll() is None:
            time.sleep(0.05)
            with contextlib.suppress(NotFoundError):
                state = read_state(directory)
                if state.ready and state.supervisor is not None and state.supervisor.pid == process.pid:
                    _announce(directory, state)
                    effect = "stop it and delete its data" if state.temporary else "stop it"
                    down = Command("cluster down --dir", directory)
                    confirm.note(f"running in the background; {effect} with: {down}")
                    return
        log.seek(0)
        words = log.read().decode(errors="replace").strip().split("\n")[-1]
        raise BookieStartError(words.removeprefix("bkctl: "), ExitCode.FAILED)
