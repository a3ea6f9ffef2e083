"""Explains why a reading command fails or waits, if this machine reaches no bookie."""

import asyncio
from contextlib import AbstractAsyncContextManager, suppress

from bkctl.cli.confirm import note
from bkctl.cli.event_loop import run
from bkctl.cli.options import global_options
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.reachability import probe_bookies
from bkctl.errors import BkctlError
from bkctl.quorum.reachability import Unreachable
from bkctl.runtime import running_time
from bkctl.runtime.tasks import supervised

_FOLLOWER_DELAY_S = 1  # so that the probes do not compete with the first reads
_LIMIT_S = 15  # longer than the probes, so that only an unavailable metadata store reaches it


def explain_failure(failure: Exception) -> None:
    """Replace the advice of an error with the finding, or print the finding after a command's rows."""
    if (target := global_options().target) is None:
        return
    with suppress(BkctlError, OSError):  # the command's own failure matters more
        if (unreachable := run(_probe(target.metadata_uri))) is None:
            return
        if isinstance(failure, BkctlError):
            failure.__notes__ = [str(unreachable)]
        else:
            note(str(unreachable))


def explain_wait(client: BookKeeper, subject: str) -> AbstractAsyncContextManager[None]:
    """Print the finding once for a follower, which keeps waiting because it must outlast a real outage."""

    async def check() -> None:
        await asyncio.sleep(_FOLLOWER_DELAY_S)
        with suppress(BkctlError):
            if unreachable := await probe_bookies(client):
                note(f"{subject}: waiting for its bookies: {unreachable}")

    return supervised(check)


async def _probe(uri: str) -> Unreachable | None:
    async with running_time.timeout(_LIMIT_S), await BookKeeper.connect(uri) as client:
        return await probe_bookies(client)
