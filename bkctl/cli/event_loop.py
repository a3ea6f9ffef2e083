"""Runs a command's coroutine, with --timeout, signals and logging.

A command calls `run` for each of its steps, such as its plan, its change and its record in the history. These
share one event loop and one session with each remote metadata store.

asyncio is imported only when something runs, so that other commands start faster.
"""

import contextlib
import logging
import os
import signal
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextvars import ContextVar, copy_context
from typing import TYPE_CHECKING, Any

import click
import typer

from bkctl.cli.audit import announce_if_long
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import GlobalOptions, global_options
from bkctl.cli.traits import traits_of
from bkctl.runtime.log_format import configured_level, log_to

if TYPE_CHECKING:
    import asyncio

    from bkctl.metadata.session_cache import SessionCache


class _CommandLoop:
    """The event loop and the metadata sessions of a command or of the REPL. Both start at their first use."""

    def __init__(self, *, is_shell: bool = False) -> None:
        self.is_shell = is_shell
        self._runner: asyncio.Runner | None = None
        self._sessions: SessionCache | None = None

    @property
    def outlasts_step(self) -> bool:
        return self.is_shell or self._sessions is not None

    def run[T](self, coroutine: Coroutine[Any, Any, T], *, busy: bool, shares_sessions: bool) -> T:
        import asyncio

        from bkctl.metadata.store import find_session_cache

        if self._runner is None:
            self._runner = asyncio.Runner(loop_factory=_uvloop_factory() if busy or self.is_shell else None)
        context = copy_context()  # the runner would keep its first context
        if shares_sessions:
            context.run(find_session_cache.set, self._find_sessions)
        is_abandoned = False
        try:
            return self._runner.run(coroutine, context=context)
        except _InterruptionError:
            raise KeyboardInterrupt from None
        except KeyboardInterrupt:  # a second Ctrl-C, after which the next step must not resume this one
            is_abandoned = not self.is_shell
            raise
        finally:
            if is_abandoned or not self.outlasts_step:
                self.close()

    def _find_sessions(self) -> "SessionCache | None":
        from bkctl.metadata.session_cache import SessionCache
        from bkctl.runtime.tasks import running_loop

        # Another thread can inherit the context, and run a loop of its own.
        if self._runner is None or running_loop() is not self._runner.get_loop():
            return None
        if self._sessions is None:
            self._sessions = SessionCache()
        return self._sessions

    def close(self) -> None:
        runner, sessions, self._runner, self._sessions = self._runner, self._sessions, None, None
        if runner is not None:
            with runner:
                if sessions is not None:
                    runner.run(sessions.close())


_command_loop: ContextVar[_CommandLoop | None] = ContextVar("command loop", default=None)


@contextlib.contextmanager
def command_loop(*, is_shell: bool = False) -> Iterator[_CommandLoop]:
    """Let the calls of `run` in this block share their sessions. In the REPL, all commands share them."""
    if not is_shell and (outer := _command_loop.get()) is not None:
        yield outer
        return
    token = _command_loop.set(loop := _CommandLoop(is_shell=is_shell))
    try:
        yield loop
    finally:
        _command_loop.reset(token)
        loop.close()


def shared_loop() -> contextlib.AbstractContextManager[object]:
    """Run all commands of this block in one event loop, which keeps their connections."""
    return command_loop(is_shell=True)


def is_in_shell() -> bool:
    """Return whether the command runs in the block of `shared_loop`."""
    return (loop := _command_loop.get()) is not None and loop.is_shell


def run[T](coroutine: Coroutine[Any, Any, T], *, busy: bool = False, follows: bool = False) -> T:
    """Run `coroutine` to completion. `busy` selects uvloop, which is faster but takes longer to start.

    The first step that opens a metadata session selects the loop for the later ones; see `Traits.busy`.

    Ctrl-C, SIGTERM and SIGHUP cancel the coroutine so that it can clean up, and a second signal ends the
    process at once. Raises TimeoutError after --timeout, KeyboardInterrupt after Ctrl-C, and typer.Exit after
    another signal.

    `follows` is for a coroutine that waits for more output, as every command does with --watch. It is
    cancelled when the reader of stdout exits, and BrokenPipeError is raised. A permanent error of the
    metadata store ends it too.
    """
    options = global_options()
    _configure_logging(options)
    if follows:
        coroutine = _until_permanent_error(coroutine)
    if follows or options.watch:
        coroutine = _while_output_is_read(coroutine)
    if (running := click.get_current_context(silent=True)) is not None:
        busy |= traits_of(running.command).busy
    with command_loop() as loop:
        # The clients of a server or a load generator must be independent of each other.
        return loop.run(_bounded(coroutine, options, loop), busy=busy, shares_sessions=not _is_server())


