"""Writes the log on its own thread, so that a hung log disk or a full pipe blocks no other thread."""

import logging
import threading
from contextlib import suppress
from typing import TextIO

from bkctl.runtime.log_format import message_line
from bkctl.runtime.text import count_of

_QUEUED_CHARS_MAX = 4 << 20


class BackgroundLog:
    """Replaces `stream` in the root logger's handlers until `close`. Records that do not fit are dropped."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._changed = threading.Condition()
        self._queue: list[str] = []
        self._unwritten_chars = self._dropped = 0
        self._closed = False
        self._handlers = [
            each
            for each in logging.getLogger().handlers
            if isinstance(each, logging.StreamHandler) and each.stream is stream
        ]
        threading.Thread(target=self._run, name="log", daemon=True).start()
        for handler in self._handlers:
            handler.setStream(self)

    def write(self, text: str) -> None:
        """Queue one record, without blocking."""
        with self._changed:
            if self._unwritten_chars >= _QUEUED_CHARS_MAX:
                self._dropped += 1
            else:
                self._queue.append(text)
                self._unwritten_chars += len(text)
                self._changed.notify_all()

    def drain(self, timeout_s: float) -> bool:
        """Block until the queue is written, and return False if the timeout expires first."""
        with self._changed:
            return self._changed.wait_for(lambda: not self._unwritten_chars, timeout_s)

    def close(self) -> None:
        """Return the stream to the handlers. The thread ends when it has written the queue."""
        for handler in self._handlers:
            handler.setStream(self._stream)
        with self._changed:
            self._closed = True
            self._changed.notify_all()

    def _run(self) -> None:
        while text := self._take():
            with suppress(OSError, ValueError):  # there is no other place to report it
                self._stream.write(text)
                self._stream.flush()
            with self._changed:
                self._unwritten_chars -= len(text)
                if self._dropped and self._unwritten_chars < _QUEUED_CHARS_MAX:
                    records_were = count_of(self._dropped, "log record was", "log records were")
                    notice = f"bkctl: {records_were} dropped while the log was blocked"
                    self.write(message_line(self._stream, logging.WARNING, notice))
                    self._dropped = 0
                self._changed.notify_all()

    def _take(self) -> str:
        with self._changed:
            self._changed.wait_for(lambda: self._queue or self._closed)
            queue, self._queue = self._queue, []
        return "".join(queue)
