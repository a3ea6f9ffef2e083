"""The records of `log`."""

from tests.commands import states
from tests.commands.record import (
    Command,
    Example,
    MetadataChange,
    MetadataOnly,
    NeedsBookies,
    Rows,
    Trips,
)
from tests.commands.shared import ALL, ASKS, PARTLY, UNCOLLECTED

_INPUT = "--entry-per file {work}/entries"

RECORDS = (
    Command("log bind", Trips(11, "/other"), MetadataOnly(),
            MetadataChange("/other", failing=["/ledgers/inside", "relative"])),
    Command("log create", Example("another"), Trips(15, "{new_streams}"), MetadataOnly(),
            MetadataChange("a b/c", left=PARTLY, failing=["good .bad", "good --namespace /missing"])),
    Command("log write", Example("orders {entries} --entry-per file -E 1 -w 1 -a 1"), Trips(37, "orders"),
            MetadataChange("orders {work}/entries --entry-per file", left="an open segment", makes=True,
                           failing=[f".bad {_INPUT}", f"new {_INPUT} -E 1 -Q 2", f"new {_INPUT} -E 9",
                                    "new --namespace /missing"])),
    Command("log list", Trips(13), MetadataOnly(), Rows("stream state segments oldest")),
    Command("log show", Example("orders"), Trips(10, "orders"), MetadataOnly("orders"),
            Rows("segment ledger_id records", "orders")),
    Command("log read", Example("orders"), Trips(22, "orders"), Trips(30, "orders --subscriber new"),
            NeedsBookies("orders"), Rows("dlsn length payload", "orders")),
    Command("log tail", Example("orders", endless="-f orders"), Trips(25, "orders -n {count}"),
            NeedsBookies("orders"), Rows("dlsn length payload", "orders")),
    Command("log subscribers", Example("orders --set me=1,0,0"), Trips(13, "orders"), MetadataOnly(),
            MetadataChange("orders --forget me --yes", ASKS, ALL, first="orders --set me=1,0,0",
                           failing=["nothing --set me=1,0,0", "orders --set a/b=1,0,0",
                                    "orders --set me=2,0,0 --forget nobody --yes"])),
    Command("log lag", Trips(27), Trips(20, "{streams}"), NeedsBookies("orders"),
            Rows("stream subscriber lag")),
    Command("log truncate", Example("orders --older-than 0s --unread-too --dry-run"),
            Trips(33, "orders --before {count},0,0 --unread-too --confirm orders"), MetadataOnly(),
            MetadataChange("orders --before 2,0,0 --confirm orders", "--dry-run", UNCOLLECTED, PARTLY,
                           long=False,
                           failing=["nothing --before 2,0,0", "orders --before 2,0,0 --confirm wrong"])),
    Command("log verify", Example("orders"), Trips(20, "orders"), NeedsBookies("orders"),
            Rows("segment records", "orders")),
    Command("log recover", Example("orders"), Trips(13, "orders"),
            MetadataChange("orders", left="an open segment", before=states.killed_stream_writer,
                           failing=["missing", "orders --namespace /missing"])),
    Command("log delete", Example("{doomed_stream}"), Trips(51, "orders --confirm orders"), MetadataOnly(),
            MetadataChange("orders --confirm orders", ASKS, UNCOLLECTED, PARTLY, over=3,
                           failing=["nothing --confirm nothing", "orders --confirm wrong"])),
)  # fmt: skip
