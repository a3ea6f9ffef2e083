"""Defines the workloads, the clusters that run them, and their order."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from benchmarks.peers.cells import KIB, Cell, Contender

APACHE, BEFORE, AFTER = "apache", "before", "after"


@dataclass(frozen=True, slots=True)
class Durations:
    """The size of each measurement."""

    write_s: float = 10.0  # the flushInterval of both implementations, so that a flush counts
    large_write_s: float = 3.0  # for entries of 64 KiB, which fill disks quickly
    read_s: float = 4.0
    lead_s: float = 1.0  # unmeasured adds to the same ledgers, because a first add costs more
    round_s: float = 10.0  # one round of the warm-up, which all workloads share
    rounds_max: int = 3  # the JVMs stay up, so the first run warms them further
    read_entries: int = 200_000
    ledgers_max: int = 500


QUICK = Durations(0.2, 0.1, 0.1, 0.1, 0.2, 1, 300, 5)

_WORKLOADS: dict[str, tuple[str, str, dict[str, Any]]] = {
    "one-ledger": ("write", "one ledger, 1,000 outstanding", {"outstanding": 1000}),
    "100-ledgers": ("write", "100 ledgers, 1,000 outstanding", {"outstanding": 1000, "ledgers": 100}),
    "100-outstanding": ("write", "100 ledgers, 100 outstanding", {"outstanding": 100, "ledgers": 100}),
    "large": ("write", "64 KiB, 100 outstanding", {"outstanding": 100, "size": 64 * KIB}),
    "steady": (
        "write",
        "steady 5,000/s over 500 ledgers",
        {"outstanding": 4000, "ledgers": 500, "rate": 5000},
    ),
    "sequential": ("read", "sequential reads, 1,000 outstanding", {"outstanding": 1000}),
    "random": ("read", "random reads, 100 outstanding", {"outstanding": 100, "random": True}),
    "catch-up": ("catch-up", "catch-up reads beside 5,000 adds/s", {"outstanding": 1000, "rate": 5000}),
}
_STRIPED = {"outstanding": 1000, "write": 2}
_SINGLE_PROTOCOL_WORKLOADS: dict[str, tuple[str, str, dict[str, Any]]] = {
    "single-adds": ("write", "one ledger, one add at a time", {"outstanding": 1}),
    "striped-one-ledger": ("write", "striped 3/2/2, one ledger, 1,000 outstanding", _STRIPED),
    "striped-100-ledgers": (
        "write",
        "striped 3/2/2, 100 ledgers, 1,000 outstanding",
        _STRIPED | {"ledgers": 100},
    ),
    "striped-sequential": ("read", "striped 3/2/2, sequential reads, 1,000 outstanding", _STRIPED),
    "cold-sequential": ("cold", "cold sequential reads, 1,000 outstanding", {"outstanding": 1000}),
    "cold-random": ("cold", "cold random reads, 100 outstanding", {"outstanding": 100, "random": True}),
    # The last long poll always expires, and a short timeout keeps that idle time out of the measurement.
    "tail": ("tail", "from an add to a long-polling reader, 1,000/s", {"rate": 1000, "poll_ms": 100}),
}
_COLD_RANDOM_SHARE = (
    0.05  # of a ledger's entries; more reads would mostly find pages that earlier ones loaded
)
_FILL_PER_S = 35_000


def _cell(workload: str, proto: str, *, tls: bool = False) -> Cell:
    kind, title, load = (_WORKLOADS | _SINGLE_PROTOCOL_WORKLOADS)[workload]
    name, prefix = (f"{proto}-tls", f"{proto}, TLS") if tls else (proto, proto)
    return Cell(f"{name}-{workload}", kind, f"{prefix}: {title}", {"size": KIB, "proto": proto, **load})


_TAIL = _cell("tail", "v3")  # the Java client has no long poll in v2
_STRIPED_CELLS = tuple(_cell(f"striped-{name}", "v2") for name in ("one-ledger", "100-ledgers", "sequential"))
_PLAINTEXT = (
    _cell("single-adds", "v2"),
    *(_cell(workload, "v2") for workload in (*_WORKLOADS, "cold-sequential", "cold-random")),
    *_STRIPED_CELLS,
    *(_cell(workload, "v3") for workload in _WORKLOADS),
    _TAIL,
)
_UNSTRIPED = tuple(cell for cell in _PLAINTEXT if cell not in _STRIPED_CELLS)
_STEADY = tuple(_cell("steady", proto) for proto in ("v2", "v3"))
_TLS = (
    *(_cell(workload, "v2", tls=True) for workload in ("one-ledger", "large", "sequential")),
    _cell("one-ledger", "v3", tls=True),
)
CELLS = (*_PLAINTEXT, *_TLS)
_OF_BOTH_CLIENTS = tuple(
    _cell(workload, "v2")
    for workload in (
        "single-adds",
        "one-ledger",
        "sequential",
        "random",
        "striped-one-ledger",
        "striped-sequential",
    )
)
UNPUBLISHED = {"apache-defaults"}  # the setups that the page omits


@dataclass(frozen=True, slots=True)
class Setup:
    """Three bookies of one kind, and the workloads that they run. `side` is APACHE, BEFORE or AFTER.

    With `python`, the client is that of the side's checkout. Setups with one contender share their cluster.
    """

    side: str
    contender: Contender
    cells: tuple[Cell, ...]
    python: bool = False

    @property
    def name(self) -> str:
        return f"{self.contender.name}-python" if self.python else self.contender.name


def _setup(side: str, name: str, bookies: str, what: str, cells: tuple[Cell, ...]) -> Setup:
    return Setup(side, Contender(name, bookies, what, tls=cells is _TLS), cells)


SETUPS = (
    _setup(APACHE, "apache-defaults", "java", "defaults", _UNSTRIPED),
    _setup(APACHE, "apache-recommended", "java-recommended", "recommended", _PLAINTEXT),
    _setup(APACHE, "apache-no-wait", "java-no-wait", "no group wait", (*_STEADY, _TAIL)),
    _setup(APACHE, "apache-tls", "java-recommended", "recommended", _TLS),
    *(_setup(side, side, "bkctl", side, _PLAINTEXT) for side in (BEFORE, AFTER)),
    *(_setup(side, f"{side}-tls", "bkctl", side, _TLS) for side in (BEFORE, AFTER)),
)
PYTHON_BEFORE, PYTHON_AFTER = (
    Setup(side, Contender(side, "bkctl", side), _OF_BOTH_CLIENTS, python=True) for side in (BEFORE, AFTER)
)


class Measurement(NamedTuple):
    run: int
    setup: Setup
    cell: Cell

    @property
    def phase(self) -> tuple[bool, bool]:
        """Whether it reads cold data, and whether it uses TLS. Each phase has new clusters."""
        return self.cell.kind == "cold", self.setup.contender.tls


def in_order(setups: Sequence[Setup], runs: int) -> list[Measurement]:
    """Return all measurements. The setups of a workload follow each other, and the sides rotate with the run.

    All writes come first, because their garbage collections would compact the ledger to read. Striped reads
    come last, because their ledger displaces the other one from the caches.
    """
    sides = list(dict.fromkeys(setup.side for setup in setups))

    def position(each: Measurement) -> tuple[int, ...]:
        place = (sides.index(each.setup.side) - each.run + 1) % len(sides)
        reads = each.cell.kind != "write"
        return (
            *each.phase,
            reads,
            -each.cell.write_quorum if reads else 0,
            each.run,
            CELLS.index(each.cell),
            place,
        )

    found = (
        Measurement(run, setup, cell)
        for run in range(1, runs + 1)
        for setup in setups
        for cell in setup.cells
    )
    return sorted(found, key=position)


def timed_load(cell: Cell, durations: Durations) -> dict[str, Any]:
    """Return the options of one measurement of `cell`."""
    load = {**cell.load, "ledgers": min(cell.load.get("ledgers", 1), durations.ledgers_max)}
    if cell.kind == "read":
        return load | {"seconds": durations.read_s}
    if cell.kind == "cold":  # at most one pass, because a second one would be warm
        share = _COLD_RANDOM_SHARE if load.get("random") else 1
        return load | {"seconds": durations.read_s, "entries": round(share * durations.read_entries)}
    load["warmup_seconds"] = durations.lead_s
    if cell.kind == "tail" or load["outstanding"] == 1:  # these write too little for a flush to matter
        return load | {"seconds": durations.read_s}
    if cell.kind == "catch-up":  # the adds start half a second before the reads, and outlast them
        return load | {"seconds": durations.read_s + 1.5, "read_seconds": durations.read_s}
    return load | {"seconds": durations.large_write_s if load["size"] > KIB else durations.write_s}


def expected_s(measurements: Sequence[Measurement], durations: Durations) -> float:
    """Estimate the duration of these measurements on two idle cores."""
    warm_ups = {
        (
            each.setup.side,
            each.setup.contender,
            each.phase,
            each.cell.kind == "read" and each.cell.write_quorum,
        )
        for each in measurements
    }
    total = sum(
        8 + durations.round_s * (durations.rounds_max if side == APACHE else 1) for side, *_ in warm_ups
    )
    for _, setup, cell in measurements:
        load = timed_load(cell, durations)
        total += load["seconds"] + load.get("warmup_seconds", 0) + (2.5 if cell.kind == "write" else 0.3)
        if cell.kind == "cold":
            total += durations.read_entries / _FILL_PER_S
        elif cell.kind == "read" and setup.python:
            total += 2 * durations.lead_s
    return total
