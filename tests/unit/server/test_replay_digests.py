"""A replay calls an entry torn only if its ledger's metadata proves that."""

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from bkctl.errors import MetadataSerializationError, MetadataStoreError, NoSuchLedgerOnMetadataServerError
from bkctl.formats.entry import Digester
from bkctl.formats.journal import JournalRecord, RecordKind
from bkctl.server.replay_digests import check_digest
from bkctl.types import DigestType
from tests.support.packing import pack_entries
from tests.unit.server.gc_world import ME, described

METADATA = replace(described([ME]), digest_type=DigestType.MAC, password=b"secret")
(INTACT,), _ = pack_entries(Digester.of(METADATA), 7, 0, -1, 0, [b"payload"])
TORN = INTACT[:-4] + bytes(4)


async def check(body, result):
    ledgers, record = (
        Mock(read=AsyncMock(side_effect=[result])),
        JournalRecord(RecordKind.ENTRY, 7, 0, body, 0),
    )
    return await asyncio.to_thread(check_digest, ledgers, asyncio.get_running_loop(), record)


async def test_the_stored_password_distinguishes_torn_from_intact_entries():
    assert await check(INTACT, Mock(value=METADATA)) is True
    assert await check(TORN, Mock(value=METADATA)) is False


async def test_there_is_no_verdict_without_a_known_digest_type():
    assert await check(TORN, Mock(value=replace(METADATA, digest_type=None, password=None))) is None
    assert await check(TORN, NoSuchLedgerOnMetadataServerError("deleted")) is None
    assert await check(TORN, MetadataSerializationError("corrupt")) is None
    with pytest.raises(MetadataStoreError):
        await check(TORN, MetadataStoreError("unreachable"))
