"""A bookie's settings and indexes over HTTP, in the format of Java bookies."""

import json
from functools import partial
from pathlib import Path

from tests.support.http_client import HTTP, http_request
from tests.support.polling import eventually_async
from tests.unit.admin.harness import administered_bookie, http_address


async def test_settings_are_reported_by_their_java_keys_and_stay(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, gcWaitTime="1234", **HTTP) as server:
        at = partial(http_request, http_address(server), "/api/v1/config/server_config")
        found = json.loads((await at())[1])
        assert found.items() >= {"gcWaitTime": "1234", "httpServerEnabled": "true"}.items()
        assert found["ledgerDirectories"] == ",".join(server.settings.ledger_directories)
        assert "journalMaxBackups" not in found
        assert (await at("PUT", '{"gcWaitTime": 1234}'))[:2] == (200, "Success set server config.")
        status, text, _ = await at("PUT", '{"gcWaitTime": 5}')
        assert status == 400
        assert "nothing was changed" in text
        assert (await at("PUT"))[0] == (await at("POST"))[0] == 404


async def test_an_index_is_compacted_when_asked(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **HTTP) as server:
        at = partial(http_request, http_address(server), "/api/v1/bookie/entry_location_compact")
        [path] = server.index_compaction.paths
        assert path.is_dir()
        assert json.loads((await at())[1]) == {str(path): False}
        for body in ('{"entryLocationRocksDBCompact": true, "entryLocations": "/else"}', "[]", None):
            assert (await at("PUT", body))[0] == 400
        assert (await at("PUT", '{"entryLocationRocksDBCompact": false}'))[0] == 200
        assert server.index_compaction.count == 0
        answer = '"Triggered entry Location RocksDB compact on bookie:bookie-1"'
        for count, places in enumerate((f', "entryLocations": "{path}"', ""), 1):
            wanted = f'{{"entryLocationRocksDBCompact": "true"{places}}}'
            assert (await at("PUT", wanted))[:2] == (200, answer)
            await eventually_async(lambda: not server.index_compaction.in_progress, "the compaction ends")
            assert server.index_compaction.count == count
        [details] = json.loads((await http_request(http_address(server), "/api/v1/bookie/gc_details"))[1])
        assert details["entryLocationCompactionCounter"] == 2


async def test_a_running_bookie_gets_no_directories(tmp_path: Path) -> None:
    async with administered_bookie(tmp_path, **HTTP) as server:
        status, text, _ = await http_request(http_address(server), "/api/v1/bookie/expand_storage", "PUT")
        assert status == 500
        assert "bkctl bookie expand" in text
