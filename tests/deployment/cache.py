"""Downloads what the deployment tests need, with this machine's package configuration, and caches it."""

import hashlib
import platform
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

CHECKOUT = Path(__file__).parents[2]
CACHE = (CHECKOUT / ".cache").resolve() / "deployment"
PYTHON = f"python={sysconfig.get_python_version()}"  # conda-forge's package of this Python's version


def _cached(name, key, command):
    """Return the directory that `command(directory)` fills. The command runs again if `key` changes."""
    directory = CACHE / name
    stamp, digest = CACHE / f"{name}.ready", hashlib.sha256(repr(key).encode()).hexdigest()
    if not (directory.exists() and stamp.exists() and stamp.read_text() == digest):
        print(f"preparing {directory}", flush=True)
        CACHE.mkdir(mode=0o700, parents=True, exist_ok=True)  # the roots contain setuid programs
        stamp.unlink(missing_ok=True)
        shutil.rmtree(directory, ignore_errors=True)
        subprocess.run(command(directory), check=True, stdin=subprocess.DEVNULL)
        stamp.write_text(digest)
    return directory


def _apt_arguments(release):
    """Return the last arguments of mmdebstrap, which select this machine's mirror and its proxy."""
    query = ("apt-get", "indextargets", "--no-release-info", "--format=$(REPO_URI)", f"Release: {release}")
    mirror, *_ = subprocess.check_output(query, text=True).split()
    options = subprocess.check_output(["apt-config", "dump", "Acquire::http", "Acquire::https"], text=True)
    return [*(f"--aptopt={line}" for line in options.splitlines()), mirror]


def debian_root(name, packages, release=None):
    """Return a minimal root file system with `packages`, by default of this machine's Debian release."""
    own_release = platform.freedesktop_os_release()["VERSION_CODENAME"]
    release = release or own_release
    return _cached(
        name,
        (release, sorted(packages)),
        lambda directory: [
            *("unshare", "--mount", "mmdebstrap", "--quiet", "--mode=root", "--variant=minbase"),
            *("--dpkgopt=force-unsafe-io", f"--include={','.join(packages)}", release, directory),
            *_apt_arguments(own_release),
        ],
    )


def wheels(lock):
    """Return directories with the packages of a lock file for this Python, and the tools that build them."""
    pip = (sys.executable, "-m", "pip", "download", "-q", "--no-cache-dir", "--no-deps")
    build_tools = ("setuptools", "wheel")
    return [
        _cached("wheels", (PYTHON, lock.read_text()), lambda directory: [*pip, "-r", lock, "-d", directory]),
        _cached("build-wheels", build_tools, lambda directory: [*pip, *build_tools, "-d", directory]),
    ]


def conda_programs(name, packages, *options):
    """Return the directory of the programs of conda-forge's `packages`."""
    assert shutil.which("micromamba"), f"install micromamba, which downloads {', '.join(packages)}"
    prefix = _cached(
        name,
        (packages, options),
        lambda directory: [
            # micromamba lists its environments in the home directory.
            *("env", f"HOME={CACHE}", "micromamba", "create", "--quiet", "--yes", "--prefix", directory),
            *(
                f"--rc-file={path}"
                for path in Path.home().glob(".*rc")
                if path.name in (".condarc", ".mambarc")
            ),
            *options,
            *("--root-prefix", CACHE / "mamba", "--override-channels", "--channel", "conda-forge", *packages),
        ],
    )
    return prefix / "bin"
