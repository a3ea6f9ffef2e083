"""Classifies replicas as missing, corrupt or different, and joins consecutive ones into ranges."""

import random
from itertools import pairwise

import pytest

from bkctl.errors import (
    BookieHandleNotAvailableError,
    BookKeeperError,
    DataUnknownError,
    NoSuchEntryError,
    NoSuchLedgerError,
    ReadError,
    RequestTimeoutError,
)
from bkctl.formats.entry import Digester
from bkctl.inspection.replica_faults import (
    BadRange,
    BadReplica,
    RangeJoiner,
    ReplicaFault,
    detect_digester,
    find_bad_replicas,
)
from bkctl.types import BookieId, DigestType
from tests.support.packing import pack_entries

A, B, C = BookieId("a"), BookieId("b"), BookieId("c")
LEDGER = 7
CRC = Digester(DigestType.CRC32C, b"")
Body = bytes | BookKeeperError


def body(
    entry_id: int, payload: bytes, *, lac: int = -1, length: int = 10, digester: Digester = CRC
) -> bytes:
    return pack_entries(digester, LEDGER, entry_id, lac, length - len(payload), [payload])[0][0]


def judged(*copies: Body, digester: Digester = CRC, entry_id: int = 5) -> list[tuple[BookieId, ReplicaFault]]:
    bookies = [A, B, C][: len(copies)]
    asked = {b: [entry_id] for b in bookies}
    answered = {b: [copy] for b, copy in zip(bookies, copies, strict=True)}
    return [(bad.bookie_id, bad.fault) for bad in find_bad_replicas(LEDGER, asked, answered, digester)]


GOOD = body(5, b"good")
FLIPPED = GOOD[:-1] + bytes([GOOD[-1] ^ 1])


def test_replicas_that_differ_in_lac_and_digest_only_are_good() -> None:
    """Recovery and re-replication write another LAC, and so another digest."""
    assert judged(GOOD, body(5, b"good", lac=4), body(5, b"good", lac=9)) == []


