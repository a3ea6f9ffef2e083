"""Downloads what the deployment tests need, with this machine's package configuration, and caches it."""

import hashlib
import platform
import shutil
import subprocess
import sys
from pathlib import Path

CHECKOUT = Path(__file__).parents[2]
CACHE = (CHECKOUT / ".cache").resolve() / "deployment"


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


def apt_arguments():
    """Return the last arguments of mmdebstrap, which select this machine's package sources."""
    patterns = ("sources.list", "sources.list.d/*.list", "sources.list.d/*.sources")
    sources = [path for pattern in patterns for path in Path("/etc/apt").glob(pattern)]
    options = subprocess.check_output(["apt-config", "dump", "Acquire::http", "Acquire::https"], text=True)
    return [*(f"--aptopt={line}" for line in options.splitlines()), *sources]


def debian_root(name, packages):
    """Return a minimal root file system of this machine's Debian release, with `packages` installed."""
    release = platform.freedesktop_os_release()["VERSION_CODENAME"]
    return _cached(
        name,
        (release, sorted(packages)),
        lambda directory: [
            *("unshare", "--mount", "mmdebstrap", "--quiet", "--mode=root", "--variant=minbase"),
            *("--dpkgopt=force-unsafe-io", f"--include={','.join(packages)}", release, directory),
            *apt_arguments(),
        ],
    )


def wheels(lock):
    """Return directories with the packages of a lock file for Debian's Python, and pip's build tool."""
    version = subprocess.check_output(["/usr/bin/python3", "--version"], text=True).split()[1]
    pip = (
        sys.executable,
        "-m",
        "pip",
        "download",
        "-q",
        "--no-cache-dir",
        "--no-deps",
        "--python-version",
        version,
    )
    return [
        _cached("wheels", (version, lock.read_text()), lambda directory: [*pip, "-r", lock, "-d", directory]),
        _cached("build-wheels", version, lambda directory: [*pip, "wheel", "-d", directory]),
    ]


def conda_programs(name, packages):
    """Return the directory of the programs of conda-forge's `packages`."""
    assert shutil.which("micromamba"), f"install micromamba, which downloads {', '.join(packages)}"
    prefix = _cached(
        name,
        packages,
        lambda directory: [
            # micromamba lists its environments in the home directory.
            *("env", f"HOME={CACHE}", "micromamba", "create", "--quiet", "--yes", "--prefix", directory),
            *(
                f"--rc-file={path}"
                for path in Path.home().glob(".*rc")
                if path.name in (".condarc", ".mambarc")
            ),
            *("--root-prefix", CACHE / "mamba", "--override-channels", "--channel", "conda-forge", *packages),
        ],
    )
    return prefix / "bin"
