"""Values that the records of several command groups use."""

from operator import methodcaller

from tests.commands.record import Exempt, TestedIn, Trips, Undo, WithoutBookies

ASKS = "prompt"  # the command describes the change and asks for confirmation

# What `undo` restores.
ALL = Undo("everything")
UNCOLLECTED = Undo("everything, within the grace period")
NAMED = Undo("the old bookie, if it is running and still has the replicas", "is not registered")

# What a kill leaves.
PARTLY = "partly done"
TRIED = "scratch ledgers with `application=bkctl`"
NO_START = "partly done; no bookie starts"
NOT_ITS_START = "partly done; the bookie does not start"

# Arguments and earlier commands on the scripted bookies.
NO_CONF = "-c {work}/missing.conf --yes"
NOBODY = ["nobody", "f nobody"]
WITH_DELAY = ("autorecovery delay 60",)

# The test of the changes that consist of one request to a running bookie.
REQUEST_TEST = "tests/unit/cli/test_gc_commands.py"

# Steps that prepare the cluster for a count of round trips.
STOP, MARK = methodcaller("stop_bookies"), methodcaller("mark_ledgers")
DELAY = "autorecovery delay 3600"
INDEX = tuple(f"index rebuild {kind} -c {{work}}/lost.conf --yes" for kind in ("ledgers", "locations"))
RECOVER = "bookie recover lost --yes"

# It plans, checks again under its reservation, and must find no ledger before and after the deletion.
DECOMMISSION_SCANS = 4

# Why a generated test does not run a command.
SERVER = "A server runs until it is stopped, so it has no single change to describe."
NEEDS_AUDITOR = TestedIn("tests/unit/cli/test_autorecovery_commands.py", "needs an auditor")
ENDLESS = Exempt("It runs until it is stopped.", [Trips, WithoutBookies])
ON_FILES = Exempt("It works on local files.", [Trips, WithoutBookies])
ONLY_SETTINGS = Exempt("It reads only the settings.", [Trips])
RUNS_OTHERS = Exempt("It runs commands that have their own budgets.", [Trips])
