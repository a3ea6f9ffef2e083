"""Shows the plan of a risky change and requires a confirmation.

A plan completes a sentence that begins with "this", for example `fences ledger 7`.

Commands fall into risk classes. D0 only reads, and D1 only adds objects of its own.
- D2 can be undone. It runs without a prompt and prints how to undo it.
- D3 changes something that others rely on. It shows a plan and prompts with `y/N`, unless --yes is given.
- D4 destroys data. The user must type its id or count, or pass that with --confirm. --yes is not enough,
  except for `bookie decommission --accept-loss`, whose file already lists what is destroyed.

A plan states what is destroyed, and which streams, subscribers or topics depend on it. Without a terminal, or
with --no-input, there is no prompt: the command fails and explains how to confirm.

With --dry-run, a command ends at its first confirmation or call of `preview`, so it must not change anything
before that. To print a more detailed plan instead, it checks `is_dry_run` before it confirms.
"""

import sys
from collections.abc import Iterable
from typing import TextIO

import click
import typer

from bkctl.cli.audit import note_answered, note_change, note_unconfirmed
from bkctl.cli.options import GlobalOptions, Output, global_options
from bkctl.cli.traits import assert_declared, traits_of
from bkctl.errors import RefusedError
from bkctl.runtime.advice import quote
from bkctl.runtime.text import one_line


def note(text: str, *, despite_quiet: bool = False) -> None:
    """Print a message to stderr unless --quiet is given. It is not part of the result."""
    if despite_quiet or not global_options().quiet:
        import logging

        from bkctl.runtime.log_format import message_line

        sys.stderr.write(message_line(sys.stderr, logging.INFO, one_line(text)))


def _write(text: str, stream: TextIO) -> None:
    from bkctl.runtime.log_format import fit_terminal

    stream.write(fit_terminal(text, stream))


def preview(plan: str, changes: Iterable[str] = ()) -> None:
    """Print `plan` and end the command successfully if --dry-run is given. Call this before any change.

    `changes` has one line for each affected object. It is consumed only in a dry run.
    """
    options = global_options()
    if not options.dry_run:
        return
    if options.output is None or options.output in (Output.TABLE, Output.WIDE):
        _write(f"dry run: this {one_line(plan)}\n", sys.stdout)
        for change in changes:
            _write(f"  {one_line(change)}\n", sys.stdout)
    else:
        from bkctl.cli.rows.columns import Column
        from bkctl.cli.rows.formats import DATA_FORMATS

        # --columns, --filter, --sort and --query refer to the rows of the real result.
        plain = GlobalOptions(output=options.output, no_headers=options.no_headers)
        writer = DATA_FORMATS[options.output](
            "DryRun", [Column("plan"), Column("changes")], plain, sys.stdout
        )
        writer.write([{"plan": plan, "changes": list(changes)}])
        writer.end()
    raise click.exceptions.Exit


def require_changes_allowed() -> None:
    """Raise RefusedError with --read-only. For changes to a cluster, `metadata_uri_to_change` checks that."""
    assert_declared("--read-only")
    options = global_options()
    if options.read_only:
        raise RefusedError("--read-only: nothing was changed")
    traits = traits_of(click.get_current_context().command)
    if traits.is_operation and traits.cluster:
        require_target_writable()
    note_change()


def require_target_writable() -> None:
    """Raise RefusedError if the cluster that the command has selected is read-only, or is another one."""
    options = global_options()
    target = options.target
    if target is not None and target.read_only:
        raise RefusedError(f"cluster '{target.label}' is read-only here; nothing was changed")
    options.changes_cluster = True
    if options.repeat_check is not None:  # otherwise the first session checks the instance id
        options.repeat_check()


def name_cluster() -> None:
    """Print which cluster the following prompt is about, unless the command changes only files."""
    if cluster := _target_text():
        _write(f"Cluster {cluster}\n", sys.stderr)
        global_options().has_named_cluster = True


