"""HTTP routes that list the bookies and ledgers of a cluster.

They match Apache BookKeeper's routes, except that responses never contain ledger passwords.

Source: upstream services in org.apache.bookkeeper.server.http.
"""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any

from aiohttp import web

from bkctl.admin.http.java_json import metadata_document
from bkctl.admin.http.responses import (
    CONCURRENT_LISTS_MAX,
    PAGE_SIZE,
    Handler,
    json_response,
    stream_json_object,
    wrong_method,
)
from bkctl.client.factory import temporary_pool
from bkctl.errors import (
    BkctlError,
    BookieHandleNotAvailableError,
    CorruptDataError,
    NoSuchLedgerOnMetadataServerError,
)
from bkctl.formats import bookie_id as bookie_id_format
from bkctl.formats import ledger_metadata
from bkctl.formats.byte_count import bytes_text
from bkctl.metadata.store import MetadataStore
from bkctl.types import LedgerId, LedgerMetadata

_BOOKIE_TIMEOUT_MS = 5000


class ClusterRoutes:
    """Implements the cluster-wide routes. `handlers` maps each path to its handler."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._lists = asyncio.Semaphore(CONCURRENT_LISTS_MAX)
        self.handlers: dict[str, Handler] = {
            "/api/v1/bookie/list_bookies": self._list_bookies,
            "/api/v1/bookie/list_bookie_info": self._disks,
            "/api/v1/bookie/cluster_info": self._info,
            "/api/v1/ledger/list": self._list_ledgers,
            "/api/v1/ledger/metadata": self._ledger_metadata,
        }

    async def _list_bookies(self, request: web.Request) -> web.Response:
        if request.method != "GET":
            return wrong_method("Not found method. Should be GET method")
        registration = self._store.registration
        read_only = request.query.get("type") == "ro"
        found = await (registration.readonly() if read_only else registration.writable())
        hosts: dict[str, str | None] = dict.fromkeys(found)
        if request.query.get("print_hostnames") == "true":
            for bookie_id in found:
                try:
                    hosts[bookie_id] = (await registration.resolve(bookie_id)).host
                except BookieHandleNotAvailableError, CorruptDataError:
                    address = bookie_id_format.spelled_address(bookie_id)
                    hosts[bookie_id] = None if address is None else address.host
        return json_response(hosts)

    async def _disks(self, request: web.Request) -> web.Response:
        """Report the disk space of all bookies.

        An unresponsive bookie is omitted. Apache BookKeeper sends no response at all in that case.
        """
        if request.method != "GET":
            return wrong_method("Not found method. Should be GET method")
        registration = self._store.registration
        bookies = sorted((await registration.sets()).registered)
        async with temporary_pool(self._store.addresses.locate, _BOOKIE_TIMEOUT_MS) as pool:
            requests = (pool.channel(bookie_id).bookie_info() for bookie_id in bookies)
            responses = await asyncio.gather(*requests, return_exceptions=True)
        report: dict[str, str] = {}
        free_bytes = total_bytes = 0
        for bookie_id, response in zip(bookies, responses, strict=True):
            if isinstance(response, BkctlError):
                continue
            if isinstance(response, BaseException):
                raise response
            total, free = response
            report[bookie_id] = f": {{Free: {bytes_text(free)}, Total: {bytes_text(total)}}},"
            free_bytes, total_bytes = free_bytes + free, total_bytes + total
        if not report:
            return web.Response(status=404, text="Not found any Bookie info.")
        report["ClusterInfo: "] = f"{{Free: {bytes_text(free_bytes)}, Total: {bytes_text(total_bytes)}}}"
        return json_response(report)

    async def _info(self, request: web.Request) -> web.Response:
        if request.method != "GET":
            return wrong_method("Only GET is supported.")
        underreplication, registration = self._store.underreplication, self._store.registration
        auditor = await underreplication.auditor()
        is_marked = False
        async for _ in underreplication.list_marked():
            is_marked = True
            break
        sets = await registration.sets()
        total = len(sets.registered.union(await registration.all()))  # a running bookie may lack its cookie
        writable, read_only = len(sets.writable), len(sets.readonly - sets.writable)
        return json_response(
            {
                "auditorElected": auditor is not None,
                "auditorId": "" if auditor is None else auditor[0],
                "clusterUnderReplicated": is_marked,
                "ledgerReplicationEnabled": await underreplication.disabled_stat() is None,
                "totalBookiesCount": total,
                "writableBookiesCount": writable,
                "readonlyBookiesCount": read_only,
                "unavailableBookiesCount": total - writable - read_only,
            }
        )

    async def _list_ledgers(self, request: web.Request) -> web.StreamResponse:
        if request.method != "GET":
            return wrong_method("Not found method. Should be GET method")
        if self._lists.locked():
            return web.Response(status=503, text="too many concurrent listings; try again later")
        page = request.query.get("page", "-1")
        if not page.removeprefix("-").isascii() or not page.removeprefix("-").isdigit():
            return web.Response(status=400, text="page must be a number")
        with_metadata = request.query.get("print_metadata") == "true"
        members = self._members(
            with_metadata=with_metadata,
            decoded=request.query.get("decode_meta") == "true",
            page=int(page) if with_metadata else -1,
        )
        async with self._lists:
            return await stream_json_object(request, members) or json_response({})

    async def _members(
        self, *, with_metadata: bool, decoded: bool, page: int
    ) -> AsyncIterator[tuple[str, Any]]:
        """Yield (ledger id, metadata or None) in id order, for one `page` (from 1) or for all ledgers."""
        first = max(page - 1, 0) * PAGE_SIZE
        position = 0
        async for ledger_ids in self._store.ledgers.ranges(lambda _stray: None):
            end = first + PAGE_SIZE - position if page > 0 else len(ledger_ids)
            wanted = ledger_ids[max(first - position, 0) : end]
            if with_metadata:
                async for group in self._store.ledgers.read_many(wanted):
                    for ledger_id, found in group:
                        yield str(ledger_id), _document(ledger_id, found, decoded)
            else:
                for ledger_id in wanted:
                    yield str(ledger_id), None
            position += len(ledger_ids)
            if page > 0 and position >= first + PAGE_SIZE:
                return

    async def _ledger_metadata(self, request: web.Request) -> web.Response:
        text = request.query.get("ledger_id")
        if request.method != "GET" or text is None:
            return wrong_method("Not found method. Should be GET method")
        if not text.isascii() or not text.isdigit() or len(text) > 19:
            return web.Response(status=400, text="ledger_id is not a valid ledger id")
        ledger_id = LedgerId(int(text))
        try:
            metadata = (await self._store.ledgers.read(ledger_id)).value
        except NoSuchLedgerOnMetadataServerError as error:
            return web.Response(status=404, text=str(error))
        return json_response({text: metadata_document(ledger_id, metadata)})


def _document(ledger_id: LedgerId, found: LedgerMetadata | BkctlError, decoded: bool) -> Any:
    if isinstance(found, NoSuchLedgerOnMetadataServerError):
        return None  # deleted after it was listed
    if isinstance(found, BkctlError):
        return f"unreadable: {found}"
    if decoded:
        return metadata_document(ledger_id, found)
    return ledger_metadata.encode(replace(found, password=b"")).decode("utf-8", "replace")
