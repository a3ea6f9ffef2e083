"""`python -m tests.bench plan | run DIR | report DIR | curves DIR | draw DIR`."""

import argparse
import dataclasses
import fnmatch
import signal
import sys
from pathlib import Path

import tests.bench
from tests.bench.cells import CELLS, CONTENDERS, QUICK, Cell, Contender, Scale, expected_s


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench",
        description=tests.bench.__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("work", choices=["plan", "run", "report", "curves", "draw"])
    parser.add_argument(
        "directory", type=Path, nargs="?", default=Path(".cache/bench"), help="of the results"
    )
    parser.add_argument(
        "--cells", nargs="+", default=["*"], metavar="NAME", help="names or patterns, as write-*"
    )
    parser.add_argument("--contenders", nargs="+", default=["*"], metavar="NAME", help="names or patterns")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=Scale().seconds, help="of each load")
    parser.add_argument(
        "--entries", type=int, help="of each load, in place of a time; half as many before it"
    )
    parser.add_argument("--quick", action="store_true", help="a few entries each: whether all of it works")
    names = ["outstanding", "size", "ledgers", "connections", "stored"]
    parser.add_argument("--curves", nargs="+", choices=names, default=names)
    options = parser.parse_args()
    cells = [cell for cell in CELLS if any(fnmatch.fnmatch(cell.name, wish) for wish in options.cells)]
    contenders = [
        each for each in CONTENDERS if any(fnmatch.fnmatch(each.name, w) for w in options.contenders)
    ]
    if not cells or not contenders or options.runs < 1:
        parser.error("nothing to do; `plan` shows the names of cells and contenders")
    scale = QUICK if options.quick else dataclasses.replace(Scale(), seconds=options.seconds)
    if options.entries:
        scale = dataclasses.replace(
            scale, entries=options.entries, warmup_entries=max(1, options.entries // 2)
        )
    if options.work == "report":
        from tests.bench.report import report

        print(report(options.directory))
        return 0
    if options.work == "curves":
        from tests.bench.curves import measure
        from tests.interop.apache import resolve

        measure(options.directory, resolve(), options.runs, options.curves)
        return 0
    if options.work == "draw":
        from tests.bench.curves import draw

        print(*draw(options.directory), sep="\n")
        return 0
    _plan(cells, contenders, scale, options.runs)
    return 0 if options.work == "plan" else _run(options.directory, cells, contenders, scale, options.runs)


def _plan(cells: list[Cell], contenders: list[Contender], scale: Scale, runs: int) -> None:
    for cell in cells:
        takes = ", ".join(contender.name for contender in contenders if cell.takes(contender))
        print(f"{cell.name:28} {cell.kind:9} {cell.title:55} {takes}")
    minutes = expected_s(cells, contenders, scale) * runs / 60
    print(f"{len(cells)} cells, {len(contenders)} contenders, {runs} runs: about {minutes:,.0f} minutes")


def _run(directory: Path, cells: list[Cell], contenders: list[Contender], scale: Scale, runs: int) -> int:
    from tests.bench.campaign import Campaign
    from tests.interop.apache import resolve

    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # clean up the bookies and their files
    campaign = Campaign(directory, cells, contenders, scale)
    try:
        campaign.run(resolve(), runs)
    except AssertionError as error:
        print(error, file=sys.stderr)
        return 1
    print(f"{directory / 'results.jsonl'}; runs that failed: {campaign.failures}")
    return 1 if campaign.failures else 0


if __name__ == "__main__":
    sys.exit(main())
