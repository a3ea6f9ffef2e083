"""What identifies a ledger across updates, undo and restores."""

from dataclasses import replace

import pytest

from bkctl.errors import CorruptDataError
from bkctl.formats import index
from bkctl.formats.ledger_identity import (
    ANY_NODE,
    MIXED,
    NO_NODE,
    Cutoff,
    decode_identities,
    encode_identities,
    identity_of,
    is_from_metadata,
    is_same,
    is_stored_ledger,
    provisional_identity,
    updated_identity,
)
from bkctl.types import IMPORTING_KEY, DigestType, LedgerMetadata, Segment

OWN = LedgerMetadata(1, 1, 1, (Segment(0, ("a",)),), ctime_ms=500, created_ms=1000, creator_token=7)
JAVA = replace(OWN, ctime_ms=None)  # without storeSystemTimeAsLedgerCreationTime
UPDATED = {"creator_token": 0, "segments": (Segment(0, ("b",)),)}  # by Apache BookKeeper
WIDER = {"ensemble_size": 2, "segments": (Segment(0, ("a", "b")),)}
RECREATED = {"created_ms": 2000}


@pytest.mark.parametrize(
    ("recorded", "changes", "expected"),
    [
        (OWN, {}, True),
        (OWN, RECREATED, True),
        (OWN, {"creator_token": 8}, False),  # even if all clocks stand still
        (OWN, UPDATED | RECREATED, True),
        (OWN, UPDATED | RECREATED | {"custom_metadata": {"bkctl.givenUp": b"1"}}, True),
        (OWN, UPDATED | RECREATED | {"ctime_ms": 499}, False),
        (JAVA, UPDATED, True),
        (JAVA, UPDATED | RECREATED, None),
        (JAVA, UPDATED | RECREATED | {"password": b"other"}, False),
        (JAVA, UPDATED | RECREATED | {"custom_metadata": {"application": b"pulsar"}}, False),
        (replace(OWN, custom_metadata={IMPORTING_KEY: b""}), UPDATED | RECREATED | {"ctime_ms": 1}, None),
    ],
)
def test_two_versions_are_compared(recorded, changes, expected):
    assert is_same(identity_of(recorded), identity_of(replace(recorded, **changes))) is expected


# The table in docs/internals/safety-records.md. Without its row, a case would have the opposite result.
ROWS = {
    "1: equal tokens": (OWN, RECREATED | {"password": b"other"}, NO_NODE, True),
    "1: different tokens": (OWN, {"creator_token": 8}, ANY_NODE, False),
    "2: the same node": (OWN, UPDATED | {"password": b"other"}, NO_NODE, True),
    "3: other quorums": (OWN, UPDATED | RECREATED | WIDER, ANY_NODE, False),
    "3: another digest": (OWN, UPDATED | RECREATED | {"digest_type": DigestType.DUMMY}, ANY_NODE, False),
    "3: another password": (OWN, UPDATED | RECREATED | {"password": b"other"}, ANY_NODE, False),
    "3: other custom metadata": (OWN, UPDATED | RECREATED | {"custom_metadata": {"a": b""}}, ANY_NODE, False),
    "4: equal times": (OWN, UPDATED | RECREATED, NO_NODE, True),
    "4: different times": (OWN, UPDATED | RECREATED | {"ctime_ms": 499}, ANY_NODE, False),
    "5: the node existed": (JAVA, UPDATED | RECREATED, Cutoff(2000), True),
    "6: a restored node": (JAVA, UPDATED | RECREATED, Cutoff(1500, 2000, 1500), True),
    "7: a younger node": (JAVA, UPDATED | RECREATED, Cutoff(1999, 1999), False),
}


@pytest.mark.parametrize("row", ROWS)
def test_the_first_row_whose_condition_holds_decides(row):
    recorded, changes, cutoff, expected = ROWS[row]
    assert is_stored_ledger(identity_of(recorded), replace(recorded, **changes), cutoff) is expected


@pytest.mark.parametrize("recorded", [None, provisional_identity(999), MIXED])
@pytest.mark.parametrize(
    ("cutoff", "expected"),
    [
        (ANY_NODE, True),
        (NO_NODE, False),
        (Cutoff(1000, writer_ms=0), True),  # the writer's clock counts only for a restored node
        (Cutoff(999, restored_ms=1000, writer_ms=500), True),
        (Cutoff(999, restored_ms=1000, writer_ms=499), False),
        (Cutoff(999, restored_ms=999, writer_ms=500), False),  # and never in its favour
    ],
)
def test_without_an_identity_the_age_decides_unless_the_entries_are_mixed(recorded, cutoff, expected):
    assert is_stored_ledger(recorded, OWN, cutoff) is (expected and recorded != MIXED)


@pytest.mark.parametrize(("stored_ms", "expected"), [(1000, True), (5000, True), (999, None), (0, None)])
def test_a_provisional_identity_matches_only_a_node_that_already_existed(stored_ms, expected):
    recorded = provisional_identity(stored_ms)
    assert is_same(recorded, identity_of(OWN)) is expected
    assert not is_from_metadata(recorded)
    assert updated_identity(recorded, identity_of(JAVA)) == identity_of(JAVA)


@pytest.mark.parametrize("recorded", [None, b"of a later release"])
def test_an_unusable_identity_proves_nothing_and_is_replaced(recorded):
    assert is_same(recorded, identity_of(OWN)) is None
    assert updated_identity(recorded, identity_of(OWN)) == identity_of(OWN)


def test_a_dropped_token_still_identifies_a_backup():
    recorded = updated_identity(identity_of(JAVA), identity_of(replace(JAVA, **UPDATED)))
    assert is_same(recorded, identity_of(replace(JAVA, **RECREATED))) is True


def test_the_stored_forms_do_not_change():
    identity = bytes.fromhex("0000000000000007 00000000000003e8 00000000000001f4 69aef20e")
    assert identity_of(OWN) == identity
    plain = index.LedgerData(False, b"key")
    value = index.pack_ledger_data(replace(plain, identity=identity))
    assert value == index.pack_ledger_data(plain) + b"\xc2\x3e\x1c" + identity  # field 1000
    assert index.unpack_ledger_data(value).identity == identity


def test_a_list_is_protected_by_its_checksum():
    identities = {3: identity_of(OWN), 1 << 40: identity_of(JAVA)}
    data = encode_identities(identities)
    assert decode_identities(data) == identities
    for corrupt in (b"", data[:-1], data[:10] + b"\xff" + data[11:]):
        with pytest.raises(CorruptDataError):
            decode_identities(corrupt)
