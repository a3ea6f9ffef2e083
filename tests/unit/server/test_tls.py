"""Bookies and clients of this process speak TLS with each other, on both event loops."""

import asyncio
import os
from pathlib import Path
from typing import Any

import pytest

from bkctl.client.transport import handshake
from bkctl.errors import BookieHandleNotAvailableError, BookKeeperError, SecurityError
from bkctl.formats import request_v3 as v3
from bkctl.formats import start_tls
from bkctl.formats.bookie_identity import BookieTarget
from bkctl.formats.entry import master_key
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode as E
from bkctl.types import Address, BookieId
from tests.support.certificates import Authority, authority
from tests.support.embedded_bookie import Wire, add, read, running_bookie
from tests.unit.server.auth_helpers import client_keys, pool_to

pytestmark = pytest.mark.slow

B1 = BookieId("bookie-1")


class Sink:
    """Waits for the answers to adds."""

    def __init__(self, count: int) -> None:
        self._missing = count
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def adds_stored(self, _: BookieId, first_entry_id: int, last_entry_id: int) -> None:
        self._missing -= last_entry_id - first_entry_id + 1
        if not self._missing:
            self.done.set_result(None)

    def add_failed(self, _: BookieId, _entry_id: int, error: BookKeeperError) -> None:
        self.done.set_exception(error)

    def channel_lost(self, _: BookieId, error: BookKeeperError) -> None:
        if not self.done.done():
            self.done.set_exception(error)


@pytest.mark.slow
def test_every_kind_of_connection_is_encrypted(tmp_path: Path, runner: asyncio.Runner) -> None:
    """With 3 MiB, each way takes many records, and the bookie's answers fill several buffers."""
    texts = authority().write_pem(tmp_path / "keys")
    required = texts | {"tlsClientAuthentication": "true", "bkctl.tlsRequired": "true"}
    payloads = [os.urandom(size) for size in (1, 1 << 10, 70_000, 1 << 20, 2 << 20, 100)]

    async def scenario() -> None:
        async with running_bookie(tmp_path, **required) as server:
            pool = pool_to(server, client_keys(tmp_path, required))
            channel = pool.channel(B1)
            sink = Sink(len(payloads))
            channel.attach(7, sink)
            requests = [add(7, number, payload) for number, payload in enumerate(payloads)]
            channel.send_adds(7, b"".join(request.encode() for request in requests))
            await sink.done
            assert await channel.read_entries(7, range(len(payloads))) == [r.body for r in requests]
            last = await channel.read_last(7, fence_key=master_key(b""))
            assert last == requests[-1].body
            total_bytes, free_bytes = await channel.bookie_info()
            assert total_bytes >= free_bytes > 0
            assert all(not connection.unauthenticated for connection in server.listener.connections)
            await pool.close()

    runner.run(scenario())


def test_a_client_without_keys_is_served_unless_tls_is_required(tmp_path: Path) -> None:
    texts = authority().write_pem(tmp_path / "keys")

    async def scenario() -> None:
        async with running_bookie(tmp_path / "open", **texts) as server:
            assert (await (await Wire.to(server)).ask(add(7, 0))).rc == 0
        required = texts | {"bkctl.tlsRequired": "true"}
        async with running_bookie(tmp_path / "closed", **required) as server:
            wire = await Wire.to(server)
            refused = v3.encode(_read_of_v3())
            wire.send(refused)
            answer = pb.Response.FromString(await wire.frame())
            assert (answer.status, answer.header.txnId) == (pb.EUA, 5)
            assert not answer.HasField("readResponse")
            assert (await wire.ask(add(7, 0))).rc == E.EUA.rc
            assert (await wire.ask(add(7, 0, bytes(100_000)))).rc == E.EUA.rc
            assert (await wire.ask(read(7, 0))).rc == E.EUA.rc
            assert server.storage.ledger(7) is None

    asyncio.run(scenario())


