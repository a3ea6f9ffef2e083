"""A range of local time that recurs every day, such as 22:00-06:00."""

import re
import time
from dataclasses import dataclass

from bkctl.errors import BadInputError

DAY_S = 86_400
_TIME = r"\s*(\d\d?)(?::([0-5]\d))?\s*"


@dataclass(frozen=True, slots=True)
class DailyWindow:
    """A window that opens `start_s` after midnight. The default is always open."""

    start_s: int = 0
    length_s: int = DAY_S

    @classmethod
    def parse(cls, key: str, text: str) -> "DailyWindow":
        """Parse the value of the setting `key`; an empty one is always open. Raises BadInputError."""
        if not text:
            return cls()
        if found := re.fullmatch(f"{_TIME}-{_TIME}", text, re.ASCII):
            start_s, end_s = (int(found[n]) * 3600 + int(found[n + 1] or 0) * 60 for n in (1, 3))
            if start_s < DAY_S and end_s <= DAY_S and start_s != end_s:
                return cls(start_s, (end_s - start_s) % DAY_S or DAY_S)
        raise BadInputError(
            f"{key} needs one range between two different times, such as 22:00-06:00, got {text[:80]!r}"
        )

    @property
    def always_open(self) -> bool:
        return self.length_s == DAY_S

    def is_open(self, now_ms: int) -> bool:
        now = time.localtime(now_ms // 1000)
        return (now.tm_hour * 3600 + now.tm_min * 60 - self.start_s) % DAY_S < self.length_s

    def describe(self, now_ms: int) -> str:
        """Format the window with the current time zone, or return "" if it is always open."""
        if self.always_open:
            return ""
        times = (
            time.strftime("%H:%M", time.gmtime(self.start_s + after_s)) for after_s in (0, self.length_s)
        )
        return f"{'-'.join(times)} {time.localtime(now_ms // 1000).tm_zone}"
