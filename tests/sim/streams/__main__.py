"""Simulates writers that compete for a stream."""

import sys

from tests.sim.streams.command import SIMULATOR

sys.exit(SIMULATOR.main(__doc__))
