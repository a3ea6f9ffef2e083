"""`bkctl top`: the live view of a cluster. Without a terminal it prints one snapshot."""

import logging
import os
import signal
import sys
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import click
import typer

from bkctl.cli import quantities
from bkctl.cli.app import single_command
from bkctl.cli.confirm import note
from bkctl.cli.context import extend_proxy_to_session, resolve_context
from bkctl.cli.event_loop import run, store_use_of, termination_signals
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import global_options
from bkctl.cli.render import Column, emit
from bkctl.cli.rows.options import warn_unused
from bkctl.cli.standard_input import InputFile
from bkctl.cli.traits import CLUSTER_OPTIONS, Ignored, Traits
from bkctl.errors import BadInputError, MetadataUnreachableError
from bkctl.runtime.advice import Command, addressing
from bkctl.runtime.paths import is_regular_file

if TYPE_CHECKING:
    from bkctl.monitoring.entries.api import EntryLogs
    from bkctl.monitoring.poller import ClusterPoller
    from bkctl.monitoring.snapshot import Snapshot
    from bkctl.tui.app import TopApp
    from bkctl.tui.feed import Feed

app = single_command()

SCREENS = ("overview", "bookies", "ledgers", "replication", "gc", "streams", "events")
_ONCE_INTERVAL_MS = 500  # between the two snapshots that rates are computed from
_TIMEOUT_MS = 3_000
_HISTORY_EVERY_MS = 2_000
_BUSIEST_MAX = 16
_SERVER_CHECK_S = 2.0
_FIRST_FRAMES_S = 3.0
_END_S = 3.0


@dataclass(frozen=True, slots=True)
class _Wishes:
    """The options of the interactive view. `is_public` means that other machines may be able to see it."""

    refresh_s: float | None
    screen: str
    record: Path | None
    replay: Path | None
    is_public: bool


@app.command()
@Traits(
    read_only=True,
    endless=True,
    own_loop=True,
    interactive=True,
    ignores=[
        Ignored(*CLUSTER_OPTIONS, beside="--replay"),
        Ignored("--host", "--port", without="--web"),
        Ignored("--refresh", "--screen", "--allow-remote", beside="--once"),
    ],
)
def top(
    once: Annotated[
        bool, typer.Option("--once", help="Print one snapshot and exit; this needs no terminal.")
    ] = False,
    refresh: Annotated[
        float | None,
        typer.Option(
            "--refresh",
            click_type=quantities.duration(0.5, 60),
            metavar="DURATION",
            help="Time between two snapshots. Default: the one last chosen with + and -, at first 2s.",
        ),
    ] = None,
    screen: Annotated[
        str, typer.Option("--screen", metavar="NAME", help=f"The first screen: {', '.join(SCREENS)}.")
    ] = "overview",
    record: Annotated[
        Path | None,
        typer.Option("--record", metavar="FILE", help="Write every snapshot to a new file, as JSON lines."),
    ] = None,
    replay: Annotated[
        Path | None,
        typer.Option(
            "--replay",
            click_type=InputFile(),
            metavar="FILE",
            help="Show a recording. This needs no cluster.",
        ),
    ] = None,
    web: Annotated[
        bool, typer.Option("--web", help="Serve the view to local browsers until Ctrl-C.")
    ] = False,
    port: Annotated[
        int, typer.Option("--port", min=1, max=65535, help="With --web: the port to listen on.")
    ] = 8081,
    host: Annotated[
        str, typer.Option("--host", metavar="ADDRESS", help="With --web: the address to listen on.")
    ] = "127.0.0.1",
    allow_remote: Annotated[
        bool, typer.Option("--allow-remote", help="With --web: also listen where other machines can connect.")
    ] = False,
) -> None:
    """Watch a cluster: bookies, ledgers, replication, disks, events.

    `bkctl top`
    `bkctl top --once -o json`
    `bkctl top --record today.jsonl`
    `bkctl top --replay today.jsonl`

    `?` lists the keys. `P` opens the worst problem with its remedies, `e` browses the entries of a ledger,
    `a` lists the actions on a row, and `:` runs any command. A change shows its dry run first, and
    --read-only disables changes.

    --web prints a URL with a secret token, and runs no command at all. With --allow-remote, it shows no
    entries either. For a bookie without bkctl's admin service or an HTTP admin server, the view shows only
    its state, disk space and LACs.
    """
    if screen not in SCREENS:
        raise BadInputError(f"no screen '{screen}'; there are {', '.join(SCREENS)}")
    if replay is not None and (record is not None or not is_regular_file(replay)):
        raise BadInputError(
            "give either --record or --replay" if record is not None else f"no recording at {replay}"
        )
    if web and (once or record is not None):
        raise BadInputError("--web excludes --once and --record: every browser has its own view")
    if not once:
        warn_unused("without --once")
    if once:
        snapshot = _last(replay) if replay is not None else run(_take_snapshot(record))
        _print(snapshot)
    elif web:
        _serve(host, port, allow_remote=allow_remote, is_replay=replay is not None)
    else:
        _require_terminal()
        code = _shown(_Wishes(refresh, screen, record, replay, is_public=allow_remote))
        if code:
            raise typer.Exit(code)


