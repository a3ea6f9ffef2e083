"""The program of an index process, which serves each of its connections on one thread.

A request is (database number, method of `Engine`, arguments), and the method "open" creates the engine. A
response is (error message or None, result, `Engine.sequence`).
"""

import fcntl
import os
import signal
import sys
import threading
from typing import Any

from bkctl.storage.rocksdb.engine import Engine
from bkctl.storage.rocksdb.messages import receive, send

_SWITCH_INTERVAL_S = 0.0005  # so that a lookup does not wait long for a write or a scan


def main(pipes: list[int]) -> None:
    """Serve until standard input is closed, as it is when the bookie exits or is killed."""
    # On Linux, SIGIO then terminates this process, even if a hung call holds the GIL.
    signal.signal(signal.SIGIO, signal.SIG_DFL)
    fcntl.fcntl(0, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(0, fcntl.F_SETFL, os.O_ASYNC)
    sys.setswitchinterval(_SWITCH_INTERVAL_S)
    engines: dict[int, Engine] = {}
    for requests, responses in zip(pipes[::2], pipes[1::2], strict=True):
        threading.Thread(target=_serve, args=(requests, responses, engines), daemon=True).start()
    os.read(0, 1)
    os._exit(0)


def _serve(requests: int, responses: int, engines: dict[int, Engine]) -> None:
    try:
        while True:
            send(responses, _execute(engines, *receive(requests)))
    finally:
        os._exit(1)  # otherwise a caller would wait for this thread forever


def _execute(
    engines: dict[int, Engine], number: int, method: str, arguments: tuple[Any, ...]
) -> tuple[str | None, object, int]:
    try:
        if method == "open":
            engines[number] = Engine(*arguments)
            return None, None, engines[number].sequence
        engine = engines.pop(number, None) if method == "close" else engines.get(number)
        if engine is None:
            return "the database is closed", None, 0
        return None, getattr(engine, method)(*arguments), engine.sequence
    except Exception as error:  # rocksdict raises no narrower class
        return str(error), None, 0
