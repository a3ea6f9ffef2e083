"""Lists what each make target needs in addition to Python and make."""

import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from tests.support import cgroups, memory_limit
from tests.support.ssh import find_sshd
from tests.upgrade import PREVIOUS_RELEASE


@dataclass(frozen=True)
class Prerequisite:
    """A tool or a property of the machine.

    `debian` has the packages that provide it, and `pip` the arguments of `pip install`. Without either, only
    the user can provide it. The files of the Debian package `unpacked` go to .cache/PACKAGE, which is for
    servers that an installation would start.
    """

    name: str
    is_present: Callable[[], object]
    debian: tuple[str, ...] = ()
    pip: tuple[str, ...] = ()
    unpacked: str = ""


def _program(name: str, *packages: str) -> Prerequisite:
    return Prerequisite(name, lambda: shutil.which(name), debian=packages or (name,))


def _file(name: str, path: str, package: str) -> Prerequisite:
    return Prerequisite(name, Path(path).exists, debian=(package,))


def _succeeds(*command: str) -> Callable[[], object]:
    return lambda: shutil.which(command[0]) and subprocess.run(command, capture_output=True).returncode == 0


def _has_recent_maven() -> bool:
    if not shutil.which("mvn"):
        return False
    version = subprocess.run(["mvn", "--quiet", "--version"], capture_output=True, text=True).stdout
    found = re.search(r"(\d+)\.(\d+)", version)
    return found is not None and (int(found[1]), int(found[2])) >= (3, 10)


def _can_limit_memory() -> bool:
    try:
        with memory_limit.MemoryLimit(512):
            return True
    except cgroups.NoCgroupError, OSError:
        return False


_ROOT = Prerequisite("root privileges", lambda: os.geteuid() == 0)
_NAMESPACES = Prerequisite("user namespaces", _succeeds("unshare", "--map-root-user", "--net", "true"))
_ENSUREPIP = Prerequisite("ensurepip", _succeeds(sys.executable, "-c", "import ensurepip"), ("python3-venv",))
_SCHEMAS = ".cache/kubernetes-validate"

_CC = shlex.split(os.environ.get("CC") or "cc")
# A check of a minimum version names no Debian package, because the installed release's may be too old.
_COMPILER = [
    _program(_CC[0], "gcc", "libc6-dev"),
    Prerequisite(
        "a C23 compiler such as GCC 14 (CC=FILE)", _succeeds(*_CC, "-std=c23", "-E", "-xc", os.devnull)
    ),
    _file("Python's headers", f"{sysconfig.get_path('include')}/Python.h", "python3-dev"),
]
_ZOOKEEPER = [
    _file("ZooKeeper", "/usr/share/java/zookeeper.jar", "zookeeper"),
    _program("java", "default-jre-headless"),
]
_SHELLS = [
    _file("bash-completion", "/usr/share/bash-completion/bash_completion", "bash-completion"),
    *map(_program, ("zsh", "fish", "mandoc", "jq", "curl")),
]
_VALIDATORS = [  # of the output of `bkctl generate`
    _program("systemd-analyze", "systemd"),
    _program("promtool", "prometheus"),
    _program("docker-compose"),
    Prerequisite(
        "kubernetes-validate",
        Path(_SCHEMAS, "kubernetes_validate").exists,  # an interrupted installation leaves only the parent
        pip=("--target", _SCHEMAS, "kubernetes-validate==1.37.0"),
    ),
]
_KERBEROS = [
    *_COMPILER,  # gssapi has no wheels for Linux
    _file("krb5kdc", "/usr/sbin/krb5kdc", "krb5-kdc"),
    _file("kadmin.local", "/usr/sbin/kadmin.local", "krb5-admin-server"),
    _file("the headers of Kerberos", "/usr/include/gssapi.h", "libkrb5-dev"),
    Prerequisite("gssapi", _succeeds(sys.executable, "-c", "import gssapi"), pip=("gssapi",)),
]
_MICROMAMBA = Prerequisite("micromamba", lambda: shutil.which("micromamba"))
_BINARY = [*_COMPILER, _program("readelf", "binutils"), _MICROMAMBA]
_IP = _program("ip", "iproute2")
_SSH = [
    _IP,
    _NAMESPACES,
    _program("ssh", "openssh-client"),
    Prerequisite("sshd", find_sshd, unpacked="openssh-server"),
]
_MAVEN = [
    Prerequisite("a JDK 25 or newer", _succeeds("javac", "--release", "25", "-version")),
    Prerequisite("Maven 3.10 or newer", _has_recent_maven),
]
_SYSTEM = [*_COMPILER, *_ZOOKEEPER, *_SHELLS, *_SSH, *map(_program, ("git", "openssl", "tmux"))]
_LONG = [*_SYSTEM, *_VALIDATORS, _program("chromium")]
_INTEROP = [*_MAVEN, *_KERBEROS, _IP, _program("openssl")]

