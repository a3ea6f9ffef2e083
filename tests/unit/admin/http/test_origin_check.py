"""Cross-origin requests are rejected; scrapers, probes and curl are served."""

import socket

import pytest

from bkctl.admin.http.origin_check import OriginCheck

GUARD = OriginCheck(["b1.example.com", "Metrics.Example.org"])


@pytest.mark.parametrize(
    "host",
    [
        "10.1.2.3:8080", "127.0.0.1", "[::1]:8080", "[2001:db8::7]", "localhost:8080", "bookie-0",
        "bookie-0.bookie.pulsar.svc.cluster.local:8080", "bookie.pulsar.svc", "b1.example.com:8080",
        "B1.example.com.", "metrics.example.org", socket.gethostname(), "",
    ],
)  # fmt: skip
async def test_names_that_lead_here_are_taken(host: str) -> None:
    assert await GUARD.rejection_reason(host, None) == ""


@pytest.mark.parametrize(
    "host", ["site.example", "evil.com:8080", "b1.example.com.evil.com", "10.1.2.3.evil.com"]
)
async def test_foreign_names_are_refused(host: str, name_server) -> None:
    assert "is not a name of this bookie; add it to bkctl.httpHosts" in await GUARD.rejection_reason(
        host, None
    )


@pytest.mark.parametrize(
    ("origin", "refused"),
    [
        ("http://b1.example.com:8080", False),
        ("http://evil.com", True),
        ("http://b1.example.com", True),
        ("null", True),
        ("", True),
    ],
)
async def test_a_page_may_ask_only_where_it_came_from(origin: str, refused: bool) -> None:
    assert (await GUARD.rejection_reason("b1.example.com:8080", origin) != "") is refused


async def test_the_qualified_name_is_looked_up_when_it_is_needed(name_server):
    check = OriginCheck([])
    assert not name_server.queries
    assert await check.rejection_reason("own.example.com", None)
    name_server.records["own.example.com"] = [socket.gethostname()]
    assert await check.rejection_reason("own.example.com", None) == ""
