"""Simulates disk faults.

A seed is one round of faults, and up to 20 consecutive seeds share a cluster. A failure therefore names a
range of seeds, which `--replay FIRST:END` reduces and prints with the bookies' logs.
"""

import sys

from tests.sim.disks.command import SIMULATOR

sys.exit(SIMULATOR.main(__doc__))
