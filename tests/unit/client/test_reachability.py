"""The rule for "unreachable from here", and the probes that feed it."""

import asyncio
from itertools import product
from types import SimpleNamespace

import pytest

from bkctl import errors
from bkctl.client.reachability import probe_bookies, with_bookies
from bkctl.errors import ConnectionFault
from bkctl.metadata.registration import BookieSets
from bkctl.quorum.reachability import Failure, find_unreachable

pytestmark = pytest.mark.instant

_RESPONSES = {"security", "hostname_mismatch", "own_certificate", "rejected"}
_RTT_S, _TIMEOUT_S = 0.1, 5
HEALTHY = _RTT_S, None
REFUSED = _RTT_S, errors.BookieHandleNotAvailableError
DROPPED = _TIMEOUT_S, errors.RequestTimeoutError


def test_only_registered_bookies_without_any_response_are_unreachable() -> None:
    for count in range(4):
        for outcomes in product(["ok", None, *ConnectionFault], repeat=count):
            bookies = dict(zip("abc", outcomes, strict=False))
            failures = {name: Failure("failed", each) for name, each in bookies.items() if each != "ok"}
            found = find_unreachable(bookies, failures | {"lost": Failure("failed")})
            none_responds = count > 0 and {"ok", *_RESPONSES}.isdisjoint(outcomes)
            assert bool(found) == (none_responds or ConnectionFault.PROXY in outcomes), outcomes


def test_the_message_names_a_reason_and_both_causes() -> None:
    text = str(find_unreachable(["a"], {"a": Failure("bookie a: unknown host a.invalid")}))
    assert text.startswith("the only registered bookie is unreachable from here; ")
    assert text.endswith("has just failed (a: unknown host a.invalid)")


class Client:
    """Each bookie has a delay, and the class of its error or None."""

    def __init__(self, *bookies) -> None:
        self.bookies = {f"b{number:03}": each for number, each in enumerate(bookies)}
        self.probed = 0
        self.pool, self._metadata = self, SimpleNamespace(registration=self)

    async def _retry_store(self, operation):
        return await operation()

    async def sets(self) -> BookieSets:
        await asyncio.sleep(_RTT_S)
        return BookieSets(frozenset(self.bookies), frozenset())

    def channel(self, bookie_id: str):
        delay_s, kind = self.bookies[bookie_id]

        async def capacity() -> None:
            self.probed += 1
            await asyncio.sleep(delay_s)
            if kind:
                raise kind("failed")

        return SimpleNamespace(capacity=capacity)


@pytest.mark.parametrize(
    ("bookies", "is_unreachable", "probes", "seconds"),
    [
        ([], False, 0, 0.1),
        ([HEALTHY] * 100, False, 1, 0.2),
        ([REFUSED] * 99 + [HEALTHY], False, 100, 0.3),
        ([DROPPED] * 99 + [HEALTHY], False, 100, 1.25),
        ([REFUSED, (_RTT_S, errors.UnauthorizedAccessError)], False, 2, 0.3),
        ([REFUSED, (_RTT_S, errors.TooManyRequestsError)], False, 2, 0.3),
        ([REFUSED] * 100, True, 100, 0.4),
        ([DROPPED] * 100, True, 100, 6.25),
    ],
)
async def test_probes_end_with_the_first_response(bookies, is_unreachable, probes, seconds) -> None:
    client, clock = Client(*bookies), asyncio.get_running_loop().time
    started_s = clock()
    assert (bool(await probe_bookies(client)), client.probed) == (is_unreachable, probes)
    assert clock() - started_s == pytest.approx(seconds, abs=0.01)


async def test_bookies_whose_sessions_expire_during_the_probes_are_down() -> None:
    client = Client(DROPPED, DROPPED)
    asyncio.get_running_loop().call_later(_TIMEOUT_S, client.bookies.clear)
    assert await probe_bookies(client) is None


async def test_a_concurrent_check_adds_no_time() -> None:
    clock = asyncio.get_running_loop().time
    started_s = clock()
    assert await with_bookies(Client(HEALTHY), asyncio.sleep(1, "plan")) == "plan"
    assert clock() - started_s == pytest.approx(1, abs=0.01)


@pytest.mark.parametrize(
    ("seconds", "error", "expected"),
    [
        (0, None, errors.BookiesUnreachableError),
        (3600, AssertionError, errors.BookiesUnreachableError),
        (0, errors.RefusedError, errors.BookiesUnreachableError),
        (0, errors.ReadError, errors.BookiesUnreachableError),
        (0, errors.NotFoundError, errors.NotFoundError),
    ],
)
async def test_the_finding_replaces_an_outcome_that_depends_on_bookies(
    seconds, error, expected, caplog
) -> None:
    async def query() -> None:
        await asyncio.sleep(seconds)
        if error:
            raise error

    with pytest.raises(expected):
        await with_bookies(Client(DROPPED), query())
    assert not caplog.text


def test_a_proxy_that_fails_between_two_probes_is_no_evidence_about_any_bookie():
    failures = {
        "b2": Failure("connection lost"),
        "b3": Failure("bookie b3: the proxy failed", ConnectionFault.PROXY),
    }
    found = find_unreachable(["b1", "b2", "b3"], failures)
    assert str(found) == "the state of the bookies is unknown, because the proxy failed"