async def _until_permanent_error[T](coroutine: Coroutine[Any, Any, T]) -> T:
    from bkctl.metadata.identity import ending_on_permanent_errors

    async with ending_on_permanent_errors():
        return await coroutine


async def _while_output_is_read[T](coroutine: Coroutine[Any, Any, T]) -> T:
    from bkctl.cli.output_pipe import fail_on_hang_up
    from bkctl.runtime.tasks import supervised

    async with supervised(fail_on_hang_up):
        return await coroutine


class _InterruptionError(Exception):
    """Ctrl-C cancelled the coroutine. Raising KeyboardInterrupt instead would stop the loop from within."""


def termination_signals() -> list[signal.Signals]:
    """Return the termination signals other than SIGINT. SIGHUP is omitted if it is ignored (nohup)."""
    hangup_ignored = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    return [signal.SIGTERM] if hangup_ignored else [signal.SIGTERM, signal.SIGHUP]


@contextlib.contextmanager
def store_use_of(options: GlobalOptions) -> Iterator[None]:
    """Declare the command's cluster and intended use to the metadata stores that this block opens."""
    from bkctl.cli.cluster_check import command_check
    from bkctl.metadata.identity import cluster_checks
    from bkctl.metadata.migration_guard import StoreUse, store_use

    def use() -> StoreUse:
        if options.read_migrated:
            return StoreUse.READ_MIGRATED
        return StoreUse.CHANGE if options.changes_metadata else StoreUse.ANY

    with store_use(use), cluster_checks(lambda uri: command_check(options, uri)):
        yield


async def _bounded[T](coroutine: Coroutine[Any, Any, T], options: GlobalOptions, owner: _CommandLoop) -> T:
    import asyncio

    loop, me = asyncio.get_running_loop(), asyncio.current_task()
    assert me is not None
    received: list[signal.Signals] = []

    def on_signal(number: signal.Signals) -> None:
        received.append(number)
        loop.remove_signal_handler(number)
        me.cancel()

    numbers = termination_signals()
    if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
        # asyncio's own handler cancels in the middle of any running code. A callback that has just found its
        # future pending would then fail to set the result.
        numbers.append(signal.SIGINT)
    for number in numbers:
        loop.add_signal_handler(number, on_signal, number)
    announcing = loop.create_task(announce_if_long())
    try:
        with store_use_of(options), _scan_status(options):
            async with asyncio.timeout(options.timeout_s):
                return await coroutine
    except asyncio.CancelledError:
        # A further cancellation is the runner's, after a second Ctrl-C has raised KeyboardInterrupt.
        if not received or me.cancelling() > len(received):
            raise
        if received[0] == signal.SIGINT:
            raise _InterruptionError from None
        raise typer.Exit(ExitCode.TERMINATED) from None
    finally:
        # Between two steps the loop does not run, so its handlers would swallow the signals.
        for number in numbers if owner.outlasts_step else (signal.SIGINT,):
            loop.remove_signal_handler(number)
        announcing.cancel()
        await asyncio.wait([announcing])  # it may have a session to close


def _scan_status(options: GlobalOptions) -> contextlib.AbstractContextManager[None]:
    if options.quiet or not sys.stderr.isatty() or os.environ.get("TERM") == "dumb" or _is_server():
        return contextlib.nullcontext()
    from bkctl.cli.scan_status import scan_status

    return scan_status()


def _configure_logging(options: GlobalOptions) -> None:
    level = (configured_level(logging.WARNING), logging.INFO, logging.DEBUG)[min(options.verbose, 2)]
    level = logging.ERROR if options.quiet else level
    is_log = level < logging.WARNING or not sys.stderr.isatty() or _is_server()
    log_to(
        sys.stderr,
        level,
        f"{'%(asctime)s %(levelname)s %(name)s' if is_log else '%(levelname)s'}: %(message)s",
    )
    # A stream's writer must report reduced replication despite --quiet.
    logging.getLogger("bkctl.streams.recovery").setLevel(logging.WARNING if options.quiet else logging.NOTSET)
    # The driver's messages would repeat bkctl's own error messages.
    logging.getLogger("kazoo").setLevel(logging.WARNING if options.verbose else logging.CRITICAL)


def _is_server() -> bool:
    context = click.get_current_context(silent=True)
    return context is None or ((traits := traits_of(context.command)).changes and not traits.is_operation)


def _uvloop_factory() -> "Callable[[], asyncio.AbstractEventLoop]":
    import uvloop

    return uvloop.new_event_loop
