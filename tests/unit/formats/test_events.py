"""The bounds and the format of the history's nodes."""

import random

import pytest

from bkctl.errors import CorruptDataError
from bkctl.formats import events as fmt
from bkctl.formats.events import Event, HistoryNode, Report, Severity, Topic, Transition


def event(time_ms, kind="bookie_ro", subject="b1", text="x" * 400):
    return Event(time_ms, Severity.WARNING, kind, subject, text)


@pytest.mark.slow
def test_a_frequent_event_evicts_only_its_predecessors():
    node, rare = HistoryNode(), [event(0, subject="b2"), event(1, "bookie_crashed")]
    for each in [*rare, *(event(number * fmt.WINDOW_MS) for number in range(1, 200))]:
        assert node.add(Report(each), each.time_ms)
    assert len(fmt.encode(node)) <= fmt.NODE_BYTES_MAX
    assert [*node.events[:2], node.events[-1]] == [*rare, each]


def test_a_flapping_state_stops_changing_the_node_until_the_next_window():
    def flap(time_ms, mode):
        report = Report(event(time_ms, f"bookie_{mode}"), Transition(Topic.REGISTRATION, "b1", mode))
        return node.add(report, time_ms)

    node = HistoryNode()
    assert sum(flap(n, ("ro", "rw")[n % 2]) for n in range(1000)) == 2 * fmt.BURST_MAX
    assert sum(each.kind == "events_suppressed" for each in node.events) == 2
    assert node.add(Report(event(1000, "bookie_crashed")), 1000)
    assert flap(fmt.WINDOW_MS, "ro")


def test_repeated_and_outdated_reports_change_nothing():
    node, lost = HistoryNode(), Transition(Topic.REGISTRATION, "b1", "lost")
    assert node.add(Report(event(1), lost), 1)
    assert not node.add(Report(event(1)), 2)
    assert not node.add(Report(event(2), lost), 2)
    assert not node.add(Report(event(3), lost._replace(new="ro", old="rw")), 3)


def test_any_text_is_stored_within_the_limit():
    node = HistoryNode()
    node.add(Report(event(1, text='"\n\x1b[red]\udcff' * 100_000)), 1)
    assert fmt.decode(fmt.encode(node)) == node
    assert node.events[0].text.startswith('"\n\x1b[red]?')


@pytest.mark.parametrize("data", [b"", b"[]", b"[" * 9999, b'{"events":[1]}', b" " * 70_000], ids=len)
def test_invalid_nodes_are_corrupt(data):
    with pytest.raises(CorruptDataError):
        fmt.decode(data)


@pytest.mark.slow
def test_a_mutated_node_is_corrupt_or_usable():
    node, rng = HistoryNode(), random.Random(1)
    node.add(Report(event(1, text="x"), Transition(Topic.MARKERS, "", "present")), 1)
    for _ in range(3000):
        data = bytearray(fmt.encode(node))
        start = rng.randrange(len(data))
        data[start : start + rng.randrange(12)] = rng.choice([b"", b"null", b"[]", b"{}", b"1e999", b"\xff"])
        try:
            found = fmt.decode(bytes(data))
        except CorruptDataError:
            continue
        assert found.add(Report(event(2)), 2)
