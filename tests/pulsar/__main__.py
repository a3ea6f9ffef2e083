"""Runs an Apache Pulsar broker on bkctl bookies: `python -m tests.pulsar [--releases 5.0] [--worlds mixed]`.

It kills bookies and the broker, and accounts for every acknowledged message. The exit code is 0 if all steps
pass.
"""

import argparse
import os
import signal
import sys
import tempfile
from functools import partial
from itertools import product
from pathlib import Path

from tests.interop.apache import BROKERS, resolve_broker
from tests.pulsar.worlds import WORLDS, Outcome, run, table


def main() -> int:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    parser = argparse.ArgumentParser(
        prog="python -m tests.pulsar", description=(__doc__ or "").splitlines()[0]
    )
    parser.add_argument("--worlds", default=",".join(WORLDS), help="all: the default")
    parser.add_argument("--releases", default=",".join(BROKERS), help="of Pulsar; all: the default")
    arguments = parser.parse_args()
    worlds, releases = arguments.worlds.split(","), arguments.releases.split(",")
    for kind, names, known in (("world", worlds, WORLDS), ("release", releases, BROKERS)):
        if unknown := [name for name in names if name not in known]:
            parser.error(f"no {kind} {', '.join(unknown)}; there are {', '.join(known)}")
    outcomes: dict[str, Outcome] = {}
    for release, world in product(releases, worlds):
        home = Path(tempfile.mkdtemp(prefix="bkctl-pulsar-"))
        os.environ["XDG_STATE_HOME"] = str(home / "state")  # for the commands' undo logs
        name = f"{release} {world}"
        outcomes[name] = run(name, WORLDS[world], resolve_broker(release), home, partial(print, flush=True))
    print(f"\n{table(outcomes)}")
    return 1 if any(outcome.failures for outcome in outcomes.values()) else 0


if __name__ == "__main__":
    sys.exit(main())
