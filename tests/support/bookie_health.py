"""Runs the health checks on the first statistics message of in-process bookies, as `bkctl health` does."""

from bkctl.admin.rpc.stats import StatsFeed
from bkctl.monitoring.health_checks import find_problems
from bkctl.monitoring.snapshot import Bookie, BookieState, Reading, Snapshot
from bkctl.monitoring.sources.rpc import statistics_of


def reported_by(server):
    return statistics_of(StatsFeed(server).next(), version="", rates=False)


def problems_of(server, peers=()):
    """Return the text of each of the server's problems, by code."""
    bookies = tuple(
        Bookie(each.bookie_id, BookieState.WRITABLE, statistics=Reading(reported_by(each), 0))
        for each in {server, *peers}
    )
    problems = find_problems(Snapshot(0, 0, bookies=bookies))
    return {each.code: each.text for each in problems if each.subject == server.bookie_id}