@pytest.mark.parametrize("bit", [0, 40, 64, 130, 200, 256, 290])
def test_a_flipped_bit_anywhere_is_a_bad_digest(bit: int) -> None:
    damaged = bytearray(GOOD)
    damaged[bit // 8] ^= 1 << bit % 8
    assert judged(GOOD, bytes(damaged), GOOD) == [(B, ReplicaFault.DIGEST)]


@pytest.mark.parametrize("short", [b"", GOOD[:20], GOOD[:34]])
def test_a_replica_that_is_cut_off_is_a_bad_digest(short: bytes) -> None:
    assert judged(short, GOOD) == [(A, ReplicaFault.DIGEST)]


def test_another_entry_under_this_id_is_a_bad_digest() -> None:
    assert judged(GOOD, body(6, b"good")) == [(B, ReplicaFault.DIGEST)]


@pytest.mark.parametrize("error", [NoSuchEntryError("no"), NoSuchLedgerError("no")])
def test_what_the_bookie_denies_is_missing(error: BookKeeperError) -> None:
    assert judged(GOOD, error) == [(B, ReplicaFault.MISSING)]


@pytest.mark.parametrize(
    "error",
    [BookieHandleNotAvailableError("x"), RequestTimeoutError("x"), DataUnknownError("x"), ReadError("x")],
)
def test_i_do_not_know_is_never_taken_for_missing(error: BookKeeperError) -> None:
    assert judged(error, GOOD) == [(A, ReplicaFault.UNREACHABLE)]


def test_the_minority_differs() -> None:
    assert judged(GOOD, body(5, b"evil"), GOOD) == [(B, ReplicaFault.DIFFERS)]


def test_a_tie_makes_all_of_them_differ() -> None:
    assert judged(GOOD, body(5, b"evil")) == [(A, ReplicaFault.DIFFERS), (B, ReplicaFault.DIFFERS)]


def test_another_length_field_differs_though_the_payload_is_the_same() -> None:
    assert judged(GOOD, GOOD, body(5, b"good", length=11)) == [(C, ReplicaFault.DIFFERS)]


def test_a_corrupt_replica_has_no_vote() -> None:
    assert judged(GOOD, FLIPPED, FLIPPED) == [(B, ReplicaFault.DIGEST), (C, ReplicaFault.DIGEST)]


def test_replicas_without_a_digest_are_compared() -> None:
    dummy = Digester(DigestType.DUMMY, b"")
    good, evil = body(5, b"good", digester=dummy), body(5, b"gone", digester=dummy)
    assert judged(good, good, evil, digester=dummy) == [(C, ReplicaFault.DIFFERS)]


def test_a_mac_needs_its_password() -> None:
    mac = Digester(DigestType.MAC, b"secret")
    copy = body(5, b"good", digester=mac)
    assert judged(copy, copy, digester=mac) == []
    guess = Digester(DigestType.MAC, b"guess")
    assert [fault for _, fault in judged(copy, copy, digester=guess)] == [ReplicaFault.DIGEST] * 2


def test_striped_replicas_are_judged_by_entry() -> None:
    asked = {A: [0, 2, 3], B: [0, 1, 3], C: [1, 2]}
    bodies = {i: body(i, b"%d" % i) for i in range(4)}
    answered: dict[BookieId, list[Body]] = {b: [bodies[i] for i in ids] for b, ids in asked.items()}
    assert find_bad_replicas(LEDGER, asked, answered, CRC) == []
    answered[B][1] = NoSuchEntryError("no")
    answered[A][2] = FLIPPED
    found = find_bad_replicas(LEDGER, asked, answered, CRC)
    assert [(bad.entry_id, bad.bookie_id, bad.fault) for bad in found] == [
        (1, B, ReplicaFault.MISSING),
        (3, A, ReplicaFault.DIGEST),
    ]


@pytest.mark.parametrize("seed", range(20))
def test_runs_hold_exactly_the_bad_copies_whatever_the_batches(seed: int) -> None:
    drawn = random.Random(seed)
    ids = sorted(drawn.sample(range(200), 120))
    faults = [
        None,
        None,
        None,
        ReplicaFault.MISSING,
        ReplicaFault.MISSING,
        ReplicaFault.UNREACHABLE,
        ReplicaFault.DIGEST,
    ]
    bad = {i: fault for i in ids if (fault := drawn.choice(faults)) is not None}
    joiner, runs, rest = RangeJoiner(), [], list(ids)
    while rest:
        batch = rest[: drawn.randint(1, 20)]
        rest = rest[len(batch) :]
        runs += joiner.batch({A: batch}, [BadReplica(i, A, bad[i]) for i in batch if i in bad])
    runs += joiner.end()
    for run in runs:
        covered = [i for i in ids if run.first <= i <= run.last]
        assert {bad.get(i) for i in covered} == {run.fault}
        assert run.entries == len(covered)
        assert run.entries == 1 or run.fault is not ReplicaFault.DIGEST
    assert sum(run.entries for run in runs) == len(bad)
    for before, after in pairwise(runs):
        between = [i for i in ids if before.last < i < after.first]
        assert between or before.fault is not after.fault or before.fault is ReplicaFault.DIGEST


def test_runs_of_bookies_are_apart() -> None:
    joiner = RangeJoiner()
    bad = [
        BadReplica(0, A, ReplicaFault.MISSING),
        BadReplica(0, B, ReplicaFault.MISSING),
        BadReplica(1, A, ReplicaFault.MISSING),
    ]
    ended = list(joiner.batch({A: [0, 1], B: [0, 1]}, bad))
    assert ended == [BadRange(B, ReplicaFault.MISSING, 0, 0, 1, None)]
    assert list(joiner.end()) == [BadRange(A, ReplicaFault.MISSING, 0, 1, 2, None)]


@pytest.mark.parametrize("digest_type", [DigestType.CRC32, DigestType.CRC32C, DigestType.MAC])
def test_a_digest_that_the_metadata_does_not_name_is_recognised(digest_type: DigestType) -> None:
    copy = body(5, b"good", digester=Digester(digest_type, b"pw"))
    answered: dict[BookieId, list[Body]] = {A: [FLIPPED], B: [copy]}
    found = detect_digester(LEDGER, answered, {A: [5], B: [5]}, b"pw")
    assert found is not None
    assert found.digest_type is digest_type
    assert detect_digester(LEDGER, {A: [FLIPPED]}, {A: [5]}, b"pw") is None


def test_no_replica_is_bad_where_none_is_checked() -> None:
    """`ledger verify --bookie b1` of a ledger that b1 has nothing of."""
    assert find_bad_replicas(LEDGER, {}, {}, CRC) == []
