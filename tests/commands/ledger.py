"""The records of `ledger`."""

from tests.commands import states
from tests.commands.record import (
    Command,
    Example,
    MetadataChange,
    MetadataOnly,
    NeedsBookies,
    Rows,
    Trips,
    Undo,
)
from tests.commands.shared import ASKS, ENDLESS, PARTLY

_LEDGERS = Undo("the ledgers, within the grace period")
_CLOSED = Undo("nothing: a ledger stays closed", "cannot be reverted")
_GIVEN_UP = Undo("nothing: an accepted loss is final", "cannot be reverted")
_RECOVERIES = [
    "99 --yes",
    "3 99 --yes",
    "3 --yes --password-file {work}/entries",
    "3 --yes --password-file {work}/missing",
    "3 --yes --columns error",
]

RECORDS = (
    Command("ledger write", Example("{entries} --entry-per file -E 1 -w 1 -a 1"), Trips(19),
            MetadataChange("{work}/entries --entry-per file", left="an open ledger", makes=True,
                           failing=["1", "3", "99", "-E 9", "--id 1", "1 --entry-per file {work}/entries"])),
    Command("ledger read", Example("{ledger}"), Trips(9, "10002"), NeedsBookies("3"),
            Rows("entry_id length payload", "101")),
    Command("ledger tail", Example("{ledger}", endless="{new_ledger}"), Trips(9, "10002"), ENDLESS,
            Rows("entry_id length payload", "101")),
    Command("ledger replicas", Example("{ledger}"), Trips(13, "10002"), NeedsBookies("3"),
            Rows("bookie_id present", "101"), Rows("bookie_id bucket_entries", "101 --heatmap")),
    Command("ledger verify", Example("{ledger}"), Trips(8, "{ledgers}"), NeedsBookies("3"),
            Rows("ledger_id entries copies", "101 102 103 --summary")),
    Command("ledger diagnose", Example("{ledger}", endless="{new_ledger} --watch 60s"), Trips(25, "10003"),
            NeedsBookies("3 --observe 0"), Rows("ledger_id verdict", "101")),
    Command("ledger accept-loss", Example("{ledger} --dry-run"), Trips(18, "{damaged} --dry-run"),
            MetadataChange("1 --confirm 1", "--dry-run", _GIVEN_UP, PARTLY, before=states.lost_entry,
                           several_forms=True,
                           failing=["99 --confirm 99", "1 --confirm 2", "1 99 --confirm 2",
                                    "1 99 --confirm 1"])),
    Command("ledger create", Example("-E 1 -w 1 -a 1"), Trips(14), MetadataOnly(),
            MetadataChange(makes=True, failing=["-E 9", "-E 1 -Q 2", "--id 1"])),
    Command("ledger list", Trips(17), Trips(11, "--count"), MetadataOnly(),
            Rows("ledger_id state length owner ensemble_size"),
            Rows("ledger_id length owner", "--state closed")),
    Command("ledger show", Example("{ledger}"), Trips(16, "{ledgers}"), MetadataOnly("3"),
            Rows("ledger_id state length", "104 101 99 102")),
    Command("ledger lac", Example("{ledger}"), Trips(13, "10003"), NeedsBookies("3"),
            Rows("bookie_id last_entry_id", "101")),
    Command("ledger owner", Example("{ledger}"), Trips(17, "{ledgers}"), MetadataOnly("3"),
            Rows("ledger_id owner stream", "101 102 0")),
    Command("ledger fence", Example("{new_ledger} --yes"), Trips(28, "{open} --yes"),
            MetadataChange("3 --yes", ASKS, _CLOSED, several_forms=True, failing=_RECOVERIES)),
    Command("ledger recover", Example("{new_ledger} --yes"), Trips(33, "{open} --yes"),
            MetadataChange("3 --yes", ASKS, _CLOSED, "a fenced ledger", several_forms=True,
                           failing=_RECOVERIES)),
    Command("ledger delete", Example("{new_ledger} --confirm 1"), Trips(24, "{ledgers} --confirm {count}"),
            MetadataOnly(),
            MetadataChange("1 3 --confirm 2", ASKS, _LEDGERS, PARTLY, over=9, long=False,
                           failing=["99 --confirm 1", "1 99 --confirm 2", "1 --confirm 2"])),
    Command("ledger export", Example("{ledger} --to {new_file}"),
            Trips(11, "{ledgers} --to {work}/ledgers.tar"), NeedsBookies("1 --to {work}/new"),
            Rows("ledger_id entries", "101 102 --to {work}/exported.tar")),
    Command("ledger import", Example("{exported} --new-ids -E 1"),
            Trips(52, "{work}/ledgers.tar --new-ids", ("ledger export {ledgers} --to {work}/ledgers.tar",)),
            MetadataChange("{work}/1.tar", "--dry-run", left=PARTLY,
                           before=states.after("ledger delete 1 --confirm 1"),
                           failing=["{work}/entries", "{work}/1.tar -E 9", "{work}/1.tar -E 1 -Q 2"])),
)  # fmt: skip
