"""Implements the shell commands that inspect and control autorecovery.

Source: upstream BookieShell (4.17) and the commands in org.apache.bookkeeper.tools.cli.commands.autorecovery.
"""

from collections.abc import Iterator
from datetime import datetime
from typing import TYPE_CHECKING, Annotated

import click
import typer

from bkctl.cli.commands.autorecovery import app as new
from bkctl.cli.commands.autorecovery.underreplicated import list_marked
from bkctl.cli.commands.shell.settings import (
    LEDGER_ID_FORMATS,
    ShellSettings,
    cluster_uri,
    cluster_uri_to_change,
    exit_one_on_failure,
    shell_settings,
    uses_bkctl_output,
)
from bkctl.cli.commands.shell.text import print_lines
from bkctl.cli.context import metadata_store
from bkctl.cli.event_loop import run
from bkctl.cli.operation_events import show_notice
from bkctl.cli.options import global_options
from bkctl.cli.run_admin import run_on_store
from bkctl.cli.shared.ledger_rows import SkippedLedgers
from bkctl.cli.traits import OUTPUT_OPTIONS, Ignored, Traits
from bkctl.errors import CorruptDataError, NoSuchLedgerOnMetadataServerError, NotFoundError, RefusedError
from bkctl.operations.bookies.common import warn_if_unknown
from bkctl.operations.metadata import autorecovery as control
from bkctl.runtime.advice import Command
from bkctl.types import LedgerId

if TYPE_CHECKING:
    from bkctl.formats.underreplication import UnderreplicatedLedger
    from bkctl.metadata.store import MetadataStore


@Traits(changes=True, changes_if=lambda arguments: arguments["enable"] or arguments["disable"])
def autorecovery(
    enable: Annotated[bool, typer.Option("-e", "--enable", help="Enable autorecovery.")] = False,
    disable: Annotated[bool, typer.Option("-d", "--disable", help="Disable autorecovery.")] = False,
) -> None:
    """Show whether autorecovery is enabled, or change that with -e or -d.

    `bkctl shell autorecovery`
    `bkctl shell autorecovery -d`
    """
    if enable and disable:
        raise _usage(
            f"give at most one of -e and -d; usage: {Command('shell autorecovery').unaddressed} [-e | -d]"
        )
    uri = cluster_uri_to_change() if enable or disable else cluster_uri()
    if uses_bkctl_output():
        (new.on if enable else new.off if disable else new.status)()
    elif not (enable or disable):
        disabled = run_on_store(uri, lambda store: store.underreplication.disabled_stat())
        print_lines([f"Autorecovery is {'enabled' if disabled is None else 'disabled'}."])
    elif run_on_store(uri, lambda store: control.switch_autorecovery(store, on=enable)):
        print_lines([f"{'Enabling' if enable else 'Disabling'} autorecovery"])
    else:
        print_lines([f"Autorecovery already {'enabled' if enable else 'disabled'}. Doing nothing"], "WARN")


def whoisauditor() -> None:
    """Show the bookie id of the auditor.

    `bkctl shell whoisauditor`
    """
    uri = cluster_uri()
    if uses_bkctl_output():
        new.auditor()
        return
    found = run_on_store(uri, new.read_auditor)
    if found is None:
        raise NotFoundError("No auditor elected")
    print_lines([f"Auditor: {found['auditor']}"])


@Traits(changes=True)
def triggeraudit() -> None:
    """Trigger an audit for lost bookies.

    `bkctl shell triggeraudit`
    """
    uri = cluster_uri_to_change()
    if uses_bkctl_output():
        new.audit()
        return
    if obstacle := run_on_store(uri, control.request_audit):
        raise RefusedError(obstacle.value)
    print_lines([f"Resetting LostBookieRecoveryDelay value: {new.read_delay(uri)}, to kickstart audit task"])


