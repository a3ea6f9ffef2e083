"""Simulates random sequences of administrative operations.

`--replay SEED` prints one trace, after removing the steps that a failure does not need.
"""

import sys

from tests.sim.operator.command import SIMULATOR

sys.exit(SIMULATOR.main(__doc__))
