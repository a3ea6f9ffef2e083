"""`bkctl ledger diagnose`: explains why a ledger cannot be opened, closed, written or read."""

from collections.abc import Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli.arguments import LedgerArgument, PasswordFile, parse_ledger_id, read_password
from bkctl.cli.context import metadata_uri
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import Output, global_options
from bkctl.cli.render import Column, Row, emit, print_line
from bkctl.cli.rows.options import has_row_options
from bkctl.cli.shared.symbols import status_symbol
from bkctl.filters.quantities import parse_duration_s
from bkctl.runtime.connection_errors import not_responding
from bkctl.runtime.text import count_of, one_line
from bkctl.types import LedgerId, state_name

if TYPE_CHECKING:
    from bkctl.inspection.diagnosis import Diagnosis, DiagnosisFinding
    from bkctl.inspection.facts import LedgerFacts, ReplicaSurvey

_COLUMNS = [
    Column("ledger_id"),
    Column("verdict"),
    Column("state"),
    Column("summary"),
    Column("next_command"),
    Column("loss_command", wide=True),
    Column("stream", wide=True, text=lambda owner: owner["stream"]),
    Column("can_read"),
    Column("can_recover"),
    Column("can_write"),
    Column("last_entry_id"),
    Column("findings", text=lambda found: ",".join(each["code"] for each in found)),
    Column("bookies", text=lambda found: ",".join(each["bookie_id"] for each in found)),
    Column("mark", text=str),
    Column("action", wide=True),
]

_NO_ANSWER = {
    "limbo": "may have lost entries",
    "error": "responds with an error",
}


def diagnose(
    ledger: LedgerArgument,
    watch: Annotated[
        str,
        typer.Option(
            "--observe",
            metavar="DURATION",
            help="Time between two checks of an unclosed ledger, to detect an active writer: 2s, "
            "500ms, 1m; 0 checks once.",
        ),
    ] = "2s",
    password_file: PasswordFile = None,
) -> None:
    """Explain why a ledger cannot be opened, closed, written or read.

    `bkctl ledger diagnose 42`
    `bkctl ledger diagnose 42 --observe 30s`
    `bkctl ledger diagnose 42 -o json`

    The command reads the metadata and queries each bookie of the ledger for its state and its entries. It
    reports whether enough bookies can be fenced, whether every entry can be read, which bookies must return,
    whether the ledger is being written or repaired, and what to do next. It changes nothing and does not
    fence the ledger. The verdict is one of HEALTHY, WRITER_ALIVE, WRITER_UNKNOWN (the ledger is open, and no
    entry was added during the check), BOOKIES_DOWN, REPLICAS_MISSING, WRITE_BLOCKED, IMPORT_UNFINISHED,
    RECOVERY_RUNNING, RECOVERY_NEEDED, ENTRIES_UNREACHABLE, RECOVERY_BLOCKED, ENTRIES_LOST, METADATA_DAMAGED,
    NO_BOOKIE_REACHABLE (no bookie of the cluster responds to this machine).

    To find corrupt entries, it reads up to 32 MiB of the ledger. 'bkctl ledger verify' reads all of it.

    Exit code 0: one of the first three verdicts; 7: replicas, entries or metadata are lost or corrupt; 10:
    any other verdict.
    """
    from bkctl.inspection import diagnosis

    ledger_id, watch_s = parse_ledger_id(ledger), parse_duration_s(watch)
    facts = run(_facts(metadata_uri(), ledger_id, read_password(password_file), watch_s))
    found = _advise_start(facts, diagnosis.diagnose(facts))
    if global_options().output in (None, Output.TABLE, Output.WIDE) and not has_row_options():
        for line in _lines(facts, found):
            print_line(line)
    else:
        emit("LedgerDiagnosis", [_row(facts, found)], _COLUMNS)
    if found.verdict in diagnosis.INTEGRITY_CODES:
        raise typer.Exit(ExitCode.INTEGRITY)
    if found.verdict not in diagnosis.HEALTHY_CODES:
        raise typer.Exit(ExitCode.UNHEALTHY)


def _advise_start(facts: "LedgerFacts", found: "Diagnosis") -> "Diagnosis":
    """Advise starting bookies that are merely stopped on this machine, instead of giving up their entries."""
    from bkctl.localcluster.stopped import find_stopped

    bookies = [] if facts.survey is None else _bookies(facts.survey)
    stopped = find_stopped(
        metadata_uri(), [each["bookie_id"] for each in bookies if each["answer"] == "silent"]
    )
    if stopped is None:
        return found
    is_cause = not set(found.findings[0].bookies).isdisjoint(stopped.bookie_ids)
    if is_cause or (found.loss_command is not None and found.next_command == found.loss_command):
        found = replace(found, next_command=str(stopped.command), action=None)
    return replace(found, loss_command=None)


