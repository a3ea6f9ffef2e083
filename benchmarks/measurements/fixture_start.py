"""Compares the start of a temporary cluster of three bookies with that of one `bkctl bookie start`.

Each run uses a new interpreter and an empty directory. The cluster's time includes its imports.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time

from tests.support.ports import free_port

_FIXTURE = """
import time, pytest
began = time.monotonic()
from bkctl.testing import BlockingTemporaryCluster
with BlockingTemporaryCluster():
    print(time.monotonic() - began)
"""


def _bookie_s() -> float:
    command = [sys.executable, "-m", "bkctl", "bookie", "start", "--standalone", "--port", str(free_port())]
    with tempfile.TemporaryDirectory() as directory:
        homes = {f"XDG_{kind}_HOME": directory for kind in ("CACHE", "CONFIG", "DATA", "STATE")}
        began = time.monotonic()
        with subprocess.Popen(
            command, env=os.environ | homes, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
        ) as bookie:
            assert any(line.startswith(b"ready ") for line in bookie.stdout), "the bookie did not start"
            took_s = time.monotonic() - began
            bookie.terminate()
    return took_s


def _fixture_s() -> float:
    return float(subprocess.check_output([sys.executable, "-c", _FIXTURE]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=9)
    runs = [(_bookie_s(), _fixture_s()) for _ in range(parser.parse_args().runs)]
    bookie_s, fixture_s = map(statistics.median, zip(*runs, strict=True))
    print(
        f"one bookie {bookie_s:.2f} s, the fixture {fixture_s:.2f} s, ratio {fixture_s / bookie_s:.2f}"
        f" (medians of {len(runs)} runs, {len(os.sched_getaffinity(0))} cores, load {os.getloadavg()[0]:.1f})"
    )


if __name__ == "__main__":
    main()
