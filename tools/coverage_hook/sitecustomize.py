"""Measures coverage in every Python process that has this directory on its PYTHONPATH.

coverage.py saves its data at exit, but the tests kill most bookies, and a kill during a save corrupts its
SQLite file. Each process therefore appends new arcs to a log, which `tools.branch_coverage` merges.
This uses internals of coverage.py, so tests/tools/test_branch_coverage.py checks it after an upgrade.
"""

import _thread
import atexit
import marshal
import os
import signal
import subprocess
import sys
import zlib
from contextlib import suppress
from functools import partial, wraps
from importlib.util import find_spec
from time import sleep

_SAVE_INTERVAL_S = 0.1
_INDEX_PROGRAM = "bkctl.storage.rocksdb.worker import main"
_FORK_SERVER = "tests.support.forking.server"
_PACKAGE = os.path.realpath(f"{__file__}/../../../bkctl")


class _ArcLog:
    """Replaces the data file of a coverage.py collector."""

    def __init__(self, collector, directory):
        self._collector, self._directory = collector, directory
        self._saved = {}
        self._start_file()
        os.register_at_fork(after_in_child=self._start_file)
        collector.covdata = self
        collector._activity = lambda: True  # with sys.monitoring, only a function's first call would count

    def _start_file(self):
        self._lock = _thread.RLock()
        self._path = f"{self._directory}/{os.urandom(8).hex()}.arcs"

    def save(self):
        with self._lock, suppress(OSError):  # some tests exhaust the descriptors; the next save catches up
            if any(self._collector.data.copy().values()):
                self._collector.flush_data()

    def save_periodically(self):
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        while True:
            sleep(_SAVE_INTERVAL_S)
            self.save()

    def save_before(self, function):
        @wraps(function)
        def save_and_call(*arguments):
            self.save()
            return function(*arguments)

        return save_and_call

    def add_arcs(self, arcs_by_path):
        new = {path: set(arcs) - self._saved.setdefault(path, set()) for path, arcs in arcs_by_path.items()}
        # Each file's arcs are encoded separately, so that the merge can skip those that it has already seen.
        if record := [(path, marshal.dumps(list(arcs), 2)) for path, arcs in new.items() if arcs]:
            with open(self._path, "ab") as log:
                marshal.dump(zlib.compress(marshal.dumps(record), 1), log)
        for path, arcs in new.items():
            self._saved[path] |= arcs

    def add_file_tracers(self, _tracers):
        """Ignore the names of plugins, because none is used."""


def _measure_index_processes():
    """Start index processes without -S, so that they load this module.

    That slows their start, and the suite starts thousands. It is therefore limited to the tests of indexes.
    """
    start = subprocess.Popen.__init__

    def start_with_site(self, args, *arguments, **options):
        test_file = os.environ.get("PYTEST_CURRENT_TEST", "").partition("::")[0]
        if ("rocksdb" in test_file or "index" in test_file) and _INDEX_PROGRAM in str(args):
            args = [word for word in args if word != "-S"]
        start(self, args, *arguments, **options)

    subprocess.Popen.__init__ = start_with_site


def _start(directory):
    command = " ".join(sys.orig_argv)
    if "sys.modules" in command or "importtime" in command:
        return  # the start-up tests would see the modules that coverage.py imports
    import coverage

    measurement = coverage.Coverage(data_file=None, config_file=False, branch=True, include=f"{_PACKAGE}/*")
    measurement.start()
    log = _ArcLog(measurement._collector, directory)
    atexit.register(log.save)
    os._exit, os.execve, os.kill = map(log.save_before, (os._exit, os.execve, os.kill))
    _measure_index_processes()
    if _INDEX_PROGRAM in command:  # it is killed immediately after its last response
        from bkctl.storage.rocksdb import worker

        worker.send = log.save_before(worker.send)
    elif "PYTEST_CURRENT_TEST" in os.environ:  # a test has started this process, and may kill it
        start_saving = partial(_thread.start_new_thread, log.save_periodically, ())
        start_saving()
        if _FORK_SERVER in command:  # a thread does not survive a fork
            os.register_at_fork(before=log.save, after_in_child=start_saving)


if "TEST_COVERAGE_DIR" in os.environ and find_spec("coverage"):  # some tests create a virtual environment
    _start(os.environ["TEST_COVERAGE_DIR"])
