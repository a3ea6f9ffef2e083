"""A web service whose workers write events to streams. See docs/library/web-service.md.

export BKCTL_METADATA_URI=sqlite:///tmp/cluster/metadata.db
gunicorn web_service:app --workers 4 --worker-class aiohttp.GunicornWebWorker
python web_service.py  # the consumer
"""

import asyncio
import logging
import os
from collections.abc import AsyncIterator
from contextlib import suppress

from aiohttp import web

from bkctl.errors import BkctlError, ConflictError, NotFoundError
from bkctl.streams import LogNamespace, LogWriter, WriterOptions

STREAMS = [f"events-{number}" for number in range(12)]  # three for each worker
OPTIONS = WriterOptions(max_outage_ms=60_000, retention_hours=7 * 24)
RECOVERY_INTERVAL_S = 10


class Events:
    """Writes the events of one worker. Nothing in this class depends on the web framework."""

    def __init__(self, logs: LogNamespace) -> None:
        self._logs = logs
        self._writer: LogWriter | None = None
        self._claiming = asyncio.Lock()

    async def write(self, event: bytes) -> None:
        """Return when the event is durable. After a BkctlError, it may or may not have been stored."""
        async with self._claiming:
            if self._writer is None or self._writer.closed:
                self._writer = await self._claim()
        await self._writer.write(event)

    async def _claim(self) -> LogWriter:
        for wait_ms in (0, 1000):  # the second pass waits, because a recovery holds each stream briefly
            for name in STREAMS:
                with suppress(ConflictError):  # another worker has it
                    return await self._logs.writer(name, wait_ms=wait_ms, options=OPTIONS)
        raise ConflictError("every stream has a writer; add more streams")

    async def keep_recovering(self) -> None:
        """Open each free stream regularly, which makes the last events of a killed worker visible."""
        while True:
            for name in STREAMS:
                try:
                    with suppress(ConflictError, NotFoundError):  # it has a writer, or never had one
                        writer = await self._logs.writer(name, wait_ms=0, create=False)
                        await writer.close()
                except BkctlError as error:
                    logging.warning("cannot recover %s yet: %s", name, error)
            await asyncio.sleep(RECOVERY_INTERVAL_S)

    async def close(self) -> None:
        if self._writer is not None and not self._writer.closed:
            await self._writer.close()


EVENTS = web.AppKey("events", Events)


async def lifespan(app: web.Application) -> AsyncIterator[None]:
    """Connect in each worker, after the fork."""
    async with await LogNamespace.open(os.environ["BKCTL_METADATA_URI"], bind=True) as logs:
        app[EVENTS] = Events(logs)
        recovering = asyncio.create_task(app[EVENTS].keep_recovering())
        yield
        recovering.cancel()
        await app[EVENTS].close()


async def post_event(request: web.Request) -> web.Response:
    try:
        await request.app[EVENTS].write(await request.read())
    except BkctlError as error:
        logging.warning("cannot write an event: %s", error)
        return web.Response(status=503)
    return web.Response(status=204)


async def app() -> web.AppRunner:
    service = web.Application(client_max_size=64 * 1024)
    service.cleanup_ctx.append(lifespan)
    service.router.add_post("/events", post_event)
    # By default, one stalled connection delays the clean-up until gunicorn is about to kill the worker.
    return web.AppRunner(service, shutdown_timeout=5)


async def consume(logs: LogNamespace, name: str) -> None:
    await logs.create(name)
    async with await logs.reader(name, follows=True, subscriber_id="printer") as reader:
        async for records in reader.batches():
            for record in records:
                print(record.payload.decode(errors="replace"), flush=True)
            await logs.commit(name, "printer", reader.position)


async def main() -> None:
    async with await LogNamespace.open(os.environ["BKCTL_METADATA_URI"], bind=True) as logs:
        await asyncio.gather(*(consume(logs, name) for name in STREAMS))


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        asyncio.run(main())
