"""Counts the records of streams for `log list`, which must finish even if the bookies hang."""

import math
from collections.abc import Sequence
from typing import TYPE_CHECKING

from bkctl.errors import BkctlError, UnconfirmedEndError
from bkctl.streams.lookup_timeout import lookup_timeout

if TYPE_CHECKING:
    from bkctl.formats.log_segment import LogSegment
    from bkctl.streams.positions import Positions

_NO_RESPONSE = "the open segment was not counted, because bookies do not respond"


class RecordCounter:
    """Asks the bookies for the records of open segments, until the first timeout."""

    def __init__(self, timeout_s: float, max_s: float = math.inf) -> None:
        self._timeout_s = timeout_s
        self._max_s = max_s
        self._has_timed_out = False

    async def count(
        self, positions: "Positions", segments: "Sequence[LogSegment]"
    ) -> tuple[int | None, str | None]:
        """Return the number of records, and the error that prevented the count.

        Raises UnconfirmedEndError if acknowledged records may be missing from the number.
        """
        if self._has_timed_out and not all(segment.completed for segment in segments):
            return None, _NO_RESPONSE
        try:
            async with lookup_timeout(positions.client, self._timeout_s, self._max_s):
                return await positions.count(segments), None
        except UnconfirmedEndError:
            raise
        except BkctlError as error:
            return None, str(error)
        except TimeoutError:
            self._has_timed_out = True
            return None, _NO_RESPONSE
