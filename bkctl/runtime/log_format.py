"""Formats log records as text, for journald or as JSON. User-supplied text in a message stays on its line.

Environment variables select the format and the level, so that they apply to every kind of process, and also
to errors in its configuration file.

Source: systemd.exec(5) for JOURNAL_STREAM, and sd-daemon(3) for the priority prefixes.
"""

import json
import logging
import os
import re
import sys
import threading
from typing import Any, TextIO

from bkctl.runtime.text import escape_lines, one_line, soft_wrap
from bkctl.runtime.timestamps import iso_time

log = logging.getLogger("bkctl")

FORMAT_VARIABLE, LEVEL_VARIABLE = "BKCTL_LOG_FORMAT", "BKCTL_LOG_LEVEL"
LEVELS = {"debug": logging.DEBUG, "info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}
_FORMATS = ("text", "journald", "json")
_PRIORITIES = {logging.CRITICAL: 2, logging.ERROR: 3, logging.WARNING: 4, logging.INFO: 6, logging.NOTSET: 7}
_JOURNALD_CHARS_MAX = 8192  # journald splits a line at 48 KiB, and the rest would lose its priority
_COLORED_SYMBOL = re.compile(r"(?:\x1b\[3[1-3]m[✓✗!?+x]\x1b\[0m)?")


class _TextFormatter(logging.Formatter):
    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802 as logging names it
        record.message = one_line(record.message)
        return super().formatMessage(record)

    def format(self, record: logging.LogRecord) -> str:
        return escape_lines(super().format(record))  # a traceback quotes the messages of its exceptions


class _TerminalFormatter(_TextFormatter):
    def __init__(self, form: str, stream: TextIO) -> None:
        super().__init__(form)
        self._stream = stream

    def format(self, record: logging.LogRecord) -> str:
        return wrap_for_terminal(super().format(record), self._stream)


class _JournaldFormatter(_TextFormatter):
    """Prefixes every line with the priority, because journald stores each line of a traceback separately."""

    def format(self, record: logging.LogRecord) -> str:
        priority = next(number for level, number in _PRIORITIES.items() if record.levelno >= level)
        return "\n".join(
            f"<{priority}>{line[start : start + _JOURNALD_CHARS_MAX]}"
            for line in super().format(record).split("\n")
            for start in range(0, len(line), _JOURNALD_CHARS_MAX)
        )


class _JsonFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        fields = {
            "time": iso_time(int(record.created * 1000)),
            "level": record.levelname.lower(),
            "logger": record.name,
            # Strict parsers reject the lone surrogates of undecodable file names.
            "message": record.getMessage().encode(errors="backslashreplace").decode(),
        }
        if record.exc_info:
            traceback = self.formatException(record.exc_info)
            fields["exception"] = traceback.encode(errors="backslashreplace").decode()
        return json.dumps(fields)


def log_to(stream: TextIO, level: int, form: str) -> None:
    """Send the records of all loggers to `stream`, unless they have a handler. `form` is the text layout."""
    if logging.getLogger().handlers:
        return
    handler, structured = logging.StreamHandler(stream), _structured_formatter(stream)
    text = _TerminalFormatter(form, stream) if _terminal_columns(stream) else _TextFormatter(form)
    handler.setFormatter(structured or text)
    logging.basicConfig(handlers=[handler], level=level)
    if structured is not None:
        logging.captureWarnings(True)
        sys.excepthook = _log_uncaught
        threading.excepthook = lambda raised: _log_uncaught(*raised[:3])
    for variable, choices in ((FORMAT_VARIABLE, _FORMATS), (LEVEL_VARIABLE, LEVELS)):
        if (value := _value_of(variable)) and value not in choices:
            log.error("%s=%.40s is ignored; choose from %s", variable, value, ", ".join(choices))


def configured_level(default: int) -> int:
    """Return the level that BKCTL_LOG_LEVEL names, or else `default`."""
    return LEVELS.get(_value_of(LEVEL_VARIABLE), default)


def configured_level_name() -> str:
    """Return the level that BKCTL_LOG_LEVEL names, or ""."""
    return name if (name := _value_of(LEVEL_VARIABLE)) in LEVELS else ""


def message_line(stream: TextIO, level: int, text: str) -> str:
    """Format a message that bypasses the loggers like a record of `stream`.

    In a text log it is only escaped, and on a terminal it also wraps between words.
    """
    if formatter := _structured_formatter(stream):
        text = formatter.format(logging.LogRecord(log.name, level, "", 0, text, None, None))
    else:
        text = fit_terminal(text, stream)
    return f"{text}\n"


def fit_terminal(text: str, stream: TextIO) -> str:
    """Escape the lines of a text, and wrap them. The text may begin with a coloured status symbol."""
    symbol = _COLORED_SYMBOL.match(text)
    assert symbol is not None  # it may be empty
    return wrap_for_terminal(symbol[0] + escape_lines(text[symbol.end() :]), stream)


def wrap_for_terminal(text: str, stream: TextIO) -> str:
    """Make a terminal wrap escaped lines between words. For other streams, return them unchanged."""
    if not (columns := _terminal_columns(stream)):
        return text
    return "\n".join(soft_wrap(line, columns) for line in text.split("\n"))


def _terminal_columns(stream: TextIO) -> int:
    try:
        return os.get_terminal_size(stream.fileno()).columns
    except OSError, ValueError:  # a file, a pipe or a stream in memory
        return 0


def print_ready(text: str) -> None:
    """Print a service's `ready` line, with a priority if stdout is the journal and the log has them too."""
    line = f"ready {one_line(text)}"
    in_journal = sys.stdout is not None and _is_journald(sys.stdout)
    if in_journal and isinstance(_structured_formatter(sys.stdout), _JournaldFormatter):
        line = f"<{_PRIORITIES[logging.INFO]}>{line}"
    print(line, flush=True)


def _value_of(variable: str) -> str:
    return os.environ.get(variable, "").strip().lower()


def _structured_formatter(stream: TextIO) -> logging.Formatter | None:
    """Return the formatter for `stream`, or None if it receives plain text."""
    name = _value_of(FORMAT_VARIABLE)
    if name == "json":
        return _JsonFormatter()
    if name == "journald" or (name != "text" and _is_journald(stream)):
        return _JournaldFormatter()
    return None


def _is_journald(stream: TextIO) -> bool:
    """Return whether JOURNAL_STREAM names this stream. A process with a redirected stderr inherits it too."""
    if not (named := os.environ.get("JOURNAL_STREAM")):
        return False
    try:
        status = os.fstat(stream.fileno())
    except OSError, ValueError:
        return False
    return named == f"{status.st_dev}:{status.st_ino}"


def _log_uncaught(kind: type[BaseException], error: BaseException | None, _traceback: Any) -> None:
    if not issubclass(kind, SystemExit):
        log.critical("uncaught exception in thread %s", threading.current_thread().name, exc_info=error)
