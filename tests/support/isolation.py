"""A pytest plugin that makes tests independent of the machine: its settings, disk, network and load."""

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.child_site import fixed_disk, local_network, python_path
from tests.support.forking import process
from tests.support.tiers import TESTS, Tier, tier_of

# A developer's own cluster and terminal must not reach the commands under test.
_USER_VARIABLES = (
    "BKCTL_INHERITED", "BKCTL_CHOICE_FILE", "BKCTL_PROXY_URL",
    "BKCTL_CLIENT_CONF", "BKCTL_CONTEXT", "BKCTL_JAVA_OPTS", "BKCTL_LEDGER_PASSWORD", "BKCTL_LOG_FORMAT",
    "BKCTL_LOG_LEVEL", "BKCTL_LOG_NAMESPACE", "BKCTL_METADATA_URI", "BKCTL_MOUNT_POINTS", "BKCTL_PAGER",
    "BKCTL_REASON", "BOOKIE_CONF", "COLORTERM", "COLUMNS", "EDITOR", "FORCE_COLOR", "KUBERNETES_SERVICE_HOST",
    "LESS", "LINES", "NO_COLOR", "NOTIFY_SOCKET", "PAGER", "PYTHONUNBUFFERED", "SHELL", "SUDO_USER", "VISUAL",
)  # fmt: skip
_FORK_SERVER = pytest.StashKey[process.ForkServer]()


def _hide_user_settings(private: Path) -> None:
    for name in _USER_VARIABLES:
        os.environ.pop(name, None)
    os.umask(0o022)
    os.environ["TERM"] = "xterm-256color"
    direct = os.environ.get("no_proxy") or os.environ.get("NO_PROXY", "")
    os.environ["no_proxy"] = f"127.0.0.1,::1,localhost,{direct}".rstrip(",")

    user_config = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"))
    for kind in ("cache", "config", "data", "state"):
        (private / kind).mkdir()
        os.environ[f"XDG_{kind.upper()}_HOME"] = str(private / kind)
    for installer in ("pip", "uv"):  # their settings may name a mirror, which some suites need
        (private / "config" / installer).symlink_to(user_config / installer)


def pytest_configure(config: pytest.Config) -> None:
    private = tempfile.TemporaryDirectory(prefix="bkctl-tests-")
    config.add_cleanup(private.cleanup)
    _hide_user_settings(Path(private.name))

    os.statvfs = fixed_disk.statvfs
    if local_network.VARIABLE not in os.environ:  # otherwise this is a child, which is guarded already
        os.environ[local_network.VARIABLE] = local_network.network_namespace()
        local_network.install()
    os.environ["PYTHONPATH"] = python_path(*filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep)))

    config.stash[_FORK_SERVER] = process.ForkServer(Path(private.name))
    config.add_cleanup(config.stash[_FORK_SERVER].close)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Prepare for a test's tier. This is not a fixture, because it must precede the shared fixtures."""
    tier = tier_of(item)
    uses_forks = tier in (Tier.DEFAULT, Tier.SYSTEM) and item.path.parent != TESTS / "end_to_end"
    process.server = item.config.stash[_FORK_SERVER] if uses_forks else None

    if item.path.parent == TESTS / "interop":  # these compare with Java bookies, which see the real disk
        os.environ.pop(fixed_disk.VARIABLE, None)
    else:
        disk = fixed_disk.describe(tempfile.gettempdir(), total_bytes=256 << 30, free_bytes=160 << 30)
        os.environ[fixed_disk.VARIABLE] = disk

    if tier in (Tier.LONG, Tier.SEPARATE):
        # `autorecovery start` lowers its priority to nice 10, so concurrent tests at nice 0 would starve it.
        # They run at 9 instead of 10, so that a test can check that the command lowers it.
        os.nice(max(0, 9 - os.nice(0)))
    return (yield)
