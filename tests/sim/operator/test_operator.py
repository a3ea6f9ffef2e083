"""No sequence of operator commands breaks an invariant, and known defects are found."""

from collections import Counter
from pathlib import Path

import pytest

from tests.sim.operator.mutants import MUTANTS
from tests.sim.operator.plans import PROFILES, Plan, plan_of
from tests.sim.operator.runner import run
from tests.sim.simulation import ViolationError
from tests.support.sweeps import sweep

_SCENARIOS = sorted((Path(__file__).parent / "scenarios").glob("*.txt"))
_FIRST_SEEDS = 5  # of each profile; `make sim-operator` runs many more


@sweep("seed", range(_FIRST_SEEDS))
@sweep("profile", PROFILES, every=9)
def test_no_invariant_breaks(profile, seed):
    run(plan_of(seed, profile))


@pytest.mark.system
@pytest.mark.parametrize(
    ("seed", "profile"),
    [
        pytest.param(235579, "undo during a move", id="the target stores entries while it registers"),
        pytest.param(245270, "moves back and forth", id="a loss is accepted after a session has expired"),
        pytest.param(4068, "outage after restarts", id="the session of an idle bookie expires in an outage"),
        pytest.param(1165, "random commands", id="a new ledger names a bookie that was just lost"),
        pytest.param(6844, "older store", id="another bookie has skipped the lost ids"),
        pytest.param(7637, "older store", id="two bookies retain a reused id"),
        pytest.param(10331, "two operators", id="a writer needs the stopping bookie as a replacement"),
        pytest.param(14350, "missed entries", id="the last spare is lost during a decommission"),
        pytest.param(3, "shards before a new disk", id="a start with empty disks fails before a rollback"),
        pytest.param(37, "splits during a stop", id="a current shard has a ledger without an identity"),
        pytest.param(14406, "shards just behind", id="an interrupted increment makes a shard look current"),
        pytest.param(18346, "shards just behind", id="a rollback interrupts a new ledger's increment"),
        pytest.param(56, "young ledgers return", id="a bookie misses the rollback that returns a ledger"),
        pytest.param(599, "young ledgers return", id="a first add is accepted without the metadata"),
        pytest.param(17998, "shards before a new disk", id="new disks start on an older shard"),
        pytest.param(3297, "splits during a stop", id="an open ledger is in a shard without a witness"),
        pytest.param(
            1814, "random commands on shards", id="a former writer updates a ledger during a restore"
        ),
        pytest.param(45916, None, id="a shard is split between a rollback and a bookie's start"),
        pytest.param(16504, None, id="the bookie that has detected a rollback is lost"),
        pytest.param(9, "reused ids", id="leftovers block a recovery after a restart"),
        pytest.param(137, "reused ids", id="leftovers block a recovery after a slow store"),
        pytest.param(4, "reused ids", id="an open ledger is restored over its successor"),
        pytest.param(82, "reused ids", id="a bookie cannot read the store when an id is reused"),
        pytest.param(261, "reused ids", id="a bookie cannot read the store during a recovery"),
        pytest.param(816, "reused ids", id="only some bookies have replaced a ledger that is restored"),
        pytest.param(1012, "reused ids", id="an id is reused on other bookies"),
        pytest.param(1116, "reused ids", id="a recovery of the earlier ledger is still running"),
        pytest.param(1266, "reused ids", id="a possible leftover is not stored"),
        pytest.param(1389, "reused ids", id="the earlier writer continues after its leftovers"),
        pytest.param(1448, "reused ids", id="a new writer adds during the final check of a deletion"),
        pytest.param(4366, "reused ids", id="both writers add while the bookies cannot read the store"),
        pytest.param(35313, "reused ids", id="an id is reused while all bookies restart"),
        pytest.param(268, "losses after a reuse", id="the source of a copy has missed an unannounced reuse"),
        pytest.param(276, "losses after a reuse", id="only unresponsive bookies know the id"),
    ],
)
def test_no_invariant_breaks_in_a_rare_case(seed, profile):
    run(plan_of(seed, profile))


@pytest.mark.parametrize("path", _SCENARIOS, ids=lambda path: path.stem)
@pytest.mark.system
def test_a_scenario_holds(path):
    run(Plan.parse(path.read_text()), trace=True)


@pytest.mark.mutants
@pytest.mark.parametrize("path", _SCENARIOS, ids=lambda path: path.stem)
def test_a_scenario_finds_its_defect(path):
    plan = Plan.parse(path.read_text())
    (mutant,) = (mutant for mutant in MUTANTS if path.name.startswith(f"{mutant.name}-"))
    with mutant.patch(), pytest.raises(ViolationError):
        run(plan)


@pytest.mark.long
def test_the_seeds_reach_every_operation():
    wanted = {
        *("replica moved", "ledger returned", "node refused", "store restored", "older store accepted"),
        *("bookie refuses to start", "retained ledgers released", "bookie decommissioned", "entry corrupted"),
        *("process held", "metadata reply lost", "move failed", "recovery fails", "entry read"),
        *("entry given up", "end given up"),
        *("maintenance granted", "maintenance refused", "rolling restart finished", "directory offline"),
        *("ledger retained", "repair awaited", "bookie partitioned", "bookie crashed"),
        *("format permitted", "format refused", "deletion requested", "deletion became due"),
        *("id reused by library", "id reused by java", "import: imported", "import: failed"),
        *("bookie joins a reused id after a loss", "replace-bookie refused"),
    }
    covered = Counter()
    for seed in range(1000):
        covered += run(plan_of(seed)).world.covered
        if wanted <= covered.keys():
            break
    assert wanted - covered.keys() == set()


@sweep("seed", range(len(PROFILES)))
def test_a_plan_gives_the_same_trace_again_from_its_text(seed):
    plan = plan_of(seed)
    assert (
        run(Plan.parse(str(plan)), trace=True).world.format_trace()
        == run(plan, trace=True).world.format_trace()
    )
