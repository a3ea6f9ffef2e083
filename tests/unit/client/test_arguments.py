"""Invalid arguments are rejected, and the handle stays usable."""

import pytest

from bkctl.errors import IncorrectParameterError
from tests.unit.client.fake_cluster import FakeCluster

pytestmark = pytest.mark.instant


async def test_a_custom_metadata_key_must_be_text():
    async with FakeCluster(3).client() as client:
        with pytest.raises(IncorrectParameterError, match=r"each key a str.* with bytes"):
            await client.create_ledger(custom_metadata={b"owner": b"me"})


async def test_an_oversized_entry_does_not_use_up_its_id():
    async with FakeCluster(3).client() as client, await client.create_ledger_adv() as ledger:
        with pytest.raises(IncorrectParameterError, match="fit a frame"):
            ledger.append(bytes(6 << 20), 0)
        assert await ledger.add(b"small", 0) == 0


async def test_a_poll_for_a_negative_entry_id_is_rejected(cluster):
    ledger_id = await cluster.closed_ledger()
    async with cluster.reader(ledger_id) as reader:
        with pytest.raises(IncorrectParameterError, match=r"entry_id must be .* not -1"):
            await reader.poll(-1, 100)
        assert await reader.try_read_last_add_confirmed() == 99
