"""The program that removes a temporary cluster whose owner has exited without closing it.

    reaper.py watch OWNER DIRECTORY   leads the cluster's process group, and waits for its parent to exit
    reaper.py join GROUP COMMAND...   executes a command in that group, which uvloop cannot do for a child

It imports only the standard library, and little of that, because it precedes every start of a bookie.
"""

import os
import shutil
import signal
import sys
import time

_POLL_S = 0.1
_REMOVAL_ATTEMPTS = 20


def destroy(group: int, directory: str) -> None:
    """Kill a process group, and delete its directory."""
    for _ in range(_REMOVAL_ATTEMPTS):  # a killed process can still complete the creation of a file
        try:
            os.killpg(group, signal.SIGKILL)
        except ProcessLookupError:
            pass
        shutil.rmtree(directory, ignore_errors=True)
        if not os.path.exists(directory):
            return
        time.sleep(_POLL_S)


def _watch(owner: int, directory: str) -> None:
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):  # a runner may signal all its descendants
        signal.signal(number, signal.SIG_IGN)
    # The end of a pipe would not show the owner's exit, because its forked children inherit the pipe.
    while os.getppid() == owner:
        time.sleep(_POLL_S)
    group = os.getpid()
    if os.fork() == 0:  # a leader cannot leave its group
        os.setsid()
        destroy(group, directory)
    else:
        os.wait()  # the id of the group cannot be reused before it is killed


def _join(group: int, command: list[str]) -> None:
    os.setpgid(0, group)  # this fails if the cluster has already been removed
    os.execv(command[0], command)


if __name__ == "__main__":
    if sys.argv[1] == "watch":
        _watch(int(sys.argv[2]), sys.argv[3])
    else:
        _join(int(sys.argv[2]), sys.argv[3:])
