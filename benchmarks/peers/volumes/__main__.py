"""Parses the command line of the comparison on slow volumes."""

import argparse
import os
import signal
import sys
from itertools import product, starmap
from pathlib import Path

from benchmarks.peers import results, volumes
from benchmarks.peers.checkouts import Checkout
from benchmarks.peers.volumes import report
from benchmarks.peers.volumes.campaign import Campaign, Turn
from benchmarks.peers.volumes.plan import APACHE, BKCTL, LOADS, SETUPS, Sizes
from benchmarks.peers.volumes.site import Product
from tests.interop.apache import resolve
from tools.pages.markdown import DOCS, update_page


def _assignment(text: str) -> tuple[str, str]:
    name, _, value = text.partition("=")
    if not (name and value):
        raise argparse.ArgumentTypeError(f"{text!r} is not of the form NAME=VALUE")
    return name, value


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description=volumes.__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    add, sizes = parser.add_argument, Sizes()
    add("verb", choices=("run", "report", "page"))
    add("directories", nargs="+", type=Path, metavar="DIR", help="a run uses the last")
    add("--setups", nargs="+", choices=SETUPS, default=SETUPS)
    add("--loads", nargs="+", choices=LOADS, default=LOADS)
    several = {"type": _assignment, "action": "append", "default": []}
    add(
        "--checkout",
        **several,
        metavar="NAME=PATH",
        help=f"another bookie; {BKCTL}=PATH replaces this checkout",
    )
    add("--bookies", nargs="+", metavar="NAME", help=f"default: {APACHE}, {BKCTL} and the other checkouts")
    add("--set", **several, metavar="KEY=VALUE", help="a setting of the bkctl bookies")
    add("--runs", type=int, default=1)
    add("--seconds", type=float, default=sizes.seconds, help="of each load; default: %(default)s")
    add("--warm-up-seconds", type=float, default=90, help="at most, for the JIT; default: %(default)s")
    add("--entry-bytes", type=int, default=sizes.entry_bytes, help="default: %(default)s")
    add("--memory-mib", type=int, default=sizes.memory_mib, help="of each bookie; default: %(default)s")
    add("--sector-bytes", type=int, choices=(512, 4096), default=sizes.sector_bytes)
    return parser


def _run(options: argparse.Namespace) -> None:
    assert os.geteuid() == 0, "only root may mount the volumes"
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that mounts and cgroups are removed
    home = options.directories[-1].resolve()
    home.mkdir(parents=True, exist_ok=True)
    sizes = Sizes(options.seconds, options.entry_bytes, options.memory_mib, options.sector_bytes)
    apache, roots = resolve(), {BKCTL: DOCS.parent} | dict(options.checkout)
    assert APACHE not in roots, f"a checkout cannot be named {APACHE}"
    products = {APACHE: Product(apache, {})}
    for name, root in roots.items():
        checkout = Checkout.at(Path(root))
        assert checkout.compiled, f"run `make native` in {root}"
        products[name] = Product(checkout, dict(options.set))
    bookies = options.bookies or list(products)
    assert set(bookies) <= set(products), f"--bookies must be among {', '.join(products)}"
    turns = list(starmap(Turn, product(range(1, options.runs + 1), options.setups, bookies)))
    Campaign(home, apache, products, sizes, options.loads, options.warm_up_seconds).run(turns)


def main() -> int:
    options = _parser().parse_args()
    try:
        if options.verb == "run":
            _run(options)
        rows = report.merge(row for home in options.directories for row in results.load(home))
        assert rows, "there are no results; measure them with `run`"
    except (AssertionError, ValueError) as error:
        sys.exit(str(error))
    if options.verb == "page":
        update_page(DOCS / "reference/measurements.md", report.page_parts(rows))
        (DOCS / "performance.svg").write_text(report.chart(rows))
    else:
        print(f'Each cell is "{" : ".join(report.bookies(rows))}".\n')
        print(report.usage(rows), report.summary(rows), sep="\n")
    return int(any(map(report.defect, rows)))


if __name__ == "__main__":
    sys.exit(main())
