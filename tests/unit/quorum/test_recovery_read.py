"""What the responses to a recovery's read prove, also if replicas differ."""

import pytest

from bkctl.errors import BookieHandleNotAvailableError, DigestMatchError, NoSuchEntryError
from bkctl.formats.entry import Digester
from bkctl.quorum.recovery_read import Dispute, Recoverable, RecoveryRead
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieIndex, DigestType, EntryId
from tests.support.packing import pack_entries

DIGESTER = Digester(DigestType.MAC, b"")
ERRORS = {"-": NoSuchEntryError(""), "x": DigestMatchError(""), "!": BookieHandleNotAvailableError("")}


def _read(responses: str, ack_quorum: int) -> RecoveryRead:
    """Each character is one bookie's response: a version (with its own LAC), one of `ERRORS`, or none yet."""
    size = len(responses)
    read = RecoveryRead(RoundRobinSchedule(size, size, ack_quorum), EntryId(9), DIGESTER.digest_bytes)
    for index, response in enumerate(responses):
        for _ in range(2):  # each bookie counts once
            if response in ERRORS:
                read.failed(BookieIndex(index), ERRORS[response])
            elif response != ".":
                read.found(
                    BookieIndex(index), *pack_entries(DIGESTER, 5, 9, index, 0, [response.encode()])[0]
                )
    return read


def _result(read: RecoveryRead, state: Recoverable) -> str:
    assert state is not Recoverable.UNKNOWN or read.error is not None
    return read.body[-1:].decode() if read.body and state is Recoverable.FOUND else state.value


@pytest.mark.parametrize(
    ("responses", "expected"),
    [
        ("A..", "A"), (".A.", "pending"), (".AA", "A"), ("-A.", "pending"), ("-A-", "absent"), ("A--", "A"),
        ("-A!", "A"), ("xA!", "A"), ("!A!", "unknown"), ("-..", "pending"),
        ("--.", "absent"), ("-!x", "unknown"),
    ],
)  # fmt: skip
def test_only_a_trusted_bookie_decides_alone(responses: str, expected: str) -> None:
    read = _read(responses, 2)
    assert _result(read, read.decide(lambda index: index == 0)) == expected


@pytest.mark.parametrize(
    ("responses", "ack_quorum", "on_bkctl", "on_apache"),
    [
        ("BAA", 2, "A", "A"), ("AA.", 2, "pending", "pending"), ("AA!", 2, "A", "A"),
        ("B--", 2, "absent", "absent"), ("BA-", 2, "absent", "unknown"), ("BA!", 2, "unknown", "unknown"),
        ("BAx", 2, "unknown", "unknown"), ("BA", 2, "absent", "unknown"), ("BA", 1, "unknown", "unknown"),
        ("BAA", 1, "A", "A"), ("BAA", 3, "absent", "A"), ("BBA!!", 3, "unknown", "unknown"),
    ],
)  # fmt: skip
def test_a_vote_keeps_the_majority(responses: str, ack_quorum: int, on_bkctl: str, on_apache: str) -> None:
    for are_immutable, expected in (True, on_bkctl), (False, on_apache):
        read = _read(responses, ack_quorum)
        assert _result(read, read.vote(Dispute(are_immutable))) == expected


def test_a_vote_remembers_the_outvoted_and_the_unavailable_bookies() -> None:
    dispute = Dispute(are_immutable=False)
    for responses in ("BAA", "BA-", "BA!", "BA."):
        read = _read(responses, 2)
        assert _result(read, read.vote(dispute)) == "A"
    assert dispute == Dispute(False, outvoted={BookieIndex(0)}, unavailable={BookieIndex(2)})