def name_changed_cluster() -> None:
    """Print which cluster the command has changed, unless a prompt has shown that.

    A script that has named its cluster gets no line, because cron mails any output.
    """
    options, traits = global_options(), traits_of(click.get_current_context().command)
    is_due = options.changes_cluster and traits.recorded and not traits.writes_data
    is_due &= sys.stderr.isatty() or (options.target is not None and options.target.is_default)
    if is_due and not (options.dry_run or options.has_named_cluster) and (cluster := _target_text()):
        note(f"done on cluster {cluster}")


def _target_text() -> str:
    target = global_options().target
    if target is None or not traits_of(click.get_current_context().command).cluster:
        return ""
    from bkctl.runtime.redaction import redact

    uri = redact(target.metadata_uri)
    return one_line(f"{target.name} ({uri})" if target.name else uri)


def check_confirmation(*, what: str, expected: str, given: str | None) -> None:
    """Raise RefusedError if a confirmation is given but wrong. A dry run checks this too."""
    if given not in (None, expected):
        raise _unconfirmed(f"'{given}' is not {what}, {expected}; nothing was changed")


def confirm_change(plan: str, changes: Iterable[str] = ()) -> None:
    """Confirm a change of class D3. Raises RefusedError unless the user agrees to `plan`."""
    assert_declared("--yes")
    preview(plan, changes)
    options = global_options()
    if options.yes:
        return
    if not _can_prompt(options):
        raise _needs_option(plan, "--yes")
    name_cluster()
    _write(f"This {one_line(plan)}.\nContinue? [y/N] ", sys.stderr)
    if _read_answer().lower() not in ("y", "yes"):
        raise _unconfirmed("not confirmed; nothing was changed")


def confirm_option(metavar: str, what: str) -> object:
    """Declare --confirm, whose value a command passes to `confirm_destruction`."""
    help_text = f"Skip the prompt, which --yes does not. The value must be {what}."
    return typer.Option("--confirm", metavar=metavar, help=help_text)


def confirm_destruction(
    plan: str,
    *,
    what: str,
    expected: str,
    given: str | None,
    changes: Iterable[str] = (),
    also_typed: tuple[str, str] | None = None,
) -> None:
    """Confirm a change of class D4. The user must type `expected` or pass it with --confirm.

    `what` describes the expected value. `also_typed` is the description and the value of an answer that the
    prompt asks for instead, and accepts besides `expected`. Raises RefusedError if the answer is missing or
    different.
    """
    assert_declared("--yes")
    check_confirmation(what=what, expected=expected, given=given)
    preview(plan, changes)
    if given is not None:
        return
    if not _can_prompt(global_options()):
        raise _needs_option(plan, f"--confirm {quote(expected)} ({what})")
    what, asked = also_typed or (what, expected)
    name_cluster()
    _write(f"This {one_line(plan)}.\nType {what} to continue: ", sys.stderr)
    if (answer := _read_answer()) != expected:
        check_confirmation(what=what, expected=asked, given=answer)


def confirm_loss(plan: str, *, what: str, expected: str) -> None:
    """Confirm like `confirm_destruction`, but also accept --yes. The plan is always shown."""
    assert_declared("--yes")
    preview(plan)
    options = global_options()
    if options.yes:
        note(f"this {plan}")
    elif _can_prompt(options):
        confirm_destruction(plan, what=what, expected=expected, given=None)
    else:
        raise _needs_option(plan, "--yes")


def _needs_option(plan: str, option: str) -> RefusedError:
    cluster = _target_text()
    where = f" on cluster {cluster}" if cluster else ""
    return _unconfirmed(f"not confirmed: this {plan}; add {option} to do it{where}")


def _unconfirmed(message: str) -> RefusedError:
    note_unconfirmed()
    return RefusedError(message)


def _can_prompt(options: GlobalOptions) -> bool:
    return not options.no_input and sys.stdin.isatty() and sys.stderr.isatty()


def _read_answer() -> str:
    sys.stderr.flush()
    answer = sys.stdin.readline().strip()
    note_answered()
    return answer