async def _facts(uri: str, ledger_id: LedgerId, password: bytes | None, watch_s: float) -> "LedgerFacts":
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.inspection.gather import gather_facts

    async with await BookKeeper.connect(uri) as client:
        return await gather_facts(client, ledger_id, password=password, watch_s=watch_s)


# -- rows ------------------------------------------------------------------------------------------


def _row(facts: "LedgerFacts", found: "Diagnosis") -> Row:
    survey = facts.survey
    return {
        "ledger_id": facts.ledger_id,
        "verdict": found.verdict.value,
        "state": None if survey is None else state_name(survey.metadata),
        "summary": found.summary,
        "next_command": found.next_command,
        "loss_command": found.loss_command,
        "stream": None
        if facts.stream is None
        else facts.stream._asdict() | {"subscribers": list(facts.stream.subscribers)},
        "can_read": found.can_read,
        "can_recover": found.can_recover,
        "can_write": found.can_write,
        "last_entry_id": None if survey is None else survey.last_entry_id,
        "moved": facts.moved,
        "findings": [_finding(finding) for finding in found.findings],
        "bookies": [] if survey is None else [*_bookies(survey)],
        "mark": None
        if facts.mark is None
        else {"missing": list(facts.mark.missing), "worker": facts.mark.worker},
        "action": found.action,
    }


def _finding(finding: "DiagnosisFinding") -> dict[str, Any]:
    return {
        "code": finding.code.value,
        "text": finding.text,
        "bookies": list(finding.bookies),
        "entries": finding.entries,
        "ranges": [list(entries) for entries in finding.ranges],
    }


def _bookies(survey: "ReplicaSurvey") -> Iterator[dict[str, Any]]:
    last_ensemble = survey.metadata.last_segment.ensemble
    for bookie_id, status in survey.statuses.items():
        own = [r for r in survey.replicas if r.bookie_id == bookie_id]
        reported = [r for r in own if r.found is not None]
        yield {
            "bookie_id": bookie_id,
            "registered": status.registered,
            "answer": status.response.value,
            "last_ensemble": bookie_id in last_ensemble,
            "lac": status.lac,
            "last_entry_id": status.last_entry_id,
            "fenced": status.fenced,
            "expected": sum(r.expected for r in own),
            "missing": sum(r.missing or 0 for r in reported) if reported else None,
            "error": status.error,
        }


# -- text output -----------------------------------------------------------------------------------


def _lines(facts: "LedgerFacts", found: "Diagnosis") -> Iterator[str]:
    from bkctl.inspection.diagnosis import HEALTHY_CODES
    from bkctl.streams.owners import describe_streams

    if facts.survey is not None:
        yield from _ledger_lines(facts.survey, only_metadata=facts.unreachable is not None)
        if facts.stream is not None:
            yield f"it belongs to {one_line(describe_streams([facts.stream]))}"
        yield ""
    for finding in found.findings:
        sign = "info" if finding.code in HEALTHY_CODES else "problem"
        yield f"{status_symbol('ok' if finding.code == 'HEALTHY' else sign)} {one_line(finding.text)}"
    yield ""
    if found.action:
        yield f"to do: {one_line(found.action)}"
    yield f"verdict: {found.verdict.value}"
    yield f"next: {found.next_command or 'nothing to do'}"
    if found.loss_command not in (None, found.next_command):
        yield f"if the data is permanently lost: {one_line(found.loss_command or '')}"


def _ledger_lines(survey: "ReplicaSurvey", *, only_metadata: bool) -> Iterator[str]:
    metadata = survey.metadata
    sizes = f"{metadata.ensemble_size}/{metadata.write_quorum_size}/{metadata.ack_quorum_size}"
    end = "last entry" if metadata.closed else "last add confirmed"
    last = "unknown" if only_metadata and not metadata.closed else survey.last_entry_id
    yield (
        f"ledger {survey.ledger_id}: {state_name(metadata)}, {end} {last}, E/Qw/Qa {sizes},"
        f" {count_of(len(metadata.segments), 'segment')}"
    )
    for bookie in _bookies(survey):
        words = [bookie["registered"]]
        if bookie["lac"] is not None:
            # a closed ledger's end is in its metadata
            confirmed = "" if metadata.closed else f"LAC {bookie['lac']}, "
            words.append(f"{confirmed}last entry {bookie['last_entry_id']}")
        elif bookie["answer"] != "silent":
            words.append(_NO_ANSWER[bookie["answer"]])
        if bookie["fenced"]:
            words.append("fenced")
        if bookie["missing"] is None:
            words.append("replicas unknown")
        else:
            words.append(f"{bookie['expected'] - bookie['missing']:,} of {bookie['expected']:,} replicas")
        if bookie["answer"] == "silent" and not only_metadata:
            words.append(not_responding(survey.statuses[bookie["bookie_id"]].reason))
        role = "" if bookie["last_ensemble"] else " (earlier ensemble)"
        yield f"  {one_line(bookie['bookie_id'])}{role}: {', '.join(words)}"