def _last(path: Path) -> "Snapshot":
    from bkctl.monitoring.recording import Recording

    recording = Recording(path)
    try:
        return recording.snapshot(len(recording) - 1)
    finally:
        recording.close()


async def _collector(
    refresh_ms: int, timeout_ms: int = _TIMEOUT_MS, *, watches: bool = True
) -> "ClusterPoller":
    """Create the cluster poller. Raises MetadataStoreError if the store is unavailable."""
    from bkctl.cli.shared.snapshots import create_poller, open_store
    from bkctl.monitoring.settings import STREAMS_EVERY_MS

    return create_poller(
        await open_store(),
        refresh_ms=refresh_ms,
        timeout_ms=timeout_ms,
        streams_every_ms=STREAMS_EVERY_MS,
        history_every_ms=_HISTORY_EVERY_MS,
        busiest_max=_BUSIEST_MAX,
        watches=watches,
    )


async def _take_snapshot(record: Path | None) -> "Snapshot":
    from bkctl.cli.progress import open_ended_progress
    from bkctl.cli.shared.snapshots import response_timeout_ms
    from bkctl.monitoring.recording import Recorder

    collector = await _collector(_ONCE_INTERVAL_MS, max(response_timeout_ms(), _TIMEOUT_MS), watches=False)
    try:
        with open_ended_progress("scanning") as update:
            collector.scanner.on_progress = lambda count: update(count, "ledgers")
            snapshot = await collector.collect_once()
    finally:
        await collector.close()
    if snapshot.membership.value is None:
        raise MetadataUnreachableError(f"cannot list the bookies: {snapshot.membership.error}")
    if record is not None:
        recorder = Recorder(record)
        recorder.record(snapshot)
        recorder.close()
    return snapshot


def _print(snapshot: "Snapshot") -> None:
    from bkctl.monitoring.serialization import to_document
    from bkctl.runtime.timestamps import iso_time

    row = {"time": iso_time(snapshot.taken_ms), "state": snapshot.state, **to_document(snapshot)}
    columns = [
        Column("time"),
        Column("state"),
        Column("bookies", text=_bookies_text),
        Column("counts", text=_counts_text),
        Column("replication", text=lambda _: _replication_text(snapshot)),
        Column("problems", text=lambda found: ", ".join(dict.fromkeys(p["code"] for p in found)) or "none"),
        Column(
            "identity", wide=True, text=lambda reported: _value_text(reported, "metadata_uri", "instance_id")
        ),
    ]
    emit("ClusterSnapshot", [row], columns)


def _bookies_text(bookies: list[dict[str, Any]]) -> str:
    words = {state: sum(bookie["state"] == state for bookie in bookies) for state in ("rw", "ro", "lost")}
    return " ".join(f"{number} {word}" for word, number in words.items())


