"""Counts the Python calls that bkctl makes, which unlike its CPU time do not depend on the machine."""

import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import bkctl

IN_JOURNAL = "journal: "
_PACKAGE = str(Path(bkctl.__file__).parent)


@contextmanager
def counted_calls() -> Iterator[Counter[str]]:
    """Yield the calls so far, by qualified name. It covers this thread, and journals that start meanwhile.

    The names of a journal's calls begin with IN_JOURNAL. A generator or a coroutine counts each time that it
    is resumed.
    """
    calls: Counter[str] = Counter()

    def note(prefix, frame, event, _argument):
        if event == "call" and frame.f_code.co_filename.startswith(_PACKAGE):
            calls[prefix + frame.f_code.co_qualname] += 1

    def begin(*_):
        is_journal = threading.current_thread().name.startswith("journal")
        sys.setprofile(partial(note, IN_JOURNAL) if is_journal else None)

    threading.setprofile(begin)
    sys.setprofile(partial(note, ""))
    try:
        yield calls
    finally:
        sys.setprofile(None)
        threading.setprofile(None)
