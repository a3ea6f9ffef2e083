"""Advises the operator on each of the reasons why a bookie is read-only."""


def remedy(reason: str) -> str:
    """Return advice to the operator for one of the reasons why a bookie is read-only."""
    for words, advice in _REMEDIES:
        if words in reason:
            return advice
    return "see the log of the bookie"


_FREE_SPACE_ADVICE = (
    "delete ledgers and let 'bkctl gc run' free their space, remove foreign files, or grow the disk"
)
_REMEDIES = (
    ("the ledger directory", "check that disk (dmesg); the bookie becomes writable when it has caught up"),
    (" stuck", "check the journal's disk (dmesg); the bookie becomes writable when that responds again"),
    ("is gone", "remount its disk and restart the bookie, or decommission it"),
    ("is another one", "remount its disk and restart the bookie, or decommission it"),
    ("cannot be read", "check the disk (dmesg), the owner and the mode of the directory, and its mount"),
    ("journal directory", "remove foreign files from the journal's disk, or grow it"),
    ("no room for the journal", "remove foreign files from the journal's disk, or grow it"),
    ("full", _FREE_SPACE_ADVICE),
    ("No space left", _FREE_SPACE_ADVICE),
    ("quota exceeded", "delete ledgers and let 'bkctl gc run' free their space, or raise the quota"),
    ("checkpoints fail", "check the disk of that directory (dmesg); replace it if it fails"),
    ("forceReadOnlyBookie", "start the bookie without --force-read-only (forceReadOnlyBookie)"),
    ("an operator asked for it", "make the bookie writable through the admin API, or restart it"),
)
