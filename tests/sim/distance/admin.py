"""Connects the shipped admin client to the shipped admin service without gRPC's threads."""

import asyncio
from contextlib import aclosing
from contextvars import Context
from types import SimpleNamespace

import grpc.aio

from bkctl.admin.rpc.service import AdminService
from bkctl.admin.rpc.stubs import create_handlers
from bkctl.formats.service_info import ADMIN_GRPC, Endpoint
from tests.sim.distance.link import current_link


class AdminComponent:
    """Adds the handlers of a bookie's admin service to `handlers`, under its port."""

    def __init__(self, handlers):
        self._handlers = handlers

    async def open(self, view):
        port = view.address.port + 10_000
        self._handlers[port] = create_handlers(AdminService(view))
        return [Endpoint("admin", view.address.host, port, ADMIN_GRPC)]

    async def serving(self, yes): ...

    async def close(self): ...


class Channel:
    """The part of `grpc.aio.Channel` that bkctl uses. It is also the context of the handlers."""

    def __init__(self, handlers, target, _options):
        self._handlers = handlers[int(target.rpartition(":")[2])]
        self._link = current_link.get()

    def get_state(self):
        return grpc.ChannelConnectivity.READY

    async def close(self): ...

    async def abort(self, code, details):
        raise grpc.aio.AioRpcError(code, None, None, details)

    def unary_unary(self, method, *_codec):
        handler = self._handlers.service(SimpleNamespace(method=method))

        async def call(request):
            if handler is None:  # a keepalive probe, for which no command waits
                return None
            async with self._link.request(method):
                return await handler.unary_unary(request, self)

        return lambda request, **_options: asyncio.create_task(call(request), context=Context())

    def unary_stream(self, method, *_codec):
        handler = self._handlers.service(SimpleNamespace(method=method))

        async def call(request):
            async with aclosing(handler.unary_stream(request, self)) as responses:
                async with self._link.request(method):
                    response = await anext(responses, None)
                while response is not None:
                    yield response
                    response = await anext(responses, None)

        return lambda request, **_options: _Stream(call(request))


class _Stream:
    def __init__(self, responses):
        self._responses = responses

    def __aiter__(self):
        return self._responses

    def cancel(self): ...
