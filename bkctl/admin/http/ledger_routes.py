"""HTTP routes that read the entries of a ledger or delete a ledger.

They differ from Apache BookKeeper in two ways. A missing ledger results in 404 instead of 500, and a deletion
is written to the undo log, so that `bkctl undo` can revert it.

Source: upstream ReadLedgerEntryService, DeleteLedgerService.
"""

import asyncio
from collections.abc import AsyncIterator

from aiohttp import web

from bkctl.admin.http.command_runner import CommandRunner
from bkctl.admin.http.responses import (
    Handler,
    json_response,
    query_parameter,
    stream_json_object,
    wrong_method,
)
from bkctl.client.factory import open_store
from bkctl.client.reader import LedgerReader
from bkctl.errors import NoSuchLedgerOnMetadataServerError, UnconfirmedEndError
from bkctl.metadata.store import MetadataStore
from bkctl.types import EntryId, LedgerId

_PAGE_ENTRIES = 1000
_READS_MAX = 2  # concurrent ledger reads, each with its own client
_NOT_FOUND = 3  # bkctl's exit code for a missing ledger


class LedgerRoutes:
    """Implements the routes that read and delete ledgers. `handlers` maps each path to its handler."""

    def __init__(self, store: MetadataStore, commands: CommandRunner) -> None:
        self._store = store
        self._commands = commands
        self._reads = asyncio.Semaphore(_READS_MAX)
        self.handlers: dict[str, Handler] = {
            "/api/v1/ledger/read": self._read,
            "/api/v1/ledger/delete": self._delete,
        }

    async def _delete(self, request: web.Request) -> web.Response:
        if request.method != "DELETE":
            return wrong_method("Not found method. Should be DELETE method")
        if "ledger_id" not in request.query:
            return web.Response(status=404, text="Not ledger found. Should provide ledger_id=<id>")
        ledger_id = _number(request, "ledger_id", 0)
        code, output = await self._commands.run("ledger", "delete", "--confirm", "1", "--", str(ledger_id))
        if code:
            return web.Response(status=404 if code == _NOT_FOUND else 500, text=output.strip())
        return json_response(f"Deleted ledger: {ledger_id}")

    async def _read(self, request: web.Request) -> web.StreamResponse:
        if request.method != "GET" or "ledger_id" not in request.query:
            return wrong_method("Not found method. Should be GET method, with ledger_id provided")
        ledger_id = LedgerId(_number(request, "ledger_id", 0))
        first, last = _number(request, "start_entry_id", 0), _number(request, "end_entry_id", -1)
        page = _number(request, "page", -1)
        if page > 0:
            start = (page - 1) * _PAGE_ENTRIES
            first, end = max(first, start), start + _PAGE_ENTRIES - 1
            last = end if last == -1 else min(last, end)
        if first > last != -1:
            text = f"parameter for start_entry_id: {first} and end_entry_id: {last} conflict with page={page}"
            return web.Response(status=500, text=text)
        if self._reads.locked():
            return web.Response(status=503, text="too many concurrent ledger reads; try again later")
        async with self._reads:
            return await self._entries(request, ledger_id, first, last, page)

    async def _entries(
        self, request: web.Request, ledger_id: LedgerId, first: int, last: int, page: int
    ) -> web.StreamResponse:
        store = await open_store(self._store.uri.text)
        from bkctl.client.bookkeeper import client_over

        async with client_over(store) as client:
            try:
                password = (await store.ledgers.read(ledger_id)).value.password or b""
                reader = await client.open_ledger_no_recovery(ledger_id, password)
            except NoSuchLedgerOnMetadataServerError as error:
                return web.Response(status=404, text=str(error))
            async with reader:
                try:
                    if not 0 <= last <= reader.last_add_confirmed:
                        await reader.read_end()
                except UnconfirmedEndError as error:
                    return web.Response(status=503, text=str(error))
                members = _members(reader, first, last, page)
                return await stream_json_object(request, members) or json_response({})


async def _members(reader: LedgerReader, first: int, last: int, page: int) -> AsyncIterator[tuple[str, str]]:
    """Yield (entry id, payload as ASCII), up to the last add confirmed."""
    if page > 0:
        yield "Entries for page: ", str(page)
    last = reader.last_add_confirmed if last == -1 else min(last, reader.last_add_confirmed)
    if first <= last:
        async for entry in reader.entries(EntryId(first), EntryId(last)):
            yield str(entry.entry_id), entry.payload.decode("ascii", "replace")


def _number(request: web.Request, key: str, default: int) -> int:
    """Parse a query parameter as -1 or a non-negative Java long. Raises HTTPBadRequest (400) otherwise."""
    if (text := query_parameter(request, key)) is None:
        return default
    digits = text.removeprefix("-")
    if not (digits.isdecimal() and text.isascii() and len(digits) < 20 and -1 <= int(text) < 1 << 63):
        raise web.HTTPBadRequest(text=f"{key} is not a valid number: {text[:40]}")
    return int(text)
