"""`bkctl health`, `events`, `cluster wait-healthy` and `df` beside real bookies, one of which is killed."""

import json
import signal
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster import Cluster
from tests.support.command_line import COMMAND_TIMEOUT_S, CommandLine, interrupted
from tests.support.polling import eventually

pytestmark = pytest.mark.long


def health(bkctl: CommandLine, uri: str) -> tuple[int, dict[str, list[str]]]:
    """Return the exit code and the subjects of each problem, with two codes muted from then on.

    On a busy machine a bookie may also miss the probe's timeout, which `health` correctly reports.
    """
    mutes = "--mute", "JOURNAL_SLOW", "--mute", "AUDITOR_MISSING"
    result = bkctl.run("health", *mutes, "-u", uri, "-o", "json")
    items = [row for row in json.loads(result.stdout)["items"] if row["severity"] != "info"]
    return result.returncode, {row["code"]: row["subjects"] for row in items if not row["muted"]}


class Events:
    """An `events --follow` process, and the file that it writes to."""

    def __init__(self, bkctl: CommandLine, uri: str, path: Path) -> None:
        self.path = path
        with path.open("wb") as out:
            arguments = ("events", "--follow", "--refresh", "0.5", "-u", uri, "-o", "jsonl")
            self.process = bkctl.start(*arguments, stdout=out)
        assert self.process.stderr is not None
        assert self.process.stderr.readline().startswith(b"watching 3 bookies and ")

    def told(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.path.read_text().splitlines()]

    def has(self, kind: str, subject: str) -> bool:
        return (kind, subject) in [(event["kind"], event["subject"]) for event in self.told()]


def test_a_killed_bookie_makes_health_10_and_is_awaited(
    bkctl: CommandLine, uri: str, cluster: Cluster, tmp_path: Path
) -> None:
    eventually(lambda: health(bkctl, uri) == (0, {}), "all is well")
    events = Events(bkctl, uri, tmp_path / "events.jsonl")
    bkctl.items("ledger", "write", "-u", uri, stdin=b"one\n")
    eventually(
        lambda: any(event["kind"] == "ledger_created" for event in events.told()), "the new ledger is told"
    )
    victim = cluster[2]
    victim.kill()
    code, found = health(bkctl, uri)
    its_own = {code for code, bookie_ids in found.items() if victim.name in bookie_ids}
    assert (code, len(its_own & {"BOOKIE_UNREACHABLE", "BOOKIE_LOST"})) == (10, 1)
    eventually(lambda: events.has("bookie_lost", victim.name), "the loss of the bookie is told")
    lost = {"BOOKIE_LOST": [victim.name], "LEDGERS_UNDERREPLICATED": []}
    eventually(lambda: health(bkctl, uri) == (10, lost), "it is lost, and no other")
    capacity = {row["name"]: row["state"] for row in bkctl.items("cluster", "df", "-u", uri)}
    assert capacity == {cluster[0].name: "rw", cluster[1].name: "rw", victim.name: "lost"}

    told = tmp_path / "changes.jsonl"
    with told.open("wb") as out:
        arguments = ("cluster", "wait-healthy", "-u", uri, "--timeout", "100", "-o", "jsonl")
        waiting = bkctl.start(*arguments, stdout=out)
    eventually(lambda: b"BOOKIE_LOST" in told.read_bytes(), "it waits for the lost bookie")
    victim.start()
    waiting.wait(timeout=110)
    changes = [(row["change"], row["code"]) for row in map(json.loads, told.read_text().splitlines())]
    assert waiting.returncode == 0
    assert changes[0] == ("appeared", "BOOKIE_LOST")
    assert ("over", "BOOKIE_LOST") in changes
    eventually(lambda: health(bkctl, uri) == (0, {}), "all is well again")
    eventually(lambda: events.has("bookie_rw", victim.name), "the return of the bookie is told")
    assert interrupted(events.process)[0] == 130


def test_waiting_in_vain_ends_with_124(bkctl: CommandLine, uri: str, cluster: Cluster) -> None:
    cluster[0].kill()
    for timeout_s in ("2", "10", "50"):  # on a slow machine, the first poll may outlast a short timeout
        result = bkctl.run("cluster", "wait-healthy", "-u", uri, "--timeout", timeout_s, "-o", "json")
        assert result.returncode == 124
        if changes := json.loads(result.stdout)["items"]:
            break
    assert changes[0]["change"] == "appeared"


def test_a_bookie_that_is_held_still_is_unreachable_within_the_timeout(
    bkctl: CommandLine, uri: str, cluster: Cluster
) -> None:
    cluster[0].signal(signal.SIGSTOP)
    try:
        result = bkctl.run("health", "-u", uri, "--timeout", "12", "--format", "nagios")
    finally:
        cluster[0].signal(signal.SIGCONT)
    assert result.returncode == 2
    assert result.stdout.startswith(b"BOOKKEEPER CRITICAL - BOOKIE_")


def test_a_closed_pipe_ends_the_event_stream_even_if_nothing_happens(
    bkctl: CommandLine, uri: str, cluster: Cluster
) -> None:
    process = bkctl.start("events", "--follow", "--since", "1h", "--refresh", "0.5", "-u", uri)
    assert process.stdout is not None
    assert process.stdout.readline().startswith(b"TIME")
    process.stdout.close()
    assert process.wait(COMMAND_TIMEOUT_S) == 141


def test_status_is_watched_until_ctrl_c(bkctl: CommandLine, uri: str, cluster: Cluster) -> None:
    process = bkctl.start("cluster", "status", "-w", "--refresh", "0.5", "-u", uri)
    assert process.stdout is not None
    lines = iter(process.stdout.readline, b"")
    assert sum(line.startswith(b"bookies     3: 3 rw") for line in (next(lines) for _ in range(40))) >= 2
    assert interrupted(process)[0] == 130