NEEDS: dict[str, list[Prerequisite]] = {
    "lint": _COMPILER,
    "test-system": _SYSTEM,
    "test-sanitizers": [*_COMPILER, _program("gcc")],  # Debian's gcc includes the sanitizers' libraries
    "test-long": [*_LONG, _program("mkfs.ext4", "e2fsprogs"), _program("mkfs.xfs", "xfsprogs")],
    "test-selection": [*_LONG, *_INTEROP],
    "test-upgrade": [
        *_COMPILER,
        *_ZOOKEEPER,
        _program("git"),
        Prerequisite(
            f"the Git history with {PREVIOUS_RELEASE}", _succeeds("git", "cat-file", "-e", PREVIOUS_RELEASE)
        ),
    ],
    "test-next-year": _COMPILER,
    "lowest-short": [*_COMPILER, _program("tmux")],
    "interop": _INTEROP,
    "upstream-tests": [*_INTEROP, _NAMESPACES],
    "availability": _MAVEN,
    "pulsar": _MAVEN,
    "pulsar-constrained": [
        *_MAVEN,
        *_COMPILER,
        Prerequisite(f"a writable memory cgroup ({cgroups.VARIABLE}=PATH)", _can_limit_memory),
    ],
    "pulsar-migration": _MAVEN,
    "oxia-test": [
        *_MAVEN,
        Prerequisite("an oxia executable (OXIA=PATH)", _succeeds(os.environ.get("OXIA", ""), "--help")),
    ],
    "torture": [
        _ROOT,
        *_ZOOKEEPER,
        _IP,
        _program("nsenter", "util-linux"),
        _program("setpriv", "util-linux"),
        _program("mkfs.ext4", "e2fsprogs"),
        _program("losetup", "mount"),
    ],
    "deploy-systemd": [*_BINARY, _ROOT, _IP, _program("mmdebstrap")],
    "deploy-images": [_ROOT, _IP, _program("mmdebstrap"), _program("buildah"), _MICROMAMBA],
    "deploy-k8s": [
        _ROOT,
        _IP,
        *map(_program, ("curl", "openssl")),
        _MICROMAMBA,
    ],
    "binary": _BINARY,
    "dist": [*_BINARY, _ENSUREPIP],
    "dist-test": [
        *_BINARY,
        _ROOT,
        _IP,
        *_ZOOKEEPER,
        _ENSUREPIP,
        _program("git"),
        Prerequisite("a Git repository", Path(".git").exists),
    ],
    "cross": [
        _ROOT,
        Prerequisite("an x86-64 CPU", lambda: platform.machine() == "x86_64"),
        *_COMPILER,
        _MICROMAMBA,
        _program("musl-gcc", "musl-tools"),
        _program("qemu-aarch64", "qemu-user"),
    ],
    # These targets only install tools.
    "chromium": [_program("chromium")],
    "compiler": _COMPILER,
    "iproute2": [_IP],
    "kerberos": _KERBEROS,
    "maven": _MAVEN,
    "shells": _SHELLS,
    "ssh": _SSH,
    "tmux": [_program("tmux")],
    "validators": _VALIDATORS,
    "zookeeper": _ZOOKEEPER,
}
