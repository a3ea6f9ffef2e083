"""Calls of compiled names that mypy must accept or reject. `make lint` checks this file, and nothing runs it.

mypy reports an unused `type: ignore`, so it fails here if it accepts one of the wrong calls.
"""

from typing import assert_type

from bkctl import native
from bkctl.native import extension
from bkctl.storage.directory_storage import DirectoryStorage


def call_serve_reads(buffer: bytearray, directory: DirectoryStorage) -> None:
    serve = extension.serve_reads
    assert serve is not None
    served = serve(buffer, 0, 1, True, 1, (directory,))
    assert_type(served, tuple[int, bytes, int, int, dict[DirectoryStorage, list[bytes]], int])
    serve(buffer, 0, 1, True, (directory,))  # type: ignore[call-arg, arg-type]
    serve(buffer, 0, 1, True, 1, [directory])  # type: ignore[arg-type]
    serve(buffer, 0, 1, True, 1, (directory.active,))  # type: ignore[type-var]


def call_without_checking_for_the_extension() -> None:
    extension.read_parts([])  # type: ignore[misc]


def call_past_the_stub() -> None:
    assert native.compiled is not None
    native.compiled.read_parts([])  # type: ignore[attr-defined]
