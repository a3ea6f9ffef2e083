"""Observes the pipe on stdout: whether its reader has exited, and whether it has read everything."""

import asyncio
import fcntl
import os
import select
import stat
import sys
import termios

# The pipe is polled, because uvloop would make a descriptor that it watches non-blocking.
_HANG_UP_INTERVAL_S = 0.1
_DRAIN_INTERVAL_S = 0.01


async def fail_on_hang_up() -> None:
    """Raise BrokenPipeError once the reader of stdout has exited. Return at once if stdout is no pipe."""
    mode = _stdout_mode()
    while stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode):
        _require_reader()
        await asyncio.sleep(_HANG_UP_INTERVAL_S)


async def wait_until_read() -> None:
    """Wait until the reader of a pipe has read all flushed output. Raises BrokenPipeError if it exits."""
    while stat.S_ISFIFO(_stdout_mode()):
        unread = fcntl.ioctl(sys.stdout.fileno(), termios.FIONREAD, bytes(4))
        _require_reader()
        if not any(unread):
            return
        await asyncio.sleep(_DRAIN_INTERVAL_S)


def _stdout_mode() -> int:
    try:
        return os.fstat(sys.stdout.fileno()).st_mode
    except OSError, ValueError:  # stdout is redirected within the process
        return 0


def _require_reader() -> None:
    poll = select.poll()
    poll.register(sys.stdout.fileno(), 0)
    if any(events & (select.POLLERR | select.POLLHUP) for _, events in poll.poll(0)):
        raise BrokenPipeError
