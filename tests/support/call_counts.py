"""Counts the Python calls that bkctl makes, which unlike its CPU time do not depend on the machine."""

import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import bkctl

_PACKAGE = str(Path(bkctl.__file__).parent)


@contextmanager
def counted_calls() -> Iterator[Counter[str]]:
    """Yield the calls so far, by qualified name. It covers this thread, and journals that start meanwhile.

    A generator or a coroutine counts each time that it is resumed.
    """
    calls: Counter[str] = Counter()

    def note(frame, event, _argument):
        if event == "call" and frame.f_code.co_filename.startswith(_PACKAGE):
            calls[frame.f_code.co_qualname] += 1

    def begin(*_):
        sys.setprofile(note if threading.current_thread().name.startswith("journal") else None)

    threading.setprofile(begin)
    sys.setprofile(note)
    try:
        yield calls
    finally:
        sys.setprofile(None)
        threading.setprofile(None)
