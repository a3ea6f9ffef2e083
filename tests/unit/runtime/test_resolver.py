"""Name lookups honour deadlines, do not delay each other or an exit, and are never cached."""

import ast
import asyncio
import socket
import subprocess
import sys
import textwrap
import threading
from pathlib import Path

import pytest

from bkctl.runtime import connection_errors, resolver
from tests.support.polling import eventually_async

pytestmark = [pytest.mark.slow, pytest.mark.fault("F73")]


async def test_an_address_needs_no_lookup(name_server):
    assert await resolver.resolve("::1") == ["::1"]
    assert resolver.resolve_blocking("192.0.2.1") == ["192.0.2.1"]
    assert not name_server.threads


async def test_neither_failures_nor_results_are_cached(name_server, runner):
    with pytest.raises(socket.gaierror, match=r"unknown host b1$"):
        await resolver.resolve("b1")
    for address in ("192.0.2.1", "192.0.2.2"):
        name_server.records["b1"] = [address]
        assert await resolver.resolve("b1") == resolver.resolve_blocking("b1") == [address]


@pytest.mark.parametrize("name", ["a..b", "x" * 300])
def test_a_malformed_name_is_an_unknown_host(name):
    with pytest.raises(socket.gaierror, match="unknown host"):
        resolver.resolve_blocking(name)


async def test_reverse_lookups(name_server, monkeypatch):
    name_server.records |= {"b1": ["192.0.2.1"], "b1.example": ["192.0.2.1"]}
    assert await resolver.reverse("192.0.2.1") == resolver.reverse_blocking("192.0.2.1") == "b1"
    with pytest.raises(socket.gaierror, match=r"unknown host 192\.0\.2\.2"):
        await resolver.reverse("192.0.2.2")
    monkeypatch.setattr(socket, "gethostname", lambda: "192.0.2.1")
    assert await resolver.qualified_name() == resolver.qualified_name_blocking() == "b1.example"
    monkeypatch.setattr(socket, "gethostname", lambda: "unlisted")
    assert await resolver.qualified_name() == resolver.qualified_name_blocking() == "unlisted"


async def test_a_hung_name_takes_one_thread_and_delays_no_other(name_server):
    name_server.records |= {"hung": ["192.0.2.1"], "b2": ["192.0.2.2"]}
    name_server.hung.add("hung")
    waiting = [asyncio.create_task(resolver.resolve("hung")) for _ in range(500)]
    await eventually_async(lambda: name_server.queries["hung"])
    assert await resolver.resolve("b2") == ["192.0.2.2"]
    waiting.pop().cancel()  # which must not affect the others
    name_server.release()
    assert await asyncio.gather(*waiting) == [["192.0.2.1"]] * 499
    assert name_server.queries["hung"] == 1


async def test_threads_are_bounded_and_end(name_server):
    names = [f"b{number}" for number in range(135)]
    name_server.records |= {name: ["192.0.2.1"] for name in names}
    name_server.hung.update(names)
    waiting = asyncio.gather(*map(resolver.resolve, names))
    await eventually_async(lambda: len(name_server.queries) >= 128)
    name_server.release()
    assert len(await waiting) == 135
    assert len(name_server.threads) == 128
    await eventually_async(lambda: sum(each.name == "bkctl-resolver" for each in threading.enumerate()) == 1)


async def test_a_deadline_says_that_the_lookup_failed(name_server, runner):
    name_server.hung.add("b1")
    expected = "host b1 cannot be looked up: no name server responds"
    with pytest.raises(socket.gaierror, match=expected):
        await resolver.resolve("b1", 0.01)
    with pytest.raises(socket.gaierror, match=expected):
        resolver.resolve_blocking("b1", 0.01)
    with pytest.raises(TimeoutError) as raised:
        async with asyncio.timeout(0.01):
            await resolver.connect(asyncio.Protocol, "b1", 1)
    assert connection_errors.reason(raised.value, late="no connection") == expected


async def test_each_address_is_tried(name_server, runner):
    name_server.records["b1"] = ["127.0.0.2", "127.0.0.1"]
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        transport, _ = await resolver.connect(asyncio.Protocol, "b1", port)
        assert transport.get_extra_info("peername") == ("127.0.0.1", port)
        transport.abort()
    with pytest.raises(OSError, match="Errno") as raised:
        await resolver.open_stream("b1", port)
    assert connection_errors.reason(raised.value) == "connection refused"


