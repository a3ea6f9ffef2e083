"""No response counts unless it comes from the bookie that the client meant to reach."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from bkctl.client.transport.handshake import NO_CREDENTIALS, Credentials
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import (
    BookieHandleNotAvailableError,
    ConnectionFault,
    NoSuchEntryError,
    NoSuchLedgerError,
    UnauthorizedAccessError,
)
from bkctl.formats.bookie_identity import BookieIdentity, BookieTarget
from bkctl.security.digest_md5 import DigestClient
from bkctl.types import Address, BookieId
from tests.support.embedded_bookie import KEY, add, entry, running_bookie
from tests.support.polling import eventually_async
from tests.unit.client.fake_bookie import serving
from tests.unit.server.auth_helpers import with_logins

pytestmark = [pytest.mark.slow, pytest.mark.fault("F70")]

OWN, OTHER = BookieId("bookie-1"), BookieId("bookie-2")
REQUESTS = {
    "read": lambda channel: channel.read_entry(1, 0),
    "batch read": lambda channel: channel.batch_read(1, 0, 10, 1000),
    "fencing read": lambda channel: channel.read_last(1, fence_key=KEY),
    "LAC": lambda channel: channel.read_lac(1),
    "long poll": lambda channel: channel.long_poll(1, -1, 1),
    "force": lambda channel: channel.force_ledger(1),
    "list": lambda channel: channel.list_entries(1),
    "info": lambda channel: channel.bookie_info(),
}


@asynccontextmanager
async def pool_for(target, credentials=NO_CREDENTIALS):
    async def locate(_bookie_id):
        return target

    pool = BookiePool(locate, connect_timeout_ms=60_000, read_timeout_ms=60_000, credentials=credentials)
    try:
        yield pool
    finally:
        await pool.close()


def login(password):
    return Credentials(None, lambda _host: DigestClient("hd", password), "hd")


class Sink:
    def __init__(self):
        self.outcome = asyncio.get_running_loop().create_future()

    def adds_stored(self, _bookie_id, _first, _last):
        self.outcome.set_result("stored")

    def channel_lost(self, _bookie_id, error):
        if not self.outcome.done():
            self.outcome.set_result(error)


async def test_every_request_to_another_bookie_fails_with_both_ids(tmp_path, runner):
    async with (
        running_bookie(tmp_path) as server,
        pool_for(BookieTarget(server.address, BookieIdentity(OTHER))) as pool,
    ):
        for name, request in REQUESTS.items():
            with pytest.raises(BookieHandleNotAvailableError) as failure:
                await request(pool.channel(OTHER))
            assert str(failure.value) == (
                f"bookie bookie-2: its address {server.address} leads to another bookie, bookie-1; "
                "check the DNS record and advertisedAddress"
            ), name
            assert failure.value.fault is ConnectionFault.IDENTITY_MISMATCH
        assert pool.channel(OTHER).supports_batch_reads
        await eventually_async(lambda: not server.listener.connections)
        assert server.storage.ledger(1) is None, "the fence was applied"


@pytest.mark.parametrize("deferred", [False, True])
async def test_another_bookie_neither_stores_nor_acknowledges_an_add(tmp_path, deferred):
    async with (
        running_bookie(tmp_path) as server,
        pool_for(BookieTarget(server.address, BookieIdentity(OTHER))) as pool,
    ):
        channel, sink = pool.channel(OTHER), Sink()
        channel.attach(1, sink)
        if deferred:
            channel.send_deferred_adds(1, 0, [entry(1, 0)], KEY)
        else:
            channel.send_adds(1, add(1, 0).encode())
        assert (await sink.outcome).fault is ConnectionFault.IDENTITY_MISMATCH
        await eventually_async(lambda: not server.listener.connections)
        assert server.storage.ledger(1) is None


async def test_a_bookie_with_the_same_id_in_another_cluster_is_rejected(tmp_path):
    async with running_bookie(tmp_path) as server:
        async with pool_for(BookieTarget(server.address, BookieIdentity(OWN, "prod"))) as pool:
            with pytest.raises(
                BookieHandleNotAvailableError, match=f"cluster {server.view.instance_id}, not prod"
            ):
                await pool.channel(OWN).read_last(1, fence_key=KEY)
        assert server.storage.ledger(1) is None


async def test_the_registered_bookie_gives_the_required_proof(tmp_path, runner):
    async with running_bookie(tmp_path) as server:
        target = await server.store.addresses.locate(OWN)
        assert target == BookieTarget(server.address, BookieIdentity(OWN, server.view.instance_id), True)
        async with pool_for(target) as pool:
            with pytest.raises(NoSuchLedgerError):
                await pool.channel(OWN).read_entry(1, 0)
            with pytest.raises(NoSuchEntryError):
                await pool.channel(OWN).read_last(1, fence_key=KEY)


@pytest.mark.parametrize("credentials", [login("wrong"), login("testpwd"), NO_CREDENTIALS])
async def test_a_rejection_by_another_bookie_is_only_a_connection_failure(tmp_path, credentials):
    """A writer gives up after UnauthorizedAccessError, because it expects the same from every bookie."""
    async with (
        running_bookie(tmp_path, **with_logins(tmp_path)) as server,
        pool_for(BookieTarget(server.address, BookieIdentity(OTHER)), credentials) as pool,
    ):
        with pytest.raises(
            BookieHandleNotAvailableError, match=r"^bookie bookie-2: its .* bookie-1"
        ) as failure:
            await pool.channel(OTHER).read_entry(1, 0)
        assert failure.value.fault is ConnectionFault.IDENTITY_MISMATCH


async def test_a_client_without_credentials_still_learns_that_it_needs_them(tmp_path):
    async with (
        running_bookie(tmp_path, **with_logins(tmp_path)) as server,
        pool_for(await server.store.addresses.locate(OWN)) as pool,
    ):
        with pytest.raises(UnauthorizedAccessError):
            await pool.channel(OWN).read_entry(1, 0)


@pytest.mark.parametrize(
    ("required", "registered", "recovery", "accepted"),
    [
        (False, True, False, True),
        (False, True, True, True),
        (False, False, False, True),
        (False, False, True, False),
        (True, True, False, False),
    ],
)
async def test_a_peer_without_a_proof_is_accepted_only_if_none_is_required(
    required, registered, recovery, accepted
):
    async with serving() as (bookie, _):
        target = BookieTarget(Address("127.0.0.1", bookie.port), BookieIdentity(OWN), required, registered)
        async with pool_for(target) as pool:
            read = pool.channel(OWN, recovery=recovery).read_entry(1, 0)
            if accepted:
                assert await read == b"entry-0"
            else:
                with pytest.raises(BookieHandleNotAvailableError, match="does not prove its identity"):
                    await read


async def test_requests_do_not_wait_for_the_proof():
    received = asyncio.get_running_loop().create_future()

    async def never_respond(reader, writer):
        received.set_result(await reader.readuntil(b"pipelined"))
        writer.close()

    async with await asyncio.start_server(never_respond, "127.0.0.1", 0) as server:
        address = Address("127.0.0.1", server.sockets[0].getsockname()[1])
        async with pool_for(BookieTarget(address, BookieIdentity(OWN), True)) as pool:
            pool.channel(OWN).send_adds(1, add(1, 0, b"pipelined").encode())
            assert b"bookie-1" in await received