def _read_of_v3() -> pb.Request:
    request = v3.new_request(pb.READ_ENTRY, 5)
    request.readRequest.ledgerId, request.readRequest.entryId = 7, 0
    return request


@pytest.mark.simulated
async def test_a_peer_that_is_not_let_in_is_closed_in_time(tmp_path: Path) -> None:
    """Whether it says nothing, or stops in the middle of the handshake."""
    texts = authority().write_pem(tmp_path / "keys")

    async with running_bookie(tmp_path / "1", **texts | {"bkctl.tlsRequired": "true"}) as server:
        assert await (await Wire.to(server)).closed_by_peer()
    async with running_bookie(tmp_path / "2", **texts) as server:
        wire = await Wire.to(server)
        assert (await wire.ask_v3(pb.START_TLS)).status == pb.EOK
        assert await wire.closed_by_peer()


def test_requests_in_plaintext_behind_start_tls_are_never_taken(tmp_path: Path) -> None:
    texts = authority().write_pem(tmp_path / "keys")

    async def scenario() -> None:
        async with running_bookie(tmp_path, **texts) as server:
            wire = await Wire.to(server)
            wire.send(wire.v3_frame(pb.START_TLS) + add(7, 0).encode())
            assert pb.Response.FromString(await wire.frame()).status == pb.EOK
            assert await wire.closed_by_peer()
            assert server.storage.ledger(7) is None

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("bookie", "client", "reason"),
    [
        ({"names": ["b1.example.com"]}, {}, "its certificate does not name it"),
        ({"days": -1, "began_days_ago": 9}, {}, "its certificate has expired"),
        ({}, {"tls_trust_store": "stranger"}, "issued by an untrusted CA"),
        ({"offers": "false"}, {}, "TLS is not enabled"),
        ({"wants": "true"}, {"tls_client_authentication": False}, "it requires a certificate"),
        ({"wants": "true", "trusts": "stranger"}, {}, "does not trust the CA"),
    ],
)
def test_a_rejected_client_gets_the_reason(
    tmp_path: Path, bookie: dict[str, Any], client: dict[str, Any], reason: str
) -> None:
    bookie = dict(bookie)
    stranger = Authority("stranger").trust(tmp_path / "stranger.pem")
    own = {"tlsClientAuthentication": bookie.pop("wants", "false")}
    if "trusts" in bookie:
        own["tlsTrustStore"] = stranger
        del bookie["trusts"]
    if "offers" in bookie:
        own["tlsProviderFactoryClass"] = bookie.pop("offers")
    texts = authority().write_pem(tmp_path / "bookie", *bookie.pop("names", ()), **bookie)
    changes = {"tls_client_authentication": True} | client
    if "tls_trust_store" in changes:
        changes["tls_trust_store"] = stranger

    async def scenario() -> None:
        async with running_bookie(tmp_path, **texts | own) as server:
            keys = client_keys(tmp_path, authority().write_pem(tmp_path / "client"), **changes)
            pool = pool_to(server, keys)
            with pytest.raises(BookieHandleNotAvailableError, match=reason):
                await pool.channel(B1).read_entry(7, 0)
            await pool.close()

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("proof_required", "registered", "early"), [(True, True, b"\x16"), (False, True, b""), (True, False, b"")]
)
async def test_only_a_bkctl_bookie_gets_the_handshake_before_it_responds(
    tmp_path, proof_required, registered, early
):
    received = asyncio.Queue()

    async def serve(reader, writer):
        await reader.readexactly(len(start_tls.REQUEST))
        writer.write_eof()
        received.put_nowait(await reader.read(1))
        writer.close()

    credentials = handshake.Credentials(client_keys(tmp_path, authority().write_pem(tmp_path / "keys")))
    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        target = BookieTarget(Address(*server.sockets[0].getsockname()), None, proof_required, registered)
        with pytest.raises(SecurityError, match="closed after the START_TLS"):
            await handshake.connect(asyncio.Protocol(), target, credentials)
        assert await received.get() == early
