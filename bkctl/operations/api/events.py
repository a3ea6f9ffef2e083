"""The method of `BookKeeperAdmin` that reads past events."""

from functools import partial

from bkctl.client.arguments import NUMBER, checked
from bkctl.formats.events import Event
from bkctl.operations.api.base import AdminBase
from bkctl.operations.progress import ProgressCallback, notify


@checked(since_ms=NUMBER)
class EventOperations(AdminBase):
    """Reads the history of a cluster."""

    async def list_events(
        self, *, since_ms: int = 0, ledgers: bool = False, progress: ProgressCallback | None = None
    ) -> list[Event]:
        """List past incidents and operations, as `bkctl events` does.

        Args:
            since_ms: The time of the oldest event to return, in milliseconds since 1970.
            ledgers: Include routine events, such as the creation of the 1,000 newest ledgers.
            progress: Receives a notice if the result is incomplete.

        Returns:
            The events, oldest first.

        Raises:
            BadInputError: `since_ms` is not a number.
        """
        from bkctl.monitoring.past_events import read_events

        return await read_events(self._store, since_ms, partial(notify, progress), ledgers=ledgers)
