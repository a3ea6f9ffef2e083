"""A writer leaves one slow bookie, overload causes no cascade of changes, and no change stops the adds."""

from collections import Counter
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from bkctl.client import writer
from bkctl.client.write.slow_bookies import SlowBookies
from bkctl.quorum.adds import LedgerAdds
from bkctl.quorum.slow_limit import SlowBookieLimit
from tests.sim.bookie_node import BookieNode
from tests.sim.generator import plan_of
from tests.sim.mutant import edited
from tests.sim.mutants import holds
from tests.sim.plan import parse
from tests.sim.simulation import run
from tests.sim.world import MS, S

pytestmark = [pytest.mark.slow, pytest.mark.fault("F67")]


def _ensembles(sync_ms, *, shape="3/2/2 of 6", seconds=15, every_ms=130, seed=0, settings="", acts=()):
    """Write steadily while each sync takes `sync_ms(node)`, and return the ledger's ensembles."""
    times = range(1, seconds * 1000, every_ms)
    lines = [
        f"seed {seed}",
        f"shape {shape}",
        "ensemble b0 b1 b2",
        f"set request_timeout_us={5 * S} {settings}",
    ]
    lines += [*acts, *(f"at {ms} add 1" for ms in times), "expect refused 0"]

    def delay_us(node):
        return int(sync_ms(node) * MS) if node.world.now < seconds * S else 1

    # The simulated write cache is never flushed, so it must hold all entries.
    with (
        patch.object(BookieNode, "sync_delay", delay_us),
        patch("tests.sim.bookie_node._CACHE_BYTES", 4 << 20),
    ):
        simulation = run(parse("\n".join(lines)))
    return [segment.ensemble for segment in simulation.cluster.oracle.latest.segments]


def _one_slow(node):
    return 300 if node.bookie_id == "b1" else 1


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("shape", ["3/2/2 of 6", "3/3/3 of 4"])
def test_a_slow_bookie_is_replaced_within_15_s(shape, seed):
    assert _ensembles(_one_slow, shape=shape, seed=seed) == [("b0", "b1", "b2"), ("b0", "b3", "b2")]


@pytest.mark.parametrize(
    "options", [{"shape": "3/3/2 of 6"}, {"shape": "3/2/2 of 3"}, {"settings": "delay_change=True"}], ids=str
)
def test_a_slow_bookie_stays_if_a_change_is_useless_impossible_or_unwanted(options):
    assert len(_ensembles(_one_slow, **options)) == 1


def test_the_writer_returns_to_the_slow_bookie_if_the_only_spare_fails():
    ensembles = _ensembles(_one_slow, shape="3/2/2 of 4", acts=["at 13000 crash b3"])
    assert [ensemble[1] for ensemble in ensembles] == ["b1", "b3", "b1"]


def test_short_slow_periods_change_nothing():
    assert (
        len(_ensembles(lambda node: _one_slow(node) if node.world.now // S % 6 < 3 else 1, seconds=40)) == 1
    )


@pytest.mark.parametrize("seed", range(3))
def test_overload_of_all_bookies_changes_nothing(seed):
    assert len(_ensembles(lambda node: node._random.uniform(1, 900), seconds=60, seed=seed)) == 1


def test_a_bottleneck_that_moves_to_each_replacement_causes_no_cascade():
    def changes():
        found = _ensembles(
            lambda node: 1 if node.bookie_id in ("b0", "b2") else 900, seconds=300, every_ms=700
        )
        return len(found) - 1

    assert changes() == 2
    with patch.object(SlowBookieLimit, "admit", return_value=True):
        assert changes() > 5


@contextmanager
def _optional_changes():
    """Let no change hold back acknowledgements, and let writers take a bookie for slow at every check.

    Yields the number of acknowledgements during ensemble changes, with and without a handover.
    """
    acks, acknowledge = Counter(), LedgerAdds._acknowledge

    def counted(adds, entry_id):
        if adds.state.name == "CHANGING":
            acks["handover" if adds.handover else "failure"] += 1
        acknowledge(adds, entry_id)

    def check(slow):
        adds = slow._adds
        if adds.may_replace_slow and not slow._replacing and adds.ensemble_changes < 3:
            slow._actions.start(slow._replace(adds.ensemble[adds.admitted % len(adds.ensemble)]))

    with (
        patch.object(writer, "_HELD_S", 0),
        patch.object(SlowBookies, "check", check),
        patch.object(SlowBookieLimit, "admit", return_value=True),
        patch.object(LedgerAdds, "_acknowledge", counted),
    ):
        yield acks


def _plans(seeds):
    """Yield steady writers, whose adds overlap each handover, and then the generated plans."""
    adds = [f"at {ms} add 2" for ms in range(5, 105)]
    for seed in range(10):
        yield parse("\n".join([f"seed {seed}", "shape 2/2/2 of 5", *adds]))
    yield from map(plan_of, range(seeds))


@pytest.mark.fault("F79")
@pytest.mark.parametrize(
    "seeds", [pytest.param(100, marks=pytest.mark.system), pytest.param(3000, marks=pytest.mark.long)]
)
def test_acknowledgements_during_ensemble_changes_break_no_invariant(seeds):
    with _optional_changes() as acks:
        for plan in _plans(seeds):
            run(plan)
    assert acks.keys() == {"handover", "failure"}


_DEFECTS = {
    "earlier responses of a replaced bookie count": (
        "_discount_replaced",
        "replaced - self._uncounted",
        "()",
    ),
    "the spare is not awaited": ("_drain", "handover and handover.proposed", "False"),
    "the new bookie is not backfilled": ("_record_unsent", "add(bookie_id, first, end)", "count(bookie_id)"),
}


@pytest.mark.mutants
@pytest.mark.fault("F79")
@pytest.mark.parametrize("defect", _DEFECTS)
def test_a_defect_of_an_optional_change_is_found(defect):
    method, *edit = _DEFECTS[defect]
    with _optional_changes(), edited(LedgerAdds, method, edit):
        assert not all(map(holds, _plans(1000)))
