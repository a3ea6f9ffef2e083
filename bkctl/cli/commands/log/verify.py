"""`bkctl log verify`: reads a whole stream, and compares it with its metadata."""

import sys

import typer

from bkctl.cli.commands.log.end_check import report_unconfirmed
from bkctl.cli.commands.log.namespace import NamespaceOption, StreamArgument, namespace_to_read
from bkctl.cli.confirm import note
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import global_options
from bkctl.cli.render import Column, RowWriter
from bkctl.runtime.text import count_of

_COLUMNS = [
    Column("segment"),
    Column("state", words=("ok", "failed")),
    Column("ledger_id"),
    Column("records"),
    Column("entry_id"),
    Column("error"),
]


def verify(stream: StreamArgument, namespace: NamespaceOption = None) -> None:
    """Read all records of a stream, and check them against its metadata.

    `bkctl log verify orders`

    The command finds missing and corrupt segments, records that are out of sequence, and decreasing
    transaction ids. It changes nothing. To compare the replicas on the bookies, use `bkctl ledger verify`.

    Exit code 7: problems were found; else 9: the last records are unconfirmed, and were not checked.
    """
    if code := run(_verify(namespace, stream), busy=True):
        raise typer.Exit(code)


async def _verify(namespace: str | None, stream: str) -> ExitCode:
    from bkctl.client.reachability import require_bookies
    from bkctl.streams.check import StreamFinding, check_stream

    whole, checked = True, 0
    unconfirmed: list[StreamFinding] = []
    rows = RowWriter("LogCheckList", _COLUMNS, global_options(), stream=sys.stdout, empty="")
    async with namespace_to_read(namespace) as logs:
        async for segment, records, found in check_stream(logs.store, logs.client, stream, logs.password):
            findings = [finding for finding in found if not finding.is_unconfirmed]
            unconfirmed += (finding for finding in found if finding.is_unconfirmed)
            if findings and whole:
                await require_bookies(logs.client)  # otherwise an unread segment would count as corrupt
            whole, checked = whole and not findings, checked + 1
            rows.write(
                {
                    "segment": segment.number,
                    "state": "failed" if finding.what else "ok",
                    "ledger_id": segment.ledger_id,
                    "records": records,
                    "entry_id": finding.entry_id,
                    "error": finding.what or None,
                    "end_unconfirmed": len(findings) < len(found),
                }
                for finding in findings or [StreamFinding(segment.number, None, "")]
            )
    rows.end()
    for finding in unconfirmed:
        report_unconfirmed(finding.what, namespace, stream)
    if not whole:
        return ExitCode.INTEGRITY
    if unconfirmed:
        return ExitCode.PARTIAL
    note(f"checked {count_of(checked, 'segment')} of stream {stream}: no problems")
    return ExitCode.DONE