def _counts_text(reading: dict[str, Any]) -> str:
    counts = reading["value"]
    if counts is None:
        return "-"
    more = "" if counts["complete"] else "+"
    noun = "ledger" if counts["ledgers"] == 1 and not more else "ledgers"
    return f"{counts['ledgers']}{more} {noun}, {counts['open']} open, {counts['in_recovery']} in recovery"


def _replication_text(snapshot: "Snapshot") -> str:
    from bkctl.monitoring.under_replication import repair_start, under_replicated

    reported, found = snapshot.replication.value, under_replicated(snapshot)
    if reported is None:
        return "-"
    count = "unknown" if found is None else f"{found.ledgers}{'' if found.complete else '+'} under-replicated"
    if start := repair_start(snapshot):
        return f"{count}, repair {start}"
    return (
        f"{count}, repairs {'not running' if not reported.running else 'on' if reported.enabled else 'off'}"
    )


def _value_text(reading: dict[str, Any], *keys: str) -> str:
    value = reading["value"]
    return "-" if value is None else ",".join(f"{key}={value[key]}" for key in keys)


def _require_terminal() -> None:
    """Raise BadInputError if the terminal cannot show a full-screen view."""
    if _in_browser():
        return
    instead = f"use '{Command('top --once')}', or '{Command('cluster status')}'"
    if not (sys.stdin.isatty() and sys.stdout.isatty() and sys.stderr.isatty()):
        raise BadInputError(f"top needs a terminal; {instead}")
    if os.environ.get("TERM", "dumb") in ("dumb", "unknown", ""):
        raise BadInputError(f"this terminal (TERM={os.environ.get('TERM', '')}) cannot show top; {instead}")


def _shown(wishes: _Wishes) -> int:
    """Show the view until the user quits, and return the exit code."""
    import asyncio
    import threading
    import time

    from bkctl.cli.commands.top.context_switch import restart_with

    logging.basicConfig(handlers=[logging.NullHandler()])  # log lines would garble the screen
    if not _in_browser():  # in a browser, COLUMNS has the size
        threading.Thread(target=_end_with_terminal, daemon=True).start()
        for name in ("COLUMNS", "LINES"):  # exported values would hide the real size of the terminal
            os.environ.pop(name, None)
    options, started = global_options(), time.monotonic()
    extend_proxy_to_session()
    with store_use_of(options):
        view = asyncio.run(_show(wishes))
    if view.next_context is not None:
        kept = ["--refresh", f"{view.feed.refresh_ms}ms", *(["--read-only"] if options.read_only else [])]
        if options.timeout_s is not None:
            kept += ["--timeout", f"{max(options.timeout_s - (time.monotonic() - started), 1):.0f}s"]
        restart_with(view.next_context, kept)
    return ExitCode.FAILED if view.return_value is None else view.return_value


async def _show(wishes: _Wishes) -> "TopApp":
    import asyncio

    from bkctl.tui.app import freeze_objects

    options = global_options()
    view = await _view(wishes)
    loop = asyncio.get_running_loop()
    watch = None
    if _in_browser():
        watch = loop.create_task(_outlived_by(os.getppid(), view))
    loop.call_later(_FIRST_FRAMES_S, freeze_objects)
    loop.add_signal_handler(signal.SIGINT, view.exit, int(ExitCode.INTERRUPTED))
    for number in termination_signals():
        loop.add_signal_handler(number, view.exit, int(ExitCode.TERMINATED))
    if options.timeout_s is not None:
        loop.call_later(options.timeout_s, view.exit, int(ExitCode.TIMED_OUT))
    try:
        await view.run_async()
    finally:
        if watch is not None:
            watch.cancel()
    if view.error is not None:
        raise view.error
    return view


