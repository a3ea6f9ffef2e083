"""Counts the points at which tests/sim/test_power_loss.py cuts a bookie's power, for docs/guarantees.md.

    python -m benchmarks.measurements.crash_points

A point is one change on the disk: a write, a sync, or the creation, renaming or removal of a file. The bookie
restarts from each disk image that the loss of unsynced data can leave.
"""

from tests.sim.disk import Loss
from tests.sim.storage_workloads import WORK, changes

LAYOUTS = [{}, {"journals": 2, "ledgers": 2}]


def main() -> None:
    print("| Work | Points, one directory | Points, two of each | Restarts |\n|---|---:|---:|---:|")
    total = 0
    for work in WORK:
        points = [changes(work, **layout) + 1 for layout in LAYOUTS]
        restarts = sum(points) * len(Loss)
        total += restarts
        print(f"| {work.__name__.replace('_', ' ')} | {points[0]:,} | {points[1]:,} | {restarts:,} |")
    print(f"| all | | | {total:,} |")


if __name__ == "__main__":
    main()
