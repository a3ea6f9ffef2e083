"""The URLs of a SOCKS5 proxy, connections through it, and the classes of their failures."""

import asyncio
import stat
import tempfile
from pathlib import Path

import pytest

from bkctl.errors import BadInputError, ConnectionFault
from bkctl.runtime import connection_errors, resolver
from bkctl.runtime.socks import SocksProxy
from bkctl.runtime.tunnel import Tunnel
from bkctl.security.faults import fault_of
from tests.support.polling import eventually_async

GRANTED = b"\5\0\0\1" + bytes(6)


def parse(url):
    return SocksProxy.parse(url, "the URL")


@pytest.mark.parametrize(
    ("url", "expected", "shown"),
    [
        ("socks5://gateway", SocksProxy("gateway", 1080), "socks5://gateway:1080"),
        (" socks5://h:1 ", SocksProxy("h", 1), "socks5://h:1"),
        ("SOCKS5H://[::1]:7/", SocksProxy("::1", 7), "socks5://[::1]:7"),
        ("socks5://me:s3cret%2F@@h:1", SocksProxy("h", 1, "me", "s3cret/@"), "socks5://h:1"),
    ],
)
def test_a_url_is_parsed_and_shown_without_credentials(url, expected, shown):
    assert (parse(url), str(parse(url))) == (expected, shown)
    assert "s3cret" not in repr(parse(url))


@pytest.mark.parametrize(
    ("url", "why"),
    [
        ("me:s3cret@h:1080", "no scheme"),
        ("http://me:s3cret@h", "only SOCKS5"),
        ("socks4://h", "only SOCKS5"),
        ("socks5://", "needs a host"),
        ("socks5://a b", "needs a host"),
        ("socks5://[::1", "needs a host"),
        ("socks5://me:s3cret", "port"),
        ("socks5://h:0", "port"),
        ("socks5://h:65536", "port"),
        ("socks5://me:s3cret/x@h", "percent-encoded"),
        ("socks5://s3cret@h", "user and the password"),
        ("socks5://me:s3cret%FF@h", "ASCII"),
        pytest.param(f"socks5://me:{'s3cret' * 43}@h", "255", id="long password"),
    ],
)
def test_a_bad_url_is_explained_but_not_quoted(url, why):
    with pytest.raises(BadInputError, match=f"^the URL is invalid: .*{why}.*; write socks5://") as raised:
        parse(url)
    assert "s3cret" not in str(raised.value)


@pytest.mark.parametrize(
    ("host", "reply"),
    [("b1.test", b"\5\0\0\3\2gw\0\0"), ("127.0.0.1", GRANTED), ("::1", b"\5\0\0\4" + bytes(18))],
)
async def test_the_proxy_gets_the_host_and_the_caller_all_later_bytes(runner, proxy, host, reply):
    proxy.login, proxy.reply = (b"me", b"p/w"), reply + b"first"
    reader, writer = await resolver.open_stream(host, 3181, parse(proxy.url.replace("//", "//me:p%2Fw@")))
    assert (await reader.read(), proxy.targets) == (b"first", [(host, 3181)])
    writer.close()


@pytest.mark.parametrize(
    ("behaviour", "login", "message", "fault"),
    [
        ({"greeting": b"HTTP/1.1 400"}, "", "does not respond as a SOCKS5", ConnectionFault.PROXY),
        ({"reply": b"\5\0\0\7\0\0\0"}, "", "does not respond as a SOCKS5", ConnectionFault.PROXY),
        ({"login": (b"me", b"pw")}, "", "requires authentication", ConnectionFault.PROXY),
        ({"login": (b"me", b"pw")}, "me:s3cret@", "rejects the user or the password", ConnectionFault.PROXY),
        ({"greeting": b"\5\xff"}, "me:s3cret@", "accepts no password", ConnectionFault.PROXY),
        ({"reply": b"\5\2"}, "", "cannot connect to it: its rules forbid", None),
        ({"exits": True}, "", "is unreachable: connection refused", ConnectionFault.PROXY),
        ({"reply": b"\5\5"}, "", "cannot connect to it: connection refused", None),
        ({"reply": b""}, "", "cannot connect to it: the port is closed", None),
    ],
)
async def test_a_failure_is_attributed_to_the_proxy_or_the_target(proxy, behaviour, login, message, fault):
    vars(proxy).update(behaviour)
    with pytest.raises(ConnectionError) as raised:
        await parse(proxy.url.replace("//", f"//{login}")).open_socket("b1.test", 3181)
    assert connection_errors.reason(raised.value).startswith(f"the proxy {proxy.url} {message}")
    assert fault_of(raised.value) is fault


async def test_a_timeout_at_a_silent_proxy_is_not_one_of_the_target(proxy):
    proxy.greeting = b""
    with pytest.raises(TimeoutError) as raised:
        async with asyncio.timeout(0.01):
            await parse(proxy.url).open_socket("b1.test", 3181)
    assert connection_errors.reason(raised.value).startswith(f"the proxy {proxy.url} ")
    assert fault_of(raised.value) is ConnectionFault.PROXY


async def test_a_name_that_cannot_be_sent_is_unknown(proxy):
    with pytest.raises(OSError, match="unknown host"):
        await parse(proxy.url).open_socket("x" * 300, 3181)


async def test_a_tunnel_is_private_and_ends_with_its_connections(runner, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / ("too long for a socket" * 5)))
    attempts = []

    async def connect(protocol):
        attempts.append(protocol)
        await asyncio.Event().wait()

    tunnel = Tunnel(connect)
    path = Path((await tunnel.open()).removeprefix("unix:"))
    assert stat.S_IMODE(path.parent.stat().st_mode) == 0o700
    reader, writer = await asyncio.open_unix_connection(path)
    await eventually_async(lambda: attempts)
    await tunnel.close()
    assert (await reader.read(), path.parent.exists()) == (b"", False)
    writer.close()
    with pytest.raises(ConnectionError, match="closed"):
        await tunnel.open()
