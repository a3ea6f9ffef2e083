"""`bkctl events`: past events from the metadata store, and new ones."""

import json
import time
from pathlib import Path
from typing import Any

import pytest

from bkctl.errors import BadInputError
from bkctl.filters.quantities import parse_since
from bkctl.monitoring.snapshot import BookieState, Replication
from bkctl.runtime.timestamps import iso_time
from bkctl.types import LedgerId, MetadataState
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.fake_cluster import FakeMonitoredCluster
from tests.unit.cli.health_fixtures import cluster
from tests.unit.cli.metadata_fixtures import create_ledgers
from tests.unit.cli.results import items_of_kind
from tests.unit.monitoring.fake_source import bookie_id, ledger
from tests.unit.tui.recorded import record

__all__ = ["cluster"]  # fixtures
pytestmark = pytest.mark.slow

ONE, TWO = bookie_id(0), bookie_id(1)
DETAILS = ("user", "host", "reason", "result")
FOLLOW = ("events", "--follow", "--refresh", "0.5", "-o", "jsonl")


def told(bkctl: Bkctl, *arguments: str) -> list[dict[str, Any]]:
    return items_of_kind(bkctl("events", "-o", "json", *arguments), "EventList")


def test_a_new_cluster_has_no_events(bkctl: Bkctl, uri: str) -> None:
    assert told(bkctl, "-u", uri) == []
    assert "has nothing since then" in bkctl("events", "-u", uri).err


def test_the_creation_of_ledgers_is_reported_since_then(bkctl: Bkctl, uri: str) -> None:
    one, two = create_ledgers(uri, [MetadataState.OPEN, MetadataState.CLOSED])  # with a time in 2023
    ensemble = "10.0.0.1:3181, 10.0.0.2:3181, 10.0.0.3:3181"
    assert told(bkctl, "-u", uri, "--since", "2023-11-14T22:13:20Z") == [
        {
            "time": "2023-11-14T22:13:20.123Z",
            "severity": "info",
            "kind": "ledger_created",
            "subject": str(ledger_id),
            "text": f"now {state}, on {ensemble}",
        }
        | dict.fromkeys(DETAILS)
        for ledger_id, state in ((one, "OPEN"), (two, "CLOSED"))
    ]
    assert told(bkctl, "-u", uri, "--since", "2023-11-14T22:13:21Z") == []
    assert told(bkctl, "-u", uri) == []


