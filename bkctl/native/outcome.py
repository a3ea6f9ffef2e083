"""Creates the futures that compiled loops complete in batches."""

from typing import Any

from bkctl.native import loop


@loop
def new_outcome(event_loop: Any) -> Any:
    """Return a future for one record or read. The compiled form, in outcome.c, imitates asyncio.Future."""
    return event_loop.create_future()
