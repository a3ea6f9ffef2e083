"""Adds each command that tries to change a cluster to that cluster's history of events.

Many commands also have a form that only reads, so a record needs both `note_change` and `note_cluster`.
"""

import contextlib
from collections.abc import Callable, Coroutine, Iterator
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import is_given
from bkctl.cli.quantities import Quantity
from bkctl.cli.traits import traits_of

if TYPE_CHECKING:
    from bkctl.operations.audit import OperationRecord

_RESULTS: dict[int, str] = {
    ExitCode.DONE: "succeeded",
    ExitCode.DEGRADED: "succeeded",
    ExitCode.REFUSED: "refused",
    ExitCode.UNHEALTHY: "refused",
    ExitCode.INTERRUPTED: "interrupted",
    ExitCode.TERMINATED: "interrupted",
}


class _Command:
    """What is known about the running command."""

    def __init__(self, context: click.Context) -> None:
        self.context = context
        self.name = " ".join(_names(context))
        self.changes = False
        self.uri = ""
        self.record: OperationRecord | None = None

    def begin(self) -> None:
        if self.changes and self.uri and self.record is None and traits_of(self.context.command).recorded:
            from bkctl.operations.audit import OperationRecord, append_in_new_session

            append = partial(append_in_new_session, self.uri, None)
            call = " ".join([self.name, *_words(self.context)])
            reason = self.context.params["reason"] if is_given(self.context, "reason") else ""
            self.record = OperationRecord(append, self.name, call, reason)


_command: ContextVar[_Command | None] = ContextVar("audited command", default=None)


@contextlib.contextmanager
def audited_command(run: Callable[[Coroutine[Any, Any, None]], None]) -> Iterator[None]:
    """Record the command that runs in this block. `run` runs a coroutine to completion."""
    command, failure = _Command(click.get_current_context()), None
    token = _command.set(command)
    try:
        yield
    except BaseException as error:
        failure = error
        raise
    finally:
        _command.reset(token)
        if command.record is not None:
            with contextlib.suppress(OSError):  # including the TimeoutError of --timeout
                run(_finish(command.record, failure))


def note_change() -> None:
    """Note that the running command intends a change."""
    if (command := _command.get()) is not None:
        command.changes = True
        command.begin()


def note_cluster(uri: str) -> None:
    """Note which cluster the running command works on."""
    if (command := _command.get()) is not None:
        command.uri = uri
        command.begin()


def note_unconfirmed() -> None:
    """Note that the user has not confirmed the change, which is therefore no attempt."""
    if (command := _command.get()) is not None and command.record and not command.record.announced:
        command.record = None


def note_answered() -> None:
    """Note that the user has answered a prompt, so that the event of the change is not dated before that."""
    if (command := _command.get()) is not None and command.record is not None:
        command.record.restart()


async def announce_if_long() -> None:
    """Record the start of the running command after a delay. The caller cancels this when its work ends."""
    if (command := _command.get()) is not None:
        import asyncio

        from bkctl.operations.audit import ANNOUNCE_AFTER_S

        await asyncio.sleep(ANNOUNCE_AFTER_S)
        if command.record is not None:
            await command.record.announce()


async def _finish(record: "OperationRecord", failure: BaseException | None) -> None:
    from bkctl.formats.events import NOT_FOUND

    if failure is None or isinstance(failure, click.exceptions.Exit):
        code = 0 if failure is None else int(failure.exit_code)
        detail = NOT_FOUND if code == ExitCode.NOT_FOUND else f"exit code {code}"
        await record.finish(_RESULTS.get(code, "failed"), detail if code else "")
    else:
        await record.fail(failure)


def _names(context: click.Context) -> list[str]:
    return [] if context.parent is None else [*_names(context.parent), context.info_name or ""]


def _words(context: click.Context) -> Iterator[str]:
    """Yield the command's own arguments. They come from the parser, so no spelling can disguise a secret."""
    from bkctl.operations.audit import describe_value

    for parameter in context.command.params:
        name = parameter.name or ""
        # Global options and aliases have no value of their own, even if they share a parameter's name.
        if name == "reason" or not parameter.expose_value or not is_given(context, name):
            continue
        value = context.params[name]
        if isinstance(parameter, click.Option):
            yield max((parameter.secondary_opts if value is False else None) or parameter.opts, key=len)
        if isinstance(parameter.type, Quantity) and isinstance(value, int | float):
            yield parameter.type.spell(value)
        elif not isinstance(value, bool):
            yield describe_value(name, value)
