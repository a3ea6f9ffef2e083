"""Finds the memory limit in copies of the files that hosts and containers have."""

import pytest

from bkctl.runtime.memory_limit import find_memory_limit
from tests.unit.runtime.proc_files import V1, V2, write_proc

MACHINE = (8192, True)
UNLIMITED = 9223372036854771712
CASES = {
    "service": ("0::/a/b", "/", V2, {"a/b/memory.max": 100, "a/memory.max": 100}, (100, False)),
    "slice": ("0::/a/b", "/", V2, {"a/b/memory.max": "max", "a/memory.max": 100}, (100, True)),
    "namespace": ("0::/", "/", V2, {"memory.max": 100, "memory.high": "max"}, (100, False)),
    "high": ("0::/", "/", V2, {"memory.max": 100, "memory.high": 90}, (90, False)),
    "above the machine": ("0::/", "/", V2, {"memory.max": 9000}, MACHINE),
    "outside the namespace": ("0::/../b", "/", V2, {"memory.max": 100}, MACHINE),
    "hybrid": ("4:cpu,memory:/a:b\n0::/", "/", V1, {"a:b/memory.limit_in_bytes": 100}, (100, False)),
    "mounted subtree": ("4:memory:/a\\x2d", r"/a\134x2d", V1, {"memory.limit_in_bytes": 100}, (100, False)),
    "another subtree": ("4:memory:/b", "/a", V1, {"memory.limit_in_bytes": 100}, MACHINE),
    "unlimited": ("4:memory:/", "/", V1, {"memory.limit_in_bytes": UNLIMITED}, MACHINE),
    "hidden parent": ("4:memory:/a", "/a", V1, {"memory.stat": "hierarchical_memory_limit 70"}, (70, True)),
    "malformed": ("nonsense", "/", V2, {"memory.max": 100}, MACHINE),
}


@pytest.mark.parametrize("case", CASES)
def test_the_lowest_limit_applies(tmp_path, case):
    groups, root, kind, limits, expected = CASES[case]
    write_proc(tmp_path, groups, root, kind, limits)
    assert find_memory_limit(7, tmp_path)[:2] == expected


def test_a_system_without_proc_has_the_limit_of_its_machine(tmp_path):
    limit = find_memory_limit(None, tmp_path)
    assert limit.is_shared
    assert limit.size_bytes >= find_memory_limit().size_bytes > 0
