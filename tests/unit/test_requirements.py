"""Versions of other packages that bkctl does not work with are kept out when it is installed."""

import re
import subprocess
import sys
import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest
from packaging.requirements import Requirement

import bkctl
from tests.support.client_only import documented_requirements

ROOT = Path(bkctl.__file__).parents[1]
DEPENDENCIES = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]


@pytest.mark.parametrize(
    ("package", "broken", "sound"),
    [
        ("kazoo", "2.10.0", "2.11.0"),  # answers of ZooKeeper that it does not know end its connection
        ("textual", "8.2.4", "8.2.5"),  # `top` needs the theme ansi-dark
        ("cramjam", "2.10.0", "2.11.0"),  # raw LZ4 blocks, as Pulsar writes them
        ("aiohttp", "3.14.3", "3.14.4"),  # a request without its body holds a connection for ever
    ],
)
def test_a_version_that_does_not_work_is_kept_out(package: str, broken: str, sound: str) -> None:
    (found,) = [each for each in map(Requirement, DEPENDENCIES) if each.name == package]
    assert broken not in found.specifier
    assert sound in found.specifier


def test_the_locked_versions_are_within_the_bounds():
    locked = dict(re.findall(r"(?m)^([\w-]+)==(\S+)", (ROOT / "requirements.lock").read_text()))
    assert [each for each in map(Requirement, DEPENDENCIES) if locked[each.name] not in each.specifier] == []


@pytest.mark.slow
def test_the_client_imports_only_its_documented_requirements():
    assert set(documented_requirements()) <= set(DEPENDENCIES)
    code = (
        "import sys; before = set(sys.modules); import tests.support.client_only; "
        "import bkctl.metadata.drivers.zookeeper; print(*set(sys.modules) - before)"
    )
    modules = subprocess.check_output([sys.executable, "-c", code], cwd=ROOT, text=True).split()
    packages = packages_distributions()
    imported = {package.lower() for module in modules for package in packages.get(module, ())}
    omitted = {Requirement(each).name for each in set(DEPENDENCIES) - set(documented_requirements())}
    assert "kazoo" in imported
    assert imported & omitted == set()
