"""Runs a private OpenSSH server, and `ssh -D` to it.

The calling process must be root in private network, mount and process namespaces.
"""

import subprocess
from collections.abc import Sequence
from pathlib import Path

from tests.support.polling import eventually

_PORT = 2222
_USER, _USER_ID = "tunnel", 1000


def find_sshd() -> Path | None:
    """Return the machine's sshd, or else the one that `tools/install.py` has unpacked, if it can run."""
    for root in Path("/"), Path(__file__).parents[2] / ".cache/openssh-server":
        program = root / "usr/sbin/sshd"
        if program.exists() and b"OpenSSH_" in subprocess.run([program, "-V"], capture_output=True).stderr:
            return program
    return None


class Gateway:
    """An sshd at `address` that accepts one new key, and only forwards connections."""

    def __init__(self, directory: Path, address: str) -> None:
        self._directory, self._address = directory, address
        program = find_sshd()
        assert program is not None, "missing: sshd; install it with `make ssh`"
        directory.mkdir()
        for name in ("host", "user"):
            subprocess.run(
                ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", directory / name], check=True
            )
        (directory / "known").write_text(f"[{address}]:{_PORT} {(directory / 'host.pub').read_text()}")
        accounts = {"root": 0, _USER: _USER_ID}
        (directory / "passwd").write_text(
            "".join(f"{name}:*:{each}:{each}::{directory}:/bin/sh\n" for name, each in accounts.items())
        )
        subprocess.run(["mount", "--bind", directory / "passwd", "/etc/passwd"], check=True)
        settings = {
            "ListenAddress": f"{address}:{_PORT}",
            "HostKey": directory / "host",
            "AuthorizedKeysFile": directory / "user.pub",
            "AuthenticationMethods": "publickey",
            "MaxSessions": 0,
            "PidFile": "none",
            "StrictModes": "no",  # the temporary directory is writable for everyone
        }
        for part in ("session", "auth"):  # newer releases consist of several programs
            if (path := program.parents[1] / f"lib/openssh/sshd-{part}").exists():
                settings[f"Sshd{part.title()}Path"] = path
        (directory / "config").write_text("".join(f"{key} {value}\n" for key, value in settings.items()))
        # As root, sshd would switch to further users, which a user namespace does not have.
        unprivileged = ["unshare", f"--map-user={_USER_ID}", f"--map-group={_USER_ID}"]
        command = [*unprivileged, program, "-D", "-e", "-f", directory / "config"]
        self.server = _start(command, directory / "sshd.log", "Server listening")

    def open_tunnel(self, prefix: Sequence[str], port: int) -> subprocess.Popen[bytes]:
        """Start `ssh -D` with the wrapper command `prefix`, and wait until it serves."""
        command = [
            *prefix, "ssh", "-v", "-N", "-F", "none", "-D", f"127.0.0.1:{port}", "-p", str(_PORT),
            "-i", self._directory / "user", "-oIdentitiesOnly=yes", "-oIdentityAgent=none", "-oBatchMode=yes",
            f"-oUserKnownHostsFile={self._directory / 'known'}", "-oExitOnForwardFailure=yes",
            f"{_USER}@{self._address}",
        ]  # fmt: skip
        return _start(command, self._directory / "ssh.log", "Entering interactive session")


def _start(command: Sequence[str | Path], log: Path, ready: str) -> subprocess.Popen[bytes]:
    with log.open("wb") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    eventually(lambda: process.poll() is not None or ready in log.read_text(), ready)
    assert process.poll() is None, log.read_text()
    return process
