"""Runs one deployment test in namespaces of its own: `python -m tests.deployment systemd|images|k8s`.

The test is the first process of a PID namespace, so its processes, mounts and interfaces end with it.
"""

import argparse
import importlib
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.deployment.hosts import remove_control_groups


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.deployment", description=__doc__)
    parser.add_argument("test", choices=("systemd", "images", "k8s"))
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if os.geteuid():
        parser.error("creating namespaces needs root")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if arguments.inside:
        assert os.getpid() == 1
        importlib.import_module(f"tests.deployment.{arguments.test}").check(arguments.inside)
        print("ok")
        return 0
    with tempfile.TemporaryDirectory(prefix="bkctl-deployment-") as directory:
        environment = {
            key: value for key, value in os.environ.items() if not key.startswith(("BKCTL_", "BOOKIE_"))
        }
        environment |= {f"XDG_{name}_HOME": directory for name in ("CACHE", "DATA", "STATE")}
        unshare = ["unshare", "--mount-proc", "--pid", "--uts", "--ipc", "--kill-child"]
        test = [sys.executable, "-u", "-m", "tests.deployment", arguments.test, "--inside", directory]
        try:
            return subprocess.call([*unshare, *test], env=environment | {"TMPDIR": directory})
        finally:
            remove_control_groups(Path(directory))


sys.exit(main())
