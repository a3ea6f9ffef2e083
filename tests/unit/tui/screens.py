"""Lists the screens of `top`, each with the keys that open it."""

SCREENS = {
    "overview": ("1",),
    "bookies": ("2",),
    "bookie": ("2", "down", "down", "enter"),
    "ledgers": ("4",),
    "ledger": ("4", "enter"),
    "replication": ("6",),
    "disk-and-gc": ("7",),
    "events": ("9",),
    "problem": ("P",),
    "entries": ("4", "e"),
}
