"""Request parsing and JSON responses for the HTTP admin API."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import Any

from aiohttp import web

from bkctl.admin.http.java_json import to_json
from bkctl.errors import BkctlError
from bkctl.formats.bounded_json import parse_json
from bkctl.runtime import running_time

PAGE_SIZE = 100  # ledgers per page of a listing with metadata, as in Apache BookKeeper
CONCURRENT_LISTS_MAX = 2  # limited because a ledger listing reads much of the metadata store
IDLE_TIMEOUT_S = 15  # how long to wait for the next request, or for the rest of one

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


def json_response(value: Any) -> web.Response:
    return web.Response(text=to_json(value), content_type="application/json")


def wrong_method(text: str) -> web.Response:
    """Return the response for an unsupported HTTP method, which is a 404 in Apache BookKeeper."""
    return web.Response(status=404, text=text)


def not_serving() -> web.Response:
    """Return the 503 response of a bookie that is starting or stopping."""
    return web.Response(status=503, text="Bookie is not fully started yet")


async def read_json_object(request: web.Request) -> Mapping[str, Any]:
    """Return the JSON object in the request body, or an empty one if there is no body.

    Raises HTTPBadRequest (400) for any other body, and HTTPRequestTimeout (408) if the body arrives too
    slowly.
    """
    try:
        async with running_time.timeout(IDLE_TIMEOUT_S):
            body = await request.text()
    except TimeoutError:
        raise web.HTTPRequestTimeout(text=f"the body was not complete after {IDLE_TIMEOUT_S} s") from None
    except UnicodeError, LookupError:
        raise web.HTTPBadRequest(text="the body is not text in the charset that the request names") from None
    if not body.strip():
        return {}
    try:
        found = parse_json(body)
        json.dumps(found, ensure_ascii=False).encode()  # a response could not quote a lone surrogate
    except ValueError as error:
        raise web.HTTPBadRequest(text=f"the body is not a JSON object: {error}") from None
    if not isinstance(found, dict):
        raise web.HTTPBadRequest(text="the body is not a JSON object")
    return found


async def read_json_flags(request: web.Request) -> Mapping[str, bool]:
    """Return the members of the JSON body. Raises HTTPBadRequest (400) unless all of them are booleans."""
    return {key: parse_flag(key, value) for key, value in (await read_json_object(request)).items()}


def parse_flag(key: str, value: object) -> bool:
    """Return a boolean, which may be written as a string. Raises HTTPBadRequest (400) for other values."""
    if str(value).lower() not in ("true", "false"):
        raise web.HTTPBadRequest(text=f"{key[:40]} is neither true nor false")
    return str(value).lower() == "true"


def reject_unknown_fields(body: Mapping[str, object], *known: str) -> None:
    """Raise HTTPBadRequest (400) if the body has a field that is not `known`."""
    for key in body:
        if key not in known:
            raise web.HTTPBadRequest(text=f"unknown field {key[:40]!r}; use only {' and '.join(known)}")


def query_parameter(request: web.Request, key: str) -> str | None:
    """Return a query parameter, or None. Raises HTTPBadRequest (400) if it has several different values."""
    if len(set(request.query.getall(key, ()))) > 1:
        raise web.HTTPBadRequest(text=f"{key} has several values; give only one")
    return request.query.get(key)


async def stream_json_object(
    request: web.Request, members: AsyncIterator[tuple[str, Any]]
) -> web.StreamResponse | None:
    """Stream a JSON object of any size in the format of `to_json`.

    If it is empty, send nothing and return None.
    """
    pieces = (f"  {json.dumps(key)} : {to_json(value, '  ')}" async for key, value in members)
    return await _stream(request, pieces, ("{\n", ",\n", "\n}"))


async def stream_json_list(request: web.Request, items: AsyncIterator[Any]) -> web.StreamResponse | None:
    """Stream a JSON list in the same way as `stream_json_object`."""
    return await _stream(request, (to_json(item) async for item in items), ("[ ", ", ", " ]"))


async def _stream(
    request: web.Request, pieces: AsyncIterator[str], delimiters: tuple[str, str, str]
) -> web.StreamResponse | None:
    """Stream `pieces` with an opening, a separator and a closing string. Return None if there are no pieces.

    An error after the response has started aborts the connection, so that a truncated document never looks
    complete.
    """
    response = web.StreamResponse(headers={"Content-Type": "application/json; charset=utf-8"})
    first, between, last = delimiters
    started = False
    pending: list[str] = []
    try:
        async for piece in pieces:
            if not started:
                await response.prepare(request)
            pending.append((between if started else first) + piece)
            started = True
            if len(pending) == PAGE_SIZE:
                await response.write("".join(pending).encode())
                await asyncio.sleep(0)  # `write` does not yield to the event loop if the peer reads quickly
                pending = []
    except BkctlError:
        if not started:
            raise
        if request.transport is not None:
            request.transport.abort()
        return response
    if not started:
        return None
    await response.write(("".join(pending) + last).encode())
    await response.write_eof()
    return response
