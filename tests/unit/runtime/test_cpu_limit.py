"""Finds the CPU quota and the throttled time in copies of the files that hosts and containers have."""

from types import SimpleNamespace

import pytest

from bkctl.runtime.cpu_limit import UnthrottledTicks, find_cpu_limit
from tests.unit.runtime.proc_files import V1, V2, write_proc


def v1(group, quota_us, throttled_s):
    return {
        f"{group}/cpu.cfs_quota_us": quota_us,
        f"{group}/cpu.cfs_period_us": 50_000,
        f"{group}/cpu.stat": f"nr_periods 90\nnr_throttled 80\nthrottled_time {throttled_s * 10**9}",
    }


def v2(group, quota_us, throttled_s, local_s=None):
    stat = f"usage_usec 7\nnr_throttled 80\nthrottled_usec {throttled_s * 10**6}\nnr_bursts 0"
    local = {} if local_s is None else {f"{group}/cpu.stat.local": f"throttled_usec {local_s * 10**6}"}
    return {f"{group}/cpu.max": f"{quota_us} 100000", f"{group}/cpu.stat": stat, **local}


NO_CONTROLLER = {"a/b/cpu.stat": "usage_usec 7", "a/b/cpu.stat.local": ""}
CASES = {
    "v1": ("4:cpu,cpuacct:/a\n0::/", "/", V1, v1("a", 25_000, 3), (0.5, 3)),
    "v1 unlimited": ("4:cpu:/a", "/", V1, v1("a", -1, 0), (0, 0)),
    "v1 container": ("4:cpu:/a", "/a", V1, v1(".", 100_000, 3), (2, 3)),
    "v1 parent": ("4:cpu:/a/b", "/", V1, v1("a/b", -1, 0) | v1("a", 25_000, 3), (0.5, 3)),
    "cpuset is another controller": ("4:cpuset:/a", "/", V1, v1("a", 25_000, 3), (0, 0)),
    "v2 namespace": ("0::/", "/", V2, v2(".", 25_000, 3), (0.25, 3)),
    "v2 unlimited": ("0::/a", "/", V2, v2("a", "max", 0, 0), (0, 0)),
    "two quotas": ("0::/a/b", "/", V2, v2("a/b", 50_000, 1) | v2("a", 25_000, 3), (0.25, 4)),
    "Linux 6.6": ("0::/a/b", "/", V2, v2("a/b", 50_000, 1, 2) | v2("a", 25_000, 3, 3), (0.25, 2)),
    "hidden parent": ("0::/", "/", V2, v2(".", "max", 0, 3), (0, 3)),
    "controller of a slice": ("0::/a/b", "/", V2, NO_CONTROLLER | v2("a", 25_000, 3, 3), (0.25, 3)),
    "outside the namespace": ("0::/../b", "/", V2, v2(".", 25_000, 3), (0, 0)),
    "malformed": ("0::/", "/", V2, {"cpu.max": "1 0", "cpu.stat": "throttled_usec x"}, (0, 0)),
}


@pytest.mark.parametrize("case", CASES)
def test_the_lowest_quota_applies_and_each_wait_counts_once(tmp_path, case):
    *files, expected = CASES[case]
    write_proc(tmp_path, *files)
    limit = find_cpu_limit(7, tmp_path)
    assert (limit.cpus(), limit.throttled_s()) == expected


def test_a_quota_that_is_set_later_is_seen(tmp_path):
    write_proc(tmp_path, "0::/", "/", V2, v2(".", "max", 0))
    limit = find_cpu_limit(7, tmp_path)
    write_proc(tmp_path, "0::/", "/", V2, v2(".", 50_000, 2))
    assert (limit.cpus(), limit.throttled_s()) == (0.5, 2)


def test_a_failed_read_does_not_lower_the_throttled_time(tmp_path):
    write_proc(tmp_path, "0::/", "/", V2, v2(".", 50_000, 2))
    limit = find_cpu_limit(7, tmp_path)
    assert limit.throttled_s() == 2
    (tmp_path / "the groups/cpu.stat").unlink()
    assert limit.throttled_s() == 2


@pytest.mark.parametrize(("share", "counted"), [(0, 40), (0.125, 35), (0.5, 20), (1, 10), (8, 10)])
def test_throttled_ticks_do_not_count_but_a_timeout_still_expires(share, counted):
    totals_s = (100 + 2 * share * tick for tick in range(41))
    ticks = UnthrottledTicks(SimpleNamespace(throttled_s=lambda: next(totals_s)), 2)
    assert sum(ticks.counts() for _ in range(40)) == counted


def test_a_system_without_proc_has_no_limit(tmp_path):
    limit = find_cpu_limit(None, tmp_path)
    assert (limit.cpus(), limit.throttled_s()) == (0, 0)
