"""Checks a scenario's expectations, after the faults have ended and the ledger has been recovered.

expect closed at 3               the last entry; -1: an empty ledger
expect acked 3                   the last entry that was acknowledged to the writer
expect refused 2                 the number of failed adds
expect segments 2                of the final metadata
expect ensemble 2 b0 b3 b2       that of the segment that holds entry 2
expect writer withdrawn          its state, as bkctl.quorum.adds names it
expect close ok | NameOfError    the result of the writer's close
expect recoverer1 done | hangs | NameOfError
expect rereplicator1 done | "gave up" | deleted | hangs
expect reader1 read 3            the entries read before the faults ended
expect happened "bit rot"        a fault, a hook or a cell of a state table; see --coverage
expect deleted
"""

import shlex
from typing import TYPE_CHECKING

from bkctl.client.recovery import RecoveryReport
from bkctl.types import EntryId

if TYPE_CHECKING:
    from tests.sim.simulation import Simulation


def check(simulation: "Simulation") -> None:
    """Raise an AssertionError that quotes the first unmet expectation."""
    for line in simulation.plan.expect:
        words = shlex.split(line)
        found = _found(simulation, words)
        assert found == words, f"expect {line}: found {' '.join(found)}"


def _found(simulation: "Simulation", words: list[str]) -> list[str]:
    oracle, writer = simulation.cluster.oracle, simulation.writer
    match words:
        case ["closed", "at", _]:
            return ["closed", "at", "no end" if oracle.end is None else str(oracle.end[0])]
        case ["acked", _]:
            return ["acked", str(oracle.acked)]
        case ["refused", _]:
            return ["refused", str(sum(not outcome for outcome in oracle.outcomes.values()))]
        case ["segments", _]:
            return ["segments", str(len(oracle.latest.segments))]
        case ["ensemble", entry_id, *_]:
            return ["ensemble", entry_id, *oracle.latest.segment_at(EntryId(int(entry_id))).ensemble]
        case ["writer", _]:
            return ["writer", writer.state.value]
        case ["close", _]:
            outcome = writer.close_error
            return [
                "close",
                outcome if isinstance(outcome, str) else type(outcome).__name__ if outcome else "ok",
            ]
        case ["deleted"]:
            return ["deleted" if oracle.deleted else "not deleted"]
        case ["happened", what]:
            return ["happened" if simulation.world.covered[what] else "did not happen", what]
        case [name, _] if name.startswith("recoverer"):
            return [name, _outcome(simulation, name)]
        case [name, _] if name.startswith("rereplicator"):
            (outcome,) = (program.outcome for program in simulation.rereplicators if program.name == name)
            return [name, outcome or "hangs"]
        case [name, "read", _] if name.startswith("reader"):
            return [name, "read", str(simulation.read_before_healing[name])]
    raise AssertionError(f"no such expectation: {' '.join(words)}")


def _outcome(simulation: "Simulation", name: str) -> str:
    (outcome,) = (program.outcome for program in simulation.recoverers if program.name == name)
    if outcome is None:
        return "hangs"
    return "done" if isinstance(outcome, RecoveryReport) else type(outcome).__name__
