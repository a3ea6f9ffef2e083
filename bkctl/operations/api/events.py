"""The method of `BookKeeperAdmin` that reads past events."""

from bkctl.client.arguments import NUMBER, checked
from bkctl.formats.events import Event
from bkctl.operations.api.base import AdminBase
from bkctl.operations.progress import ProgressCallback, report_step


@checked(since_ms=NUMBER)
class EventOperations(AdminBase):
    """Reads the history of a cluster."""

    async def list_events(
        self, *, since_ms: int = 0, ledgers: bool = False, progress: ProgressCallback | None = None
    ) -> list[Event]:
        """List past incidents and operations, as `bkctl events` does.

        Args:
            since_ms: The time of the oldest event to return, in milliseconds since 1970.
            ledgers: Include routine events, such as the creation of ledgers.
            progress: Receives progress events.

        Returns:
            The events, oldest first.

        Raises:
            BadInputError: `since_ms` is not a number.
            PartialResultError: The store denies access to the history, or the ledgers of that time are too
                many (1,000) or take too long to list.
        """
        from bkctl.monitoring.past_events import read_events

        with report_step(progress, "events", None):
            return await read_events(self._store, since_ms, ledgers=ledgers)