async def _view(wishes: _Wishes) -> "TopApp":
    """Create the application. A browser runs no commands and saves nothing, because it is unauthenticated."""
    from bkctl.cli.commands.top.cluster_names import name_of, recorded_cluster
    from bkctl.cli.commands.top.context_switch import ContextSwitch
    from bkctl.cli.commands.top.subcommands import Subcommands
    from bkctl.monitoring.recording import Recording
    from bkctl.tui.app import TopApp
    from bkctl.tui.feed import ReplayFeed
    from bkctl.tui.preferences import preferences_path, read_preferences

    preferences = read_preferences(preferences_path())
    for problem in preferences.problems:  # these stay visible after the view has ended
        note(f"warning: {problem}")
    if _in_browser():
        preferences.path, preferences.problems = None, ()
    refresh_ms = preferences.refresh_ms if wishes.refresh_s is None else int(wishes.refresh_s * 1000)
    ascii_only = not _in_browser() and sys.stderr.encoding.lower().replace("-", "") != "utf8"
    if wishes.replay is not None:
        recording = Recording(wishes.replay)
        name, addressee = recorded_cluster(recording)
        click.get_current_context().with_resource(addressing(lambda: addressee))
        replay = ReplayFeed(recording, refresh_ms)
        return TopApp(replay, name, start=wishes.screen, preferences=preferences, ascii_only=ascii_only)
    feed = await _live_feed(refresh_ms, wishes.record)
    context = resolve_context(global_options())
    return TopApp(
        feed,
        name_of(context),
        start=wishes.screen,
        commands=None if _in_browser() else Subcommands(context),
        entry_logs=None if wishes.is_public and _in_browser() else _entry_logs(context.metadata_uri),
        why_no_entries="with --allow-remote, entries are not shown, because the page is not encrypted",
        preferences=preferences,
        contexts=None if _in_browser() else ContextSwitch(context.name),
        ascii_only=ascii_only,
    )


def _entry_logs(uri: str) -> "EntryLogs":
    """Create the source of entries."""
    from bkctl.cli.arguments import read_password
    from bkctl.client.factory import open_store
    from bkctl.monitoring.entries.live import LiveEntryLogs

    password = None if _in_browser() else read_password(None)
    return LiveEntryLogs(partial(open_store, uri), _TIMEOUT_MS, password or b"")


async def _live_feed(refresh_ms: int, record: Path | None) -> "Feed":
    from bkctl.monitoring.poller import wall_clock
    from bkctl.monitoring.recording import Recorder
    from bkctl.tui.feed import LiveFeed

    collector = await _collector(refresh_ms)
    try:
        recorder = None if record is None else Recorder(record)
    except BaseException:
        await collector.close()
        raise
    return LiveFeed(collector, wall_clock(), recorder)


def _end_with_terminal() -> None:
    """Exit when the terminal closes. This runs in a thread, because writing to a closed terminal may hang."""
    import select
    import time

    terminal = select.poll()
    terminal.register(0, 0)  # poll always reports a hang-up
    terminal.poll()
    time.sleep(_END_S)  # SIGHUP normally ends the view in this time
    os._exit(int(ExitCode.TERMINATED))


def _in_browser() -> bool:
    """Return whether this process renders a browser's view for `_serve`."""
    return "TEXTUAL_DRIVER" in os.environ


async def _outlived_by(server: int, view: "TopApp") -> None:
    """Exit when the web server has exited, even if it was killed."""
    import asyncio

    while os.getppid() == server:
        await asyncio.sleep(_SERVER_CHECK_S)
    view.exit(int(ExitCode.TERMINATED))


def _serve(host: str, port: int, *, allow_remote: bool, is_replay: bool) -> None:
    """Serve the view to browsers, with a separate read-only process for each."""
    from bkctl.security.child_process import child_bkctl
    from bkctl.tui.web import ViewServer, validate_host

    options, address = global_options(), validate_host(host, allow_remote=allow_remote)
    # This process has checked the options. Without --web, each child would warn about --port.
    words = ["--quiet", *(word for word in options.arguments if word != "--web")]
    child = child_bkctl(words, None if is_replay else resolve_context(options))
    os.environ.clear()  # textual-serve can only pass on the environment of this process
    os.environ.update(child.environment)
    server = ViewServer(child.arguments, address, port)
    run(server.run(lambda url: note(f"serving {url}; Ctrl-C ends it", despite_quiet=True)))
