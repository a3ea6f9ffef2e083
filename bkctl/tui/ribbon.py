"""Renders a ledger's replicas as a ribbon: one line per bookie, with buckets of entries from left to right.

    █  all expected entries are present    ▒  some are missing    ✗  all are missing
    ?  the bookie did not respond          ·  none are expected   ░  newer than its response

This module converts bucket counts to characters, and performs no I/O.
"""

from collections.abc import Sequence

from rich.text import Text

from bkctl.monitoring.snapshot import LedgerView, ReplicaView
from bkctl.tui import numbers
from bkctl.tui.palette import Palette

WHOLE, PART, NONE, UNKNOWN, NEWER, ABSENT = "█", "▒", "✗", "?", "░", "·"


def cells(replica: ReplicaView, width: int) -> str:
    """Return one character for each column, which may cover several buckets or a part of one."""
    expected, present = replica.expected, replica.present.value
    if not expected or width <= 0:
        return ABSENT * max(width, 0)
    characters = []
    for column in range(width):
        first = column * len(expected) // width
        end = max((column + 1) * len(expected) // width, first + 1)
        if not any(expected[first:end]):
            characters.append(ABSENT)
        elif present is None:
            characters.append(UNKNOWN)
        elif first >= len(present):
            characters.append(NEWER)
        else:
            end = min(end, len(present))
            characters.append(_character(sum(expected[first:end]), sum(present[first:end])))
    return "".join(characters)


def _character(should: int, has: int) -> str:
    return WHOLE if has >= should else NONE if has == 0 else PART


def ribbon(replica: ReplicaView, width: int, palette: Palette) -> Text:
    """Render the coloured ribbon of one bookie."""
    styles = {
        WHOLE: palette.ok,
        PART: palette.warning,
        NONE: palette.error,
        UNKNOWN: palette.muted,
        NEWER: palette.ok,
        ABSENT: palette.muted,
    }
    text = Text()
    for character in cells(replica, width):
        text.append(character, styles[character])
    return text


def ruler(view: LedgerView, width: int) -> str:
    """Render a tick at the start of each segment, with its first entry if that fits: `|0     |120`."""
    entries = view.last_entry_id + 1
    line = [" "] * width
    free_from = 0
    for segment in view.segments:
        at = segment.first_entry_id * width // max(entries, 1)
        if at >= width:
            continue
        line[at] = "|"
        label = str(segment.first_entry_id)
        if at + 1 >= free_from and at + 1 + len(label) <= width:
            line[at + 1 : at + 1 + len(label)] = label
            free_from = at + len(label) + 2
    return "".join(line)


def replica_counts(replica: ReplicaView) -> tuple[int, int] | None:
    """Return the numbers of stored and of expected entries on a bookie, or None if they are unknown."""
    present: Sequence[int] | None = replica.present.value
    if present is None:
        return None
    # Entries that were added after the bookie's response do not count as missing.
    return sum(present), sum(replica.expected[: len(present)])


def replica_counts_text(replica: ReplicaView, palette: Palette) -> Text:
    """Render how many entries a bookie lacks, or `all` if it has every expected entry.

    `+30` means that all of its 30 entries are beyond the LAC.
    """
    found = replica_counts(replica)
    if found is None:
        return Text("-", palette.muted)
    has, should = found
    if should == 0 and replica.beyond_lac:
        return Text(f"+{numbers.count(replica.beyond_lac)}", palette.warning)
    if should == 0:  # any expected entries are newer than the bookie's response
        return Text("-" if any(replica.expected) else "none", palette.muted)
    style = palette.ok if has >= should else palette.error if has == 0 else palette.warning
    text = "all" if has >= should else f"-{numbers.count(should - has)}"
    return Text(text, style)
