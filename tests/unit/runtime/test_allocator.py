"""The number of glibc's malloc arenas, as malloc_stats(3) reports it."""

import os
import platform
import subprocess
import sys

import pytest

PROGRAM = """
import ctypes, threading
from bkctl.runtime.allocator import use_one_malloc_arena
use_one_malloc_arena()
thread = threading.Thread(target=bytearray, args=(10_000,))
thread.start()
thread.join()
ctypes.CDLL(None).malloc_stats()
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has these arenas")
@pytest.mark.parametrize(
    ("variables", "arenas"),
    [({}, 1), ({"MALLOC_ARENA_MAX": "4"}, 2), ({"GLIBC_TUNABLES": "glibc.malloc.arena_max=4"}, 2)],
)
def test_threads_share_an_arena_unless_the_operator_sets_a_limit(variables, arenas, monkeypatch):
    for name in ("MALLOC_ARENA_MAX", "GLIBC_TUNABLES", "TEST_COVERAGE_DIR"):  # coverage starts a thread
        monkeypatch.delenv(name, raising=False)
    command = [sys.executable, "-c", PROGRAM]
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=True)
    assert done.stderr.count("Arena ") == arenas
