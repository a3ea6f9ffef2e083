"""A bookie's memory includes that of its index processes."""

from types import SimpleNamespace

import psutil

from bkctl.bench.processes import _resident_bytes


def process(*mappings):
    found = [SimpleNamespace(path=path, rss=rss, anonymous=anonymous) for path, rss, anonymous in mappings]
    return SimpleNamespace(memory_maps=lambda: found)


def test_private_pages_add_up_and_shared_libraries_count_once(monkeypatch):
    monkeypatch.setattr(psutil, "LINUX", True)
    bookie = process(("[heap]", 1000, 1000), ("python", 51, 1))
    index = process(("[heap]", 200, 200), ("python", 41, 1), ("rocksdict", 7, 0))
    assert _resident_bytes([bookie, index]) == 1000 + 200 + 1 + 1 + 50 + 7
