"""Fenced writers that return to bookies which have lost their state."""

from tests.support.bookie_process import BookieProcess, bkctl
from tests.torture import raw
from tests.torture.case import case
from tests.torture.programs import require_eventually
from tests.torture.round import Round


@case("F33", "bookies formatted at the same address, a stale writer goes on", bookies=3)
def f33_bookies_formatted(torture: Round) -> None:
    """The writer stays fenced, and the closed ledger accepts no add (upstream issue 4812)."""
    uri = torture.cluster.uri
    writer = torture.writer(rate=20)  # slow, so that usually no add is in flight when it is suspended
    torture.tail(writer)
    writer.acks_more(5)
    torture.pause(0, 1)
    writer.stop()
    torture.recover(writer).wait_for("recovered")
    victims = torture.bookies_of(writer)[:2]  # an ack quorum
    end = raw.end(uri, writer.ledger_id)
    require_eventually(
        lambda: all(raw.stored(uri, b.name, writer.ledger_id) > end for b in torture.cluster.bookies),
        "all copies are there before two are destroyed",
    )
    for bookie in victims:
        _format(torture, bookie)
    writer.go_on()
    for bookie in victims:
        answer = raw.add(uri, bookie.name, writer.ledger_id, end + 1)
        torture.counts[f"old add: {answer}"] += 1
        torture.expect(
            answer == "LedgerFencedError", f"{bookie.name} answered {answer} to an add of the past"
        )
    torture.check_fenced(writer, copies=False, stalls=False)


def _format(torture: Round, bookie: BookieProcess) -> None:
    bookie.stop()  # a clean shutdown removes the registration
    torture.counts["formatted"] += 1
    wiped = bkctl(
        "bookie", "format", *bookie.arguments, "--delete-cookie", "--accept-loss", "--confirm", bookie.name
    )
    torture.expect(wiped.returncode == 0, f"bookie format: {wiped.stderr.decode()}")
    torture.cluster.restart(bookie)


@case(
    "F34",
    "fence, delete the ledger, collect it, restart the bookie, add of the old writer",
    network=False,
    zookeeper=False,
    bookies=3,
    settings=("gcWaitTime=500", "flushInterval=300"),
)
def f34_fence_after_deletion(torture: Round) -> None:
    """The fence survives the deletion of the ledger and a restart (upstream issue 4462)."""
    uri = torture.cluster.uri
    writer = torture.writer()
    writer.acks_more(100)
    writer.stop()
    torture.recover(writer).wait_for("recovered")
    ledger_id, end = writer.ledger_id, raw.end(uri, writer.ledger_id)
    torture.counts["acknowledged"] += writer.last_acked + 1
    torture.expect(end >= writer.last_acked, f"acknowledged {writer.last_acked}, closed at {end}")
    raw.delete(uri, ledger_id)
    bookies = torture.cluster.bookies
    require_eventually(
        lambda: all(raw.stored(uri, b.name, ledger_id) == 0 for b in bookies), "garbage is collected"
    )
    for bookie in bookies:
        if torture.random.random() < 0.5:
            bookie.kill()
        else:
            bookie.stop()
    torture.cluster.restart(*bookies)
    writer.go_on()
    for bookie in bookies:
        answer = raw.add(uri, bookie.name, ledger_id, end + 1)
        torture.counts[f"old add: {answer}"] += 1
        torture.expect(
            answer == "LedgerFencedError", f"{bookie.name} answered {answer} to an add of the past"
        )
    writer.wait_for("done")
    torture.expect(writer.failed, "the old writer went on")
    torture.expect(writer.last_acked <= end, f"acknowledged {writer.last_acked}, the ledger ended at {end}")
