"""Reports that a stream may have more records than a command shows or counts."""

import math
from typing import TYPE_CHECKING

from bkctl.cli.confirm import note
from bkctl.cli.options import global_options
from bkctl.errors import BkctlError
from bkctl.runtime.advice import Command, literal
from bkctl.streams.lookup_timeout import lookup_timeout

if TYPE_CHECKING:
    from bkctl.streams.namespace import LogNamespace

_RESPONSE_S = 4.0  # below a read's timeout, so that hung bookies are recognized here


def lookup_max_s() -> float:
    """Return the part of --timeout that one optional lookup may spend without progress."""
    return (global_options().timeout_s or math.inf) / 3


def response_limit_s() -> float:
    """Return how long a command waits for bookies if it can finish without them."""
    return min(_RESPONSE_S, lookup_max_s())


async def warn_if_unconfirmed(
    logs: "LogNamespace", namespace: str | None, stream: str, *, follows: bool = False
) -> bool | None:
    """Return whether the end is unconfirmed, or None if that is unknown. Both cases cause a warning."""
    limit_s = response_limit_s()
    try:
        async with lookup_timeout(logs.client, limit_s, lookup_max_s()):
            end = await logs.positions(stream).unconfirmed_end(wait_ms=limit_s / 2 * 1000)
    except (BkctlError, TimeoutError) as error:
        reason = str(error) or f"no response within {limit_s:.2g} s"
        if not follows:  # a follower reports outages itself
            note(
                f"warning: cannot tell whether stream {stream} has more records: {reason}", despite_quiet=True
            )
        return None
    if end is None:
        return False
    note(f"warning: {end.describe(stream)}; {_recovery_advice(namespace, stream)}", despite_quiet=True)
    return True


def report_unconfirmed(error: object, namespace: str | None, stream: str) -> None:
    """Print an UnconfirmedEndError, for a command that continues and then exits with 9."""
    note(f"{error}; {_recovery_advice(namespace, stream)}", despite_quiet=True)


def _recovery_advice(namespace: str | None, stream: str) -> str:
    where = ("--namespace", namespace) if namespace else ()
    return f"if its writer has ended, run: {Command('log recover', *where, *literal(stream))}"
