"""Words the results of `ledger create`, `fence`, `recover` and `delete` for a terminal."""

from bkctl.cli.render import Row
from bkctl.cli.shared.ledger_rows import quorums_text
from bkctl.runtime.text import count_of, strip_bookie_prefix


def created(row: Row) -> str:
    bookies = ", ".join(row["segments"][0]["ensemble"])
    return f"{_subject(row)}: created with E/Qw/Qa {quorums_text(row)} on {bookies}"


def fenced(row: Row) -> str:
    if row["state"] == "CLOSED":
        return f"{_subject(row)}: {_end(row)}"
    lacs = row["lac_by_bookie"].values()
    position = f" at LAC {max(lacs)}" if lacs else ""
    return f"{_subject(row)}: fenced{position}; not closed{_bookie_errors(row)}"


def recovered(row: Row) -> str:
    count = row["entries_rewritten"]
    rewritten = f"; {count_of(count, 'entry')} rewritten" if count else ""
    return f"{_subject(row)}: {_end(row)}{rewritten}{_bookie_errors(row)}"


def deleted(row: Row) -> str:
    return f"{_subject(row)}: deleted"


def _subject(row: Row) -> str:
    kind = "node" if isinstance(row["ledger_id"], str) else "ledger"
    return f"{kind} {row['ledger_id']}" + (f" of stream {row['stream']}" if row.get("stream") else "")


def _end(row: Row) -> str:
    last = row["last_entry_id"]
    return f"closed at entry {last}" if last >= 0 else "closed without entries"


def _bookie_errors(row: Row) -> str:
    errors = row["errors"].items()
    return "".join(f"; {bookie_id}: {strip_bookie_prefix(error, bookie_id)}" for bookie_id, error in errors)
