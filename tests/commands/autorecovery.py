"""The records of `autorecovery`."""

from tests.commands import states
from tests.commands.record import (
    Change,
    Command,
    Example,
    MetadataChange,
    MetadataOnly,
    Rows,
    TestedIn,
    Trips,
    Undo,
)
from tests.commands.shared import ALL, ENDLESS, MARK, NEEDS_AUDITOR, PARTLY, SERVER, WITH_DELAY

_FIRST_DELAY = Undo("everything, but a running auditor keeps the cluster's first delay")

RECORDS = (
    Command("autorecovery off", Trips(20), MetadataOnly(), MetadataChange(undo=ALL, long=False, failing=[])),
    Command("autorecovery on", Trips(31, before=("autorecovery off",)), MetadataOnly(),
            MetadataChange(undo=ALL, settings=("autorecovery off",), failing=[])),
    Command("autorecovery status", Trips(27, before=(MARK,)), MetadataOnly(code=9),
            Rows("underreplicated auditor")),
    Command("autorecovery list", Trips(26, before=(MARK,)), MetadataOnly(), Rows("ledger_id reason owner")),
    Command("autorecovery delay", Trips(11, "60"), MetadataOnly(),
            MetadataChange("600", undo=_FIRST_DELAY, settings=WITH_DELAY, failing=["0.5"])),
    Command("autorecovery workers", Trips(15, before=(MARK,)), MetadataOnly(),
            Rows("worker host", empty=True)),
    Command("autorecovery verify", Example("{new_ledger}"), Trips(20, before=(MARK,), code=7),
            MetadataChange("--clear-healthy", undo=ALL, before=states.marked,
                           failing=["99 --clear-healthy"])),
    Command("autorecovery replicate", Example("{new_ledger}"), Trips(84, "{damaged} --yes", (MARK,)),
            MetadataChange("1 --yes", left=PARTLY, before=states.lost_copy, failing=["99"])),
    Command("autorecovery start",
            TestedIn("tests/integration/test_autorecovery.py", "runs until SIGTERM and prints one line"),
            ENDLESS, Change("--timeout 5", no_dry_run=SERVER, unlisted="It runs processes.")),
    # Without bookies, the cluster has no auditor.
    Command("autorecovery auditor", NEEDS_AUDITOR, Trips(7), MetadataOnly(code=3)),
    Command("autorecovery audit", NEEDS_AUDITOR, Trips(19, "--check all"), MetadataOnly(),
            MetadataChange("--check all", several_forms=True,
                           failing=["", "--check all --columns auditor_since"])),
)  # fmt: skip
