"""A pytest plugin that keeps `make test` free of other programs.

A test of the default tier fails if it starts a program that not every Linux has. Its PATH has only the
allowed programs, so the same holds for its children. With `--strict-tiers`, as in CI, a test also fails if it
is skipped.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Generator, Sequence
from pathlib import Path

import pytest

from tests.support.tiers import Tier, tier_of

BASIC_PROGRAMS = (
    "basename", "cat", "chmod", "cp", "cut", "dirname", "echo", "env", "false", "grep", "head", "ln", "ls",
    "mkdir", "mkfifo", "mv", "printf", "readlink", "rm", "sed", "seq", "sh", "sleep", "sort", "tail", "tee",
    "test", "touch", "tr", "true", "uname", "uniq", "wc", "xargs", "yes",
)  # fmt: skip
_SKIPPED = "it was skipped, but CI must run every test"
_ADVICE = "mark the test `system`, so that it runs in `make test-system`"


class _Boundary:
    def __init__(self, directory: Path, *, strict: bool) -> None:
        self._strict = strict
        self._full_path = os.environ.get("PATH", os.defpath)
        self._basic_path = f"{Path(sys.executable).parent}{os.pathsep}{directory}"
        for name in BASIC_PROGRAMS:
            if program := shutil.which(name):
                (directory / name).symlink_to(os.path.abspath(program))
        self._is_enforced = False
        self._violations: list[str] = []

    def record_start(self, program: str) -> None:
        """Record the start of an installed program. Tests may run their own files, and missing programs."""
        installed = shutil.which(os.path.basename(program), path=f"{self._full_path}:/usr/sbin:/sbin")
        if not self._is_enforced or installed is None:
            return
        if shutil.which(os.path.basename(program), path=self._basic_path):
            return
        found = shutil.which(program)
        if found is None or os.path.samefile(found, installed):
            self._violations.append(f"it starts {program}, which `make test` must not need; {_ADVICE}")

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        is_default = tier_of(item) is Tier.DEFAULT
        if is_default != self._is_enforced:  # otherwise, a shared fixture may have extended the PATH
            self._is_enforced = is_default
            os.environ["PATH"] = self._basic_path if is_default else self._full_path

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        violations, self._violations = self._violations, []
        if self._strict and report.skipped and tier_of(item) is not Tier.SEPARATE:
            violations.append(_SKIPPED)
        if violations:
            report.longrepr = "\n".join([*dict.fromkeys(violations), report.longreprtext])
            report.outcome = "failed"
            vars(report).pop("wasxfail", None)  # with it, pytest would still exit with 0
        return report

    @pytest.hookimpl(wrapper=True)
    def pytest_make_collect_report(self) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
        report = yield
        if self._strict and report.skipped:
            report.longrepr = f"{_SKIPPED}\n{report.longreprtext}"
            report.outcome = "failed"
        return report


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--strict-tiers",
        action="store_true",
        help="fail skipped tests, and a `make test` far above its budget",
    )


def pytest_configure(config: pytest.Config) -> None:
    directory = tempfile.TemporaryDirectory(prefix="bkctl-programs-")
    config.add_cleanup(directory.cleanup)
    boundary = _Boundary(Path(directory.name), strict=config.getoption("strict_tiers"))
    config.pluginmanager.register(boundary)

    # An audit hook would also see each start, but it slows down every call of `id` and `sys._getframe`.
    start = subprocess.Popen.__init__

    def record_and_start(
        process: subprocess.Popen, args: Sequence[str], *more: object, **options: object
    ) -> None:
        program = args if isinstance(args, str | bytes | os.PathLike) else args[0]
        boundary.record_start("sh" if options.get("shell") else os.fsdecode(program))
        start(process, args, *more, **options)

    subprocess.Popen.__init__ = record_and_start
