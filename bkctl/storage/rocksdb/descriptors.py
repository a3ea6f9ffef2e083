"""Passes an open directory to an index process, and names it by a path; see `storage.pinned`."""

import errno
import os
import socket

Channel = socket.socket
LOOKUP_ONLY = os.O_DIRECTORY | getattr(os, "O_PATH", os.O_RDONLY)


def path_of_descriptor(fd: int) -> str | None:
    """Return a path that leads to an open directory wherever that is, or None if the system has none."""
    path = f"/proc/self/fd/{fd}"
    return path if os.path.islink(path) else None


def new_channel() -> tuple[Channel, Channel]:
    """Return the two ends of a local connection that can carry descriptors."""
    return socket.socketpair()


def send_descriptor(channel: Channel, fd: int) -> None:
    """Send a duplicate of a descriptor. Raises OSError."""
    socket.send_fds(channel, [b"\0"], [fd])


def receive_descriptor(channel: Channel) -> int:
    """Receive the only descriptor in flight. Raises OSError."""
    _, fds, _, _ = socket.recv_fds(channel, 1, 1)
    if not fds:  # the kernel drops it if this process may not open another file
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
    return fds[0]
