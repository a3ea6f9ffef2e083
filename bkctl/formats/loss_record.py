"""The record of what an operator has given up in a ledger, stored in the ledger's custom metadata.

The value of the key `bkctl.givenUp` is ASCII text with one line for each decision:

    entries TIME RUN...    these entries had no intact replica; a run is FIRST-LAST or FIRST-LAST/STEP
    end TIME               the ledger was closed although later entries may have been acknowledged

TIME is in milliseconds since the epoch. Lines that cannot be parsed are ignored, so a corrupt record gives up
nothing. Apache BookKeeper preserves custom metadata and does not interpret it.

The record only explains and excuses entries that cannot be read. Reads and re-replication still use an intact
replica if one turns up. That makes it safe to join runs when the record reaches its size limit.
"""

import re
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import NamedTuple

from bkctl.formats.entry_set import EntrySet, step_of
from bkctl.types import LedgerMetadata

KEY = "bkctl.givenUp"
RUNS_MAX = 1_000  # of all decisions together: about 45 kB at worst
DECISIONS_MAX = 20

_BYTES_MAX = 128 << 10
_LINE = re.compile(rb"(entries|end) ([0-9]{1,14})((?: [-/0-9]{3,50})*)")
_RUN = re.compile(rb"([0-9]{1,19})-([0-9]{1,19})(?:/([0-9]{1,9}))?")


class Decision(NamedTuple):
    """The entries that an operator gave up at one time."""

    time_ms: int
    entries: EntrySet


@dataclass(frozen=True, slots=True)
class LossRecord:
    """The decisions about one ledger, oldest first. `end_ms` is set if its unknown end was given up."""

    step: int
    decisions: tuple[Decision, ...] = ()
    end_ms: int | None = None

    @classmethod
    def of(cls, metadata: LedgerMetadata) -> "LossRecord":
        """Return the record of a ledger, which is empty if nothing was given up."""
        step, decisions, end_ms = step_of(metadata), [], None
        value = metadata.custom_metadata.get(KEY, b"")
        for line in value.split(b"\n")[: DECISIONS_MAX + 1] if len(value) <= _BYTES_MAX else ():
            if (match := _LINE.fullmatch(line)) is None:
                continue
            runs = [_RUN.fullmatch(word) for word in match[3].split()]
            if match[1] == b"end":
                end_ms = int(match[2])
            elif all(run and int(run[3] or 1) == step for run in runs):
                entries = EntrySet(step, ((int(run[1]), int(run[2])) for run in runs if run))
                decisions.append(Decision(int(match[2]), entries))
        return cls(step, tuple(decisions), end_ms)

    @property
    def entries(self) -> EntrySet:
        """All entries that were given up."""
        return EntrySet(self.step, (run for decision in self.decisions for run in decision.entries.runs))

    def with_entries(self, entries: EntrySet, time_ms: int) -> "LossRecord":
        """Add a decision. Beyond the size limit, all decisions are joined under the newest date."""
        if not (new := entries - self.entries):
            return self
        decisions = (*self.decisions, Decision(time_ms, new))
        if len(decisions) > DECISIONS_MAX or sum(len(each.entries.runs) for each in decisions) > RUNS_MAX:
            decisions = (Decision(time_ms, (self.entries | new).coarsened(RUNS_MAX)),)
        return replace(self, decisions=decisions)

    def with_end(self, time_ms: int) -> "LossRecord":
        return replace(self, end_ms=time_ms)

    def stored_in(self, metadata: LedgerMetadata) -> LedgerMetadata:
        """Return `metadata` with this record. Metadata format 1 cannot store it and stays unchanged."""
        if metadata.format_version == 1 or self == LossRecord.of(metadata):
            return metadata
        step = f"/{self.step}" if self.step > 1 else ""
        lines = [
            " ".join([f"entries {time_ms}", *(f"{first}-{last}{step}" for first, last in entries.runs)])
            for time_ms, entries in self.decisions
        ]
        if self.end_ms is not None:
            lines.append(f"end {self.end_ms}")
        return replace(metadata, custom_metadata={**metadata.custom_metadata, KEY: "\n".join(lines).encode()})

    def explain(self, entry_id: int) -> str | None:
        """Describe the decision that gave up an entry, or return None if there is none."""
        return next((_describe(each) for each in self.decisions if entry_id in each.entries), None)

    def explain_end(self, last_entry_id: int) -> str | None:
        """Describe the decision that gave up the ledger's end, or return None if there is none."""
        if self.end_ms is None:
            return None
        after = f"entries after {last_entry_id}" if last_entry_id >= 0 else "entries"
        return f"its end was unknown, and any {after} were {_given_up(self.end_ms)}"

    def explain_all(self, last_entry_id: int) -> list[str]:
        end = self.explain_end(last_entry_id)
        return [*map(_describe, self.decisions), *([end] if end else [])]


def has_loss_record(metadata: LedgerMetadata) -> bool:
    """Return whether an operator has given up anything in the ledger."""
    return KEY in metadata.custom_metadata


def _describe(decision: Decision) -> str:
    verb = "was" if decision.entries.count == 1 else "were"
    return f"{decision.entries} had no intact replica and {verb} {_given_up(decision.time_ms)}"


def _given_up(time_ms: int) -> str:
    return f"given up by an operator on {datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%d %H:%M UTC}"