@Traits(changes=True)
def forceauditchecks(
    ledgers: Annotated[
        bool, typer.Option("-calc", "--checkallledgerscheck", help="Force the all-ledgers check.")
    ] = False,
    placement: Annotated[
        bool, typer.Option("-ppc", "--placementpolicycheck", help="Force the placement policy check.")
    ] = False,
    replicas: Annotated[
        bool, typer.Option("-rc", "--replicascheck", help="Force the replicas check.")
    ] = False,
) -> None:
    """Make the next auditor run its periodic checks when it starts.

    `bkctl shell forceauditchecks -calc`
    """
    from bkctl.formats.underreplication import Check

    flags = {Check.ALL_LEDGERS: ledgers, Check.PLACEMENT: placement, Check.REPLICAS: replicas}
    chosen = [check for check, flag in flags.items() if flag]
    if not chosen:
        raise _usage("Command line args must contain atleast one type of check. This was a no-op.")
    uri = cluster_uri_to_change()
    if uses_bkctl_output():
        new.audit([new.CheckName[check.name] for check in chosen])
        return
    time_ms = run_on_store(uri, lambda store: control.make_checks_due(store, chosen))
    names = {
        Check.ALL_LEDGERS: "CheckAllLedgersCTime",
        Check.PLACEMENT: "PlacementPolicyCheckCTime",
        Check.REPLICAS: "ReplicasCheckCTime",
    }
    print_lines(f"Resetting {names[check]} to : {_timestamp(time_ms)}" for check in chosen)


def _timestamp(time_ms: int) -> str:
    """Format a time like java.sql.Timestamp: in local time, without trailing zeros in the fraction."""
    text = datetime.fromtimestamp(time_ms / 1000).isoformat(" ", "milliseconds")
    return text.rstrip("0") + ("0" if text.endswith(".000") else "")


@Traits(changes=True, changes_if=lambda arguments: arguments["wanted"] is not None)
def lostbookierecoverydelay(
    get: Annotated[bool, typer.Option("-g", "--get", help="Show the delay in seconds.")] = False,
    wanted: Annotated[
        int | None,
        typer.Option("-s", "--set", metavar="SECONDS", min=0, max=new.DELAY_S_MAX, help="Set the delay."),
    ] = None,
) -> None:
    """Get or set lostBookieRecoveryDelay. Setting the current value again triggers an audit.

    `bkctl shell lostbookierecoverydelay -g`
    `bkctl shell lostbookierecoverydelay -s 600`
    """
    if get is (wanted is not None):
        with exit_one_on_failure(click.UsageError):
            raise _usage("One and only one of -get and -set must be specified")
    uri = cluster_uri() if wanted is None else cluster_uri_to_change()
    if uses_bkctl_output():
        new.delay(wanted)
    elif wanted is not None:
        run_on_store(uri, lambda store: control.set_recovery_delay(store, wanted))
        print_lines([f"Successfully set LostBookieRecoveryDelay value in ZK: {wanted}"])
    elif (found := new.read_delay(uri)) is not None:
        print_lines([f"LostBookieRecoveryDelay value in ZK: {found}"])
    else:
        raise NotFoundError("the cluster has no LostBookieRecoveryDelay yet; the first auditor sets it")


@Traits(ignores=[Ignored(*OUTPUT_OPTIONS, beside="--excludingmissingreplica")])
def listunderreplicated(
    missing: Annotated[
        str,
        typer.Option(
            "-mr",
            "--missingreplica",
            metavar="BOOKIE",
            help="Only ledgers with a missing replica on this bookie.",
        ),
    ] = "",
    not_missing: Annotated[
        str,
        typer.Option(
            "-emr",
            "--excludingmissingreplica",
            metavar="BOOKIE",
            help="Exclude ledgers with a missing replica on this bookie.",
        ),
    ] = "",
    with_missing: Annotated[
        bool, typer.Option("-pmr", "--printmissingreplica", help="Show the bookies with missing replicas.")
    ] = False,
    with_worker: Annotated[
        bool, typer.Option("-prw", "--printreplicationworkerid", help="Show each ledger's worker.")
    ] = False,
    count_only: Annotated[
        bool, typer.Option("-c", "--onlydisplayledgercount", help="Show only the number of ledgers.")
    ] = False,
    ledger_id_format: Annotated[
        str | None,
        typer.Option(
            "-l",
            "--ledgeridformatter",
            metavar="hex|long|uuid",
            click_type=click.Choice(LEDGER_ID_FORMATS),
            help="The format of ledger ids.",
        ),
    ] = None,
) -> None:
    """List the under-replicated ledgers.

    `bkctl shell listunderreplicated -pmr -prw`
    `bkctl shell listunderreplicated -mr b1:3181 -c`
    """
    uri = cluster_uri()
    if uses_bkctl_output() and not not_missing:
        list_marked(missing or None, count_only)
        return
    settings = shell_settings()
    if ledger_id_format is not None:
        settings = ShellSettings(ledger_id_format=ledger_id_format)
    run(_list(uri, settings, missing.strip(), not_missing.strip(), with_missing, with_worker, count_only))


