"""Simulates repairs, decommissions and rebalances on unequal, finite disks.

`--replay SEED` prints one trace, with the logs of all processes.
"""

import sys

from tests.sim.space.command import SIMULATOR

sys.exit(SIMULATOR.main(__doc__))
