"""The long timeouts of the tests' bookies and clients, which a stall of the machine does not reach.

A test that waits for a timeout, or for the session of a killed bookie to expire, sets its own. Commands keep
the product's timeouts, because they have no setting for them.
"""

import os
from functools import partial

from bkctl.client import BlockingBookKeeper, BookKeeper

LONG_MS = 120_000
CLIENT_TIMEOUTS = {f"{kind}_timeout_ms": LONG_MS for kind in ("session", "connect", "add", "read")}

# Otherwise the machine's load would decide whether a reader sees the last entry of an idle writer.
_SETTINGS = {**CLIENT_TIMEOUTS, "explicit_lac_interval_ms": 0}

connect_client = partial(BookKeeper.connect, **_SETTINGS)
blocking_client = partial(BlockingBookKeeper, **_SETTINGS)


def bookie_timeouts(uri: str) -> list[str]:
    """Return the `KEY=VALUE` settings of a bookie process.

    Benchmarks run outside pytest, and keep the default session timeout unless their store is SQLite. That
    ends a killed bookie's session at once, so a long timeout only protects against stalls.
    """
    is_long = "PYTEST_CURRENT_TEST" in os.environ or uri.startswith("sqlite:")
    return [f"zkTimeout={LONG_MS}"] if is_long else []