async def _list(
    uri: str,
    settings: ShellSettings,
    missing: str,
    not_missing: str,
    with_missing: bool,
    with_worker: bool,
    count_only: bool,
) -> None:
    from bkctl.formats.underreplication import UnderreplicatedLedger

    count, skipped = 0, SkippedLedgers()
    async with metadata_store(uri) as store:
        await warn_if_unknown(store, missing, show_notice)
        await warn_if_unknown(store, not_missing, show_notice)
        marks = store.underreplication
        locks = await marks.locks() if with_worker and not count_only else []
        holders = {lock.ledger_id: lock.holder for lock in locks}
        async for ledger_id, found in marks.scan_markers(missing=missing or None):
            if isinstance(found, CorruptDataError):
                skipped.note(str(found))
                if missing:
                    continue
            mark = UnderreplicatedLedger() if isinstance(found, CorruptDataError) else found
            if not_missing in mark.replicas:
                continue
            count += 1
            if not count_only:
                holder = holders.get(ledger_id)
                shown = mark.replicas if with_missing else ()
                print_lines(_mark_lines(settings.ledger_id_text(ledger_id), mark, shown, holder))
    print_lines([f"Under replicated ledger count: {count}"])
    skipped.end()


def _mark_lines(
    ledger_id: str, mark: "UnderreplicatedLedger", missing: tuple[str, ...], holder: str | None
) -> Iterator[str]:
    yield ledger_id
    if mark.ctime_ms is not None:
        yield f"\tCtime : {mark.ctime_ms}"
    for bookie_id in missing:
        yield f"\tMissingReplica : {bookie_id}"
    if holder is not None:
        yield f"\tReplicationWorkerId : {holder}"


def queryautorecoverystatus() -> None:
    """List the ledgers that are being re-replicated, and their workers.

    `bkctl shell queryautorecoverystatus`

    With -v, it also shows their sizes.
    """
    uri = cluster_uri()
    if uses_bkctl_output():
        new.status()
        return
    lines = run(_in_work(uri, with_size=global_options().verbose > 0))
    print_lines(["CurrentRecoverLedgerInfo:", *(lines or ["\t No Ledger is being recovered."])])


async def _in_work(uri: str, *, with_size: bool) -> list[str]:
    from bkctl.metadata.api import ITEMS_AT_ONCE
    from bkctl.runtime.tasks import map_concurrently

    async def line(ledger_id: LedgerId) -> str:
        size = await _size_text(store, ledger_id) if with_size else ""
        return f"\tLedgerId:{ledger_id}\tBookieId:{holders[ledger_id]}{size}"

    async with metadata_store(uri) as store:
        holders = {lock.ledger_id: lock.holder for lock in await store.underreplication.locks()}
        marked = await store.underreplication.read_markers(list(holders))
        return await map_concurrently(line, (ledger_id for ledger_id, _ in marked), ITEMS_AT_ONCE)


async def _size_text(store: "MetadataStore", ledger_id: LedgerId) -> str:
    try:
        return f"\tLedgerSize:{(await store.ledgers.read(ledger_id)).value.length}"
    except NoSuchLedgerOnMetadataServerError:
        return ""


def _usage(text: str) -> click.UsageError:
    return click.UsageError(text, ctx=click.get_current_context())


COMMANDS = {
    command.__name__: command
    for command in (
        autorecovery,
        whoisauditor,
        triggeraudit,
        forceauditchecks,
        lostbookierecoverydelay,
        listunderreplicated,
        queryautorecoverystatus,
    )
}