def test_a_list_without_some_ledgers_is_incomplete(
    bkctl: Bkctl, uri: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    create_ledgers(uri, [MetadataState.OPEN] * 3)
    monkeypatch.setattr("bkctl.monitoring.past_events.LEDGERS_MAX", 2)
    words = ("events", "-q", "-u", uri, "--since", "2023-01-01T00:00:00Z")
    result = bkctl(*words)
    assert (result.code, "only the 2 newest ledgers" in result.err) == (9, True)
    assert bkctl(*words, "--no-ledgers").code == 0


def test_what_happens_is_reported_as_it_is_seen(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    source = cluster.source
    source.ledgers[LedgerId(1)] = ledger((0, 1))

    def happen(look: int) -> None:
        if look == 3:
            source.stop(1)
            source.ledgers[LedgerId(2)] = ledger((0, 2))
        if look == 4:
            source.set_state(1, BookieState.LOST)
            source.ledgers[LedgerId(1)] = ledger((0, 1), state=MetadataState.CLOSED, last_entry_id=3)
        if look == 5:
            source.underreplication = Replication(auditor=bookie_id(0), audited=True, mark_count=2)
            del source.ledgers[LedgerId(1)]
        if look == 6:
            source.fails.clear()
            source.set_state(1, BookieState.WRITABLE)

    cluster.before_look = happen
    result = bkctl(*FOLLOW, "--limit", "7", "--timeout", "60")
    assert result.code == 0, result.out
    events = [json.loads(line) for line in result.out.splitlines()]
    assert sorted((event["kind"], event["subject"]) for event in events) == sorted(
        [
            ("bookie_down", TWO),
            ("ledger_created", "2"),
            ("bookie_lost", TWO),
            ("ledger_closed", "1"),
            ("ledgers_marked", ""),
            ("ledger_deleted", "1"),
            ("bookie_rw", TWO),
        ]
    )
    assert [event["time"] for event in events] == sorted(event["time"] for event in events)
    assert set(events[0]) == {"time", "severity", "kind", "subject", "text", *DETAILS}
    assert result.err == "watching 3 bookies and 1 ledger; Ctrl-C ends it\n"
    assert events[0]["time"] > iso_time(cluster.clock.now_ms - 60_000)
    assert cluster.source.closed


@pytest.mark.system
def test_a_recording_reports_what_happened(bkctl: Bkctl, tmp_path: Path) -> None:
    record(tmp_path / "night.jsonl")
    events = told(bkctl, "--replay", f"{tmp_path}/night.jsonl")
    assert [event["kind"] for event in events if event["kind"] != "ledger_created"] == [
        "bookie_ro",
        "disk_nearly_full",
        "directory_full",
        "bookie_down",
        "ensemble_changed",
        "ensemble_changed",
        "bookie_lost",
        "ledgers_marked",
        "replication_blocked",
        "ledgers_repaired",
    ]
    last = events[-1]
    assert last["text"] == "7 ledgers are still under-replicated"
    assert told(bkctl, "--replay", f"{tmp_path}/night.jsonl", "--since", last["time"]) == [last]


def test_following_begins_with_now_unless_asked_for_the_past(bkctl: Bkctl, uri: str) -> None:
    create_ledgers(uri, [MetadataState.OPEN])
    only_new = bkctl(*FOLLOW, "-u", uri, "--timeout", "1")
    assert (only_new.code, only_new.out) == (124, "")
    both = bkctl(*FOLLOW, "-u", uri, "--since", "2023-01-01T00:00:00Z", "--limit", "1")
    assert both.code == 0
    assert [json.loads(line)["kind"] for line in both.out.splitlines()] == ["ledger_created"]


def test_events_are_filtered_like_all_rows(bkctl: Bkctl, uri: str) -> None:
    create_ledgers(uri, [MetadataState.OPEN] * 3)
    since = ("--since", "2023-01-01")
    assert len(told(bkctl, "-u", uri, *since, "--filter", "subject=1")) == 1
    assert len(told(bkctl, "-u", uri, *since, "--limit", "2")) == 2


@pytest.mark.parametrize(
    ("arguments", "code", "words"),
    [
        (("--since", "yesterday"), 2, "'yesterday' is not a valid time"),
        (("--since", "5y"), 2, "'5y' is not a duration"),
        (("--follow", "--refresh", "0.1"), 2, "refresh"),
        (("--replay", "nowhere.jsonl"), 2, "no recording at nowhere.jsonl"),
        (("--replay", "nowhere.jsonl", "--follow"), 2, "exclude each other"),
        (("-u", "sqlite:///nonexistent/m.db"), 3, "no metadata store"),
        (("--follow", "-u", "sqlite:///nonexistent/m.db"), 3, "no metadata store"),
    ],
)
def test_what_cannot_be_done_is_refused_in_one_line(
    bkctl: Bkctl, arguments: tuple[str, ...], code: int, words: str
) -> None:
    result = bkctl("events", *arguments)
    assert (result.code, words in result.err, result.err.count("\n"), result.out) == (code, True, 1, "")


@pytest.mark.parametrize(
    ("text", "expected_ms"),
    [
        ("90s", 1_000_000_000 - 90_000),
        ("2H", 1_000_000_000 - 7_200_000),
        ("1w", 1_000_000_000 - 604_800_000),
        ("1970-01-02T00:00:00Z", 86_400_000),
        ("1970-01-02T01:00:00+01:00", 86_400_000),
        ("1970-01-02", 86_400_000),
    ],
)
def test_moments(text: str, expected_ms: int) -> None:
    assert parse_since(text, 1_000_000_000) == expected_ms


@pytest.mark.parametrize("text", ["", "5", "h", "-5m", "5y", "9999999d", "5 m"])
def test_invalid_moments_are_rejected(text: str) -> None:
    with pytest.raises(BadInputError, match=r"is not a valid time|a duration"):
        parse_since(text, 0)


def test_a_moment_without_a_zone_is_utc(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "America/New_York")
    time.tzset()
    try:
        assert parse_since("1970-01-02T00:00:00", 0) == 86_400_000
    finally:
        monkeypatch.undo()
        time.tzset()
