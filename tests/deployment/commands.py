"""The commands that all deployment tests share."""

import os
import shutil
import subprocess
import sys
import time

from tests.deployment.cache import CHECKOUT
from tests.support.polling import eventually
from tests.unit.package_sources import SOURCES

BKCTL = (sys.executable, "-m", "bkctl")
ADDRESS = "192.0.2.1"  # of the test in its own network


def step(text):
    print(time.strftime("%H:%M:%S"), text)


def attempt(*command, stdin="", **options):
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=1800, **options)


def run(*command, codes=(0,), **options):
    """Return the standard output of a command that must exit with one of `codes`."""
    result = attempt(*command, **options)
    assert result.returncode in codes, (
        f"{command}: exit code {result.returncode}\n{result.stdout[-4000:]}{result.stderr}"
    )
    return result.stdout


def wait_until(condition, what):
    """Poll a condition that starts processes, and is therefore too expensive for `eventually` alone."""
    return eventually(lambda: condition() or time.sleep(2), what, timeout_s=240)


def isolate_network():
    """Move this process to a network that has only the loopback interface and the bridge `lan`."""
    os.unshare(os.CLONE_NEWNET)
    links = f"link set lo up\nlink add lan up type bridge\naddress add {ADDRESS}/24 dev lan\n"
    run("ip", "-batch", "-", stdin=links)


def resolve_locally(directory, name):
    """Make `name` resolve to ADDRESS in this mount namespace."""
    (directory / "hosts").write_text(f"127.0.0.1 localhost\n{ADDRESS} {name} {os.uname().nodename}\n")
    run("mount", "--bind", directory / "hosts", "/etc/hosts")


def copy_checkout(target):
    """Copy the files from which bkctl is installed, without compiled ones."""
    target.mkdir(parents=True)
    for name in (*SOURCES, "requirements.lock", "examples"):
        if (CHECKOUT / name).is_dir():
            shutil.copytree(
                CHECKOUT / name, target / name, ignore=shutil.ignore_patterns("__pycache__", "*.so")
            )
        else:
            shutil.copy(CHECKOUT / name, target)


def offer_wheels(root, wheels):
    """Make pip in a root file system use these wheels instead of a package index."""
    for directory in wheels:
        shutil.copytree(directory, root / "srv/wheels", dirs_exist_ok=True)
    (root / "etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /srv/wheels\n")
