"""Has the fork server run a command line, and relays its signals and exit status.

    python -I -S proxy.py SOCKET ARGUMENT...

If a fork would differ from a new process, this program executes bkctl instead. It uses the C modules behind
`signal` and `socket`, because importing those would double its cost.
"""

import _signal
import _socket
import marshal
import os
import resource
import sys

PID_DESCRIPTOR = "TEST_PID_DESCRIPTOR"  # this variable may name a pipe that receives the pid of bkctl
NOT_FORKED = 0  # the server's response instead of a pid

_READ_AT_START = ("PYTHON", "LD_", "LANG", "LC_", "TZ", "MALLOC_", "BKCTL_NATIVE")
_RELAYED = (_signal.SIGHUP, _signal.SIGINT, _signal.SIGQUIT, _signal.SIGTERM, _signal.SIGUSR1)


def inherited_state() -> tuple[object, ...]:
    """Return what a forked process gets from the server, although it should come from the caller."""
    return (
        {name: value for name, value in os.environ.items() if name.startswith(_READ_AT_START)},
        [_signal.getsignal(number) == _signal.SIG_IGN for number in _RELAYED],
        [os.readlink(f"/proc/self/ns/{kind}") for kind in ("mnt", "net", "user")],
        [resource.getrlimit(kind) for kind in (resource.RLIMIT_FSIZE, resource.RLIMIT_AS)],
        resource.getrlimit(resource.RLIMIT_NOFILE)[1],  # bkctl raises the soft limit itself
        os.geteuid(),
    )


def _has_plain_streams(pid_descriptor: str | None) -> bool:
    """Return whether exactly the standard streams are open, and none is the controlling terminal."""
    descriptors = {name for name in os.listdir("/proc/self/fd") if os.path.lexists(f"/proc/self/fd/{name}")}
    if descriptors - {pid_descriptor} != {"0", "1", "2"}:
        return False
    for descriptor in range(3):
        try:
            os.tcgetpgrp(descriptor)
        except OSError:
            continue
        return False
    return True


def _request_fork(server: _socket.socket, arguments: list[str]) -> int:
    umask = os.umask(0)
    os.umask(umask)
    request = marshal.dumps((inherited_state(), arguments, dict(os.environ), os.getcwd(), umask))
    streams = b"".join(descriptor.to_bytes(4, sys.byteorder) for descriptor in range(3))
    server.sendmsg([request], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, streams)])
    return int(server.recv(32))


def _exit_with(server: _socket.socket) -> None:
    """Relay signals until the forked process has ended, and then end in the same way."""
    os.closerange(0, 3)  # a pipe must close when the forked process closes it
    for number in _RELAYED:
        _signal.signal(number, lambda received, _frame: server.send(b"%d" % received))
    code = int(server.recv(32))
    if code < 0:
        if -code != _signal.SIGKILL:
            _signal.signal(-code, _signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    os._exit(code)


def main() -> None:
    address, *arguments = sys.argv[1:]
    pid_descriptor = os.environ.pop(PID_DESCRIPTOR, None)
    pid = NOT_FORKED
    if _has_plain_streams(pid_descriptor):
        server = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
        server.connect(address)
        pid = _request_fork(server, arguments)
    if pid_descriptor:
        os.write(int(pid_descriptor), b"%d" % (pid or os.getpid()))
        os.close(int(pid_descriptor))
    if pid == NOT_FORKED:
        os.execv(sys.executable, [sys.executable, "-P", "-m", "bkctl", *arguments])
    _exit_with(server)


if __name__ == "__main__":
    main()