PROLOGUE = """
import asyncio, atexit, os, socket, threading, warnings
from bkctl.runtime import resolver

def getaddrinfo(host, *_, **__):
    if host == "hung" and os.getpid() == parent:
        threading.Event().wait()
    return [(0, 0, 0, "", ("192.0.2.1", 0))]

def show(host):
    print(*asyncio.run(resolver.resolve(host)), flush=True)

parent, socket.getaddrinfo = os.getpid(), getaddrinfo
"""
PROGRAMS = {
    "exit during a lookup": """
        try:
            asyncio.run(resolver.resolve("hung", 0.01))
        except OSError:
            show("b1")
        """,
    "atexit": "atexit.register(show, 'b1')",
    "no further threads": """
        def refuse(_):
            raise RuntimeError("can't create new thread at interpreter shutdown")
        threading.Thread.start = refuse
        show("b1")
        """,
    "fork": """
        warnings.simplefilter("ignore")
        resolver.start_resolving("hung")
        resolver.resolve_blocking("b1")
        if os.fork():
            os.wait()
        else:
            show("hung")
        """,
}


@pytest.mark.parametrize("situation", PROGRAMS)
def test_a_program_resolves_and_exits(situation):
    command = [sys.executable, "-c", PROLOGUE + textwrap.dedent(PROGRAMS[situation])]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "192.0.2.1\n", "")


LOOKUPS = {
    *("getaddrinfo", "gethostbyname", "gethostbyname_ex", "gethostbyaddr", "getfqdn", "getnameinfo"),
    *("create_connection", "open_connection", "sock_connect", "connect_ex", "create_datagram_endpoint"),
    *("create_server", "start_server", "TCPSite", "run_app", "insecure_channel", "secure_channel"),
    *("urlopen", "HTTPConnection", "HTTPSConnection", "ClientSession", "KazooClient"),
}
GIVEN_ADDRESSES = {  # calls that receive only IP addresses or sockets
    "admin/http/server.py": {"create_server"},
    "admin/rpc/channel.py": {"insecure_channel"},
    "admin/rpc/lazy_listener.py": {"create_server"},
    "admin/sockets.py": {"create_server"},
    "metadata/drivers/oxia_channel.py": {"insecure_channel", "secure_channel"},
    "metadata/drivers/zookeeper_connection.py": {"create_connection"},
    "metadata/drivers/zookeeper_session.py": {"KazooClient"},
    "server/identity.py": {"create_server"},
    "server/requests/listener.py": {"create_server"},
    "tui/web.py": {"TCPSite"},
}


def test_no_other_module_looks_up_names():
    package, found = Path(resolver.__file__).parents[1], {}
    for path in package.rglob("*.py"):
        text = path.read_text()
        if path.samefile(resolver.__file__) or not any(name in text for name in LOOKUPS):
            continue
        nodes = list(ast.walk(ast.parse(text)))
        used = {node.attr for node in nodes if isinstance(node, ast.Attribute)}
        imported = {node.name for node in nodes if isinstance(node, ast.alias)}
        called = {getattr(node.func, "id", "") for node in nodes if isinstance(node, ast.Call)}
        bases = {getattr(base, "id", "") for node in nodes for base in getattr(node, "bases", ())}
        if names := LOOKUPS & (used | imported & (called | bases)):
            found[str(path.relative_to(package))] = names
    assert found == GIVEN_ADDRESSES


def test_every_outgoing_connection_is_given_the_proxy():
    package = Path(resolver.__file__).parents[1]
    connecting = ("resolver.connect", "resolver.open_stream", "resolver.open_socket")
    direct = {
        str(path.relative_to(package))
        for path in package.rglob("*.py")
        if any(map((text := path.read_text()).__contains__, connecting))
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Call)
        and any(ast.unparse(each) in connecting for each in (node.func, *node.args))
        and not any(ast.unparse(each).endswith("proxy") for each in node.args)
    }
    assert direct == {
        "admin/rpc/lazy_listener.py",
        "runtime/socks.py",
    }  # to its own process, and to the proxy
