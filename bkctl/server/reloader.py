"""Applies a changed configuration file to a running bookie or autorecovery process.

Everything that can fail comes first. The observers then run in one iteration of the event loop, so that no
task sees a part of the new settings.
"""

import asyncio
import logging
import re
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from bkctl.config.bookie import BookieSettings, SettingsSource, load_bookie_settings
from bkctl.config.reload import APPLIED, ConfigReload, find_changes, find_risks, merge_settings
from bkctl.errors import BadInputError, RefusedError
from bkctl.formats.events import Severity
from bkctl.metadata.event_history import EventQueue
from bkctl.storage.pools import Cancel, run_alone

log = logging.getLogger(__name__)

_PLACE = re.compile(r"^.*?:\d+: ")  # an edit moves the lines of the warnings that the start has logged
_WARNINGS_MAX = 20
_CHARS_MAX = 1000  # of a message that quotes the file


class Reloader:
    """Owns the current `settings` of a process. Use it on the event loop.

    Attributes:
        checks: Each returns warnings about new settings, or raises RefusedError.
        observers: Each adopts new settings, without blocking or failing.
    """

    def __init__(self, settings: BookieSettings, logger: str = "") -> None:
        """`logger` names the logger whose level is bkctl.logLevel."""
        self.settings = settings
        self.checks: list[Callable[[BookieSettings], list[str]]] = []
        self.observers: list[Callable[[BookieSettings], None]] = []
        self._logger = logging.getLogger(logger)
        self._lock = asyncio.Lock()
        self._record: Callable[[str], object] = lambda _text: None

    def report_to(self, events: EventQueue, subject: str) -> None:
        """Record an event for each reload that changes a setting."""
        self._record = lambda text: events.put(Severity.INFO, "settings_reloaded", subject, text, None)

    def set_log_level(self, level: str) -> None:
        """Change the level until the next reload."""
        origins = {**self.settings.origins, "bkctl.logLevel": "bookie log-level"}
        self.settings = replace(self.settings, log_level=level, origins=origins)
        self._logger.setLevel(level.upper())

    async def reload(self, *, dry_run: bool = False) -> ConfigReload:
        """Read the file again, and apply all of its reloadable settings or none.

        Raises:
            BadInputError: The file is unreadable or invalid.
            RefusedError: There is no file, or a check rejects its settings.
        """
        source = self.settings.source
        if source.file is None:
            raise RefusedError("it has no configuration file to reload; start it with -c FILE")
        async with self._lock:  # an older version of the file must not be applied last
            try:
                loaded = await run_alone("reload", _load, source.file, source, on_cancel=Cancel.ABANDON)
                merged = merge_settings(self.settings, loaded)
                warnings = [warning for check in self.checks for warning in check(merged)]
            except (BadInputError, RefusedError) as error:
                raise type(error)(f"no setting was changed: {str(error)[:_CHARS_MAX]}") from error
            warnings += find_risks(self.settings, loaded)
            known = {_PLACE.sub("", each) for each in self.settings.warnings}
            warnings += [each[:_CHARS_MAX] for each in loaded.warnings if _PLACE.sub("", each) not in known]
            result = ConfigReload(
                str(source.file), find_changes(self.settings, loaded), warnings[:_WARNINGS_MAX]
            )
            if not dry_run:
                self._apply(merged, result)
            return result

    def _apply(self, settings: BookieSettings, result: ConfigReload) -> None:
        before, self.settings = self.settings, settings
        for observer in self.observers:
            observer(settings)
        if applied := ", ".join(str(each) for each in result.changes if each.state == APPLIED):
            log.info("reloaded %s: %s", result.file, applied)
            self._record(f"reloaded {applied}")
        if settings.log_level != before.log_level:
            self._logger.setLevel(settings.log_level.upper())


def _load(file: Path, source: SettingsSource) -> BookieSettings:
    if file.is_fifo() or file.is_char_device():
        raise RefusedError(f"{file} is not a regular file, so it cannot be read again")
    return load_bookie_settings(file, source.overrides, source.origins)
