"""Runs each command in a fork of the same cluster, so that no count depends on an earlier command."""

import gc
import os
import pickle
import random
import tempfile
import traceback
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.sim.distance.cluster import SIZES, distant_cluster
from tests.sim.distance.link import Link

# A window that starts small adds a few round trips. One for each bookie would add 12, and for each item 20.
GROWTH_MAX = 5
_COMMAND_S_MAX = 150  # in virtual time


class Count(NamedTuple):
    trips: int
    sessions: int
    scans: int
    code: int
    messages: str
    trace: list


def measure(budgets):
    """Return the counts of each command line in `budgets` on the small and on the large cluster."""
    return zip(*(_in_fork(partial(_measure_size, budgets, size)) for size in SIZES), strict=True)


def faults(budget, small, large):
    """Yield each way in which the counts violate a budget."""
    for count in small, large:
        if count.code != budget.code:
            yield f"it exits with {count.code} instead of {budget.code}: {count.messages[-600:]}"
            return
    if max(small.trips, large.trips) > budget.limit:
        yield f"its budget is {budget.limit} round trips"
    if large.trips - small.trips > GROWTH_MAX:
        yield "its round trips grow with the number of items"
    if large.sessions > 1:
        yield f"it opens {large.sessions} sessions"
    if large.scans > budget.scans:
        yield f"it scans the ledgers {large.scans} times"


def _measure_size(budgets, size):
    random.seed(0)
    with tempfile.TemporaryDirectory() as name, distant_cluster(Path(name), size) as cluster:
        gc.freeze()  # a collection in a fork would copy all pages
        files = _read_files(cluster.directory)
        for line, budget in budgets.items():
            (count,) = _in_fork(partial(_count, cluster, line, budget))
            yield count
            _restore_files(cluster.directory, files)


def _count(cluster, line, budget):
    random.seed(0)
    link = Link()
    cluster.loop.call_later(_COMMAND_S_MAX, cluster.loop.stop)
    try:
        for step in budget.before:
            cluster.prepare(step)
        code, out, err = cluster.run(line, link)
    except Exception:
        code, out, err = -1, "", traceback.format_exc()
    yield Count(link.trips, link.sessions, link.scans, code, out[-300:] + err, link.trace)


def _in_fork(generate):
    """Run a generator function in a child process, and yield its values."""
    reading, writing = os.pipe()
    if (pid := os.fork()) == 0:
        try:
            with open(writing, "wb", buffering=0) as pipe:
                for value in generate():
                    pickle.dump(value, pipe)
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(0)
    os.close(writing)
    with open(reading, "rb") as pipe:
        while pipe.peek(1):
            yield pickle.load(pipe)
    os.waitpid(pid, 0)


def _read_files(directory):
    return {path: path.read_bytes() if path.is_file() else None for path in sorted(directory.rglob("*"))}


def _restore_files(directory, files):
    """Restore the files in place, because the bookies have them open."""
    current = _read_files(directory)
    for path in sorted(current.keys() - files.keys(), reverse=True):
        (path.rmdir if path.is_dir() else path.unlink)()
    for path, data in files.items():
        if data is None:
            path.mkdir(exist_ok=True)
        elif current.get(path) != data:
            path.write_bytes(data)
