"""The events that the incidents of the systemd test must leave in the cluster's history."""

from tests.deployment.hosts import USER

B1, B2, B3 = BOOKIES = ("b1:3181", "b2:3181", "b3:3181")

_ROLLING = "cluster rolling-restart"
_REPLICATION = ("ledgers_marked", "ledgers_replicated")


def _restart(bookie, cause="bookie_stopped"):
    return [(cause, bookie), ("bookie_started", bookie)]


def _story(restarted):
    """Return the kinds and subjects in order, with one bookie's part of the rolling restart."""
    return [
        *(("bookie_started", each) for each in BOOKIES),
        *_restart(B1, "bookie_crashed"),
        *_restart(B2, "bookie_crashed"),
        ("operation", "bookie maintenance start"),
        *_restart(B3),
        ("operation", "bookie maintenance stop"),
        ("operation_started", _ROLLING),
        *_restart(restarted),
        ("operation", _ROLLING),
        ("directory_offline", B2),
        *_restart(B2),
        ("directory_offline_over", B2),
        ("bookie_stopped", B3),
        ("directory_offline", B3),
        ("directory_offline_over", B3),
    ]


def check_story(events):
    """Check the items of `bkctl events`."""
    happened = [(each["kind"], each["subject"]) for each in events]
    listing = "\n".join("{time} {kind} {subject}: {text}".format(**each) for each in events)
    for bookie in BOOKIES:
        remaining = iter(happened)
        for expected in _story(bookie):
            assert expected in remaining, f"{expected} is missing or out of order:\n{listing}"
    assert [subject for kind, subject in happened if kind == "bookie_crashed"] == [B1, B2], listing
    replications = [number for number, (kind, _) in enumerate(happened) if kind in _REPLICATION]
    assert min(replications, default=0) > happened.index(("operation", _ROLLING)), listing
    maintenance = events[happened.index(("operation", "bookie maintenance start"))]
    details = {"user": USER, "host": "workstation", "reason": "kernel", "result": "succeeded"}
    assert details.items() <= maintenance.items(), maintenance
