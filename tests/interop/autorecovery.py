"""Settings, ledgers and processes for the tests of autorecovery in mixed clusters."""

from pathlib import Path

from bkctl.types import LedgerId
from tests.interop.sides import BkctlSide, Shape, Side
from tests.support.bookie_process import NO_RECOVERY_DELAY, BookieProcess

COUNT = 400
DIGESTS = ["CRC32C", "CRC32", "MAC", "DUMMY"]
REPAIR_S = 300.0
SETTINGS = {
    "auditorPeriodicBookieCheckInterval": 2,
    "auditorPeriodicPlacementPolicyCheckInterval": 0,
    "lostBookieRecoveryDelay": 0,
    "openLedgerRereplicationGracePeriod": 500,
    "lockReleaseOfFailedLedgerGracePeriod": 1_000,
    "rwRereplicateBackoffMs": 200,
    "zkTimeout": 10_000,
    "readEntryTimeoutSec": 60,  # a slow bookie must not count as having lost entries
}
NO_CHECKS = {"auditorPeriodicCheckInterval": 0, "auditorReplicasCheckInterval": 0}
ELECTION, LEDGER = "/auditorelection$", r"/L\d+$"
MARK, LOCK = r"/underreplication/ledgers/.*/urL\d+$", r"/underreplication/locks/urL\d+$"


def members(side: BkctlSide, ledger_id: LedgerId) -> set[str]:
    """Return all bookies in the ledger's ensembles."""
    return {str(b) for segment in side.metadata(ledger_id).segments for b in segment.ensemble}


def close_all(sides: list[Side]) -> None:
    for side in sides:
        side.close()


def fill(sides: list[Side]) -> tuple[dict[LedgerId, tuple[Shape, int]], dict[LedgerId, int]]:
    """Write with each client: closed ledgers of each digest type, a striped, an empty and an open one."""
    closed, abandoned = {}, {}
    for side in sides:
        shapes = [(Shape(3, 3, 3, digest), COUNT) for digest in DIGESTS]
        for shape, count in [*shapes, (Shape(3, 2, 2), COUNT), (Shape(3, 3, 3), 0)]:
            ledger_id = side.create(shape)
            if count:
                side.add(count)
            side.close_ledger()
            closed[ledger_id] = shape, count - 1
    for side in sides:
        ledger_id = side.create(Shape(3, 3, 3))
        side.add(COUNT)
        abandoned[ledger_id] = COUNT - 1
    return closed, abandoned


def bkctl_autorecovery(uri: str, directory: Path) -> BookieProcess:
    process = BookieProcess(uri, directory, "autorecovery")
    process.verb = ("autorecovery", "start")
    process.arguments = ["-u", uri, "--set", "openLedgerRereplicationGracePeriod=500"]
    process.arguments += ["--set", NO_RECOVERY_DELAY]
    return process
