"""Machines with systemd as PID 1, each in its own namespaces and on an overlay of a shared root."""

import json
import subprocess
from pathlib import Path

import psutil

from tests.deployment.commands import attempt, run, wait_until
from tests.support.polling import eventually

USER = "alice"
ADDRESSES = {
    name: f"192.0.2.{10 + n}" for n, name in enumerate(("workstation", "b1", "b2", "b3", "template"))
}

# These would act on the real machine's kernel or terminals, or need a package mirror.
_MASKED = (
    *("systemd-sysctl.service", "systemd-binfmt.service", "systemd-modules-load.service", "getty.target"),
    *("sys-kernel-config.mount", "sys-kernel-debug.mount", "sys-kernel-tracing.mount", "timers.target"),
    *("sys-fs-fuse-connections.mount", "dev-hugepages.mount", "e2scrub_reap.service"),
)


def _control_groups(directory):
    """Return the test's group below the caller's own in each mounted cgroup2 hierarchy."""
    own = Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip()
    mounts = [each.mountpoint for each in psutil.disk_partitions(all=True) if each.fstype == "cgroup2"]
    return [Path(mount, own, directory.name) for mount in mounts]


def _remove_group(group):
    if group.exists():
        eventually(lambda: "populated 0" in (group / "cgroup.events").read_text(), f"{group} is empty")
        for each in sorted(group.glob("**/"), reverse=True):
            each.rmdir()


def remove_control_groups(directory):
    for group in _control_groups(directory):
        _remove_group(group)


class Host:
    """One machine. Its changes to `layers` are in `files`, and `/disks` is on another file system."""

    def __init__(self, directory, name, layers):
        self.name, self._layers, self._directory = name, layers, directory / name
        self.files = self._directory / "upper"
        groups = _control_groups(directory)
        assert groups, "systemd needs a mounted cgroup2 file system"
        self._group = groups[0] / name
        for each in ("upper/etc/systemd/system", "work", "root", "disks"):
            (self._directory / each).mkdir(parents=True)
        for unit in _MASKED:
            (self.files / "etc/systemd/system" / unit).symlink_to("/dev/null")
        names = "127.0.0.1 localhost\n" + "".join(
            f"{address} {each}\n" for each, address in ADDRESSES.items()
        )
        for file, text in {"hostname": name, "hosts": names, "machine-id": "", "resolv.conf": ""}.items():
            (self.files / "etc" / file).write_text(text)
        network = self._directory / "network"
        network.touch()
        run(
            "unshare",
            f"--net={network}",
            "ip",
            "link",
            "add",
            "eth0",
            "type",
            "veth",
            "peer",
            name,
            "netns",
            "1",
        )
        run("ip", "link", "set", name, "up", "master", "lan")
        self._in_network = ("nsenter", f"--net={network}")
        links = f"link set eth0 up\naddress add {ADDRESSES[name]}/24 dev eth0\n"
        run(*self._in_network, "ip", "-batch", "-", stdin=links)

    def boot(self):
        self._group.mkdir(parents=True)
        self._process = psutil.Popen(
            [
                *("sh", "-ec", 'echo $$ > "$0"; exec "$@"', self._group / "cgroup.procs", *self._in_network),
                *("unshare", "--mount", "--uts", "--ipc", "--pid", "--cgroup", "--kill-child"),
                *(
                    "sh",
                    Path(__file__).with_name("boot.sh"),
                    self._directory,
                    ":".join(map(str, self._layers)),
                ),
            ],
            stdin=subprocess.DEVNULL,
        )
        # No command may enter the namespaces before their root has changed.
        (self._init,) = eventually(
            lambda: [each for each in self._process.children() if each.name() == "systemd"], "systemd starts"
        )
        wait_until(
            lambda: self.attempt("systemctl is-system-running").stdout.strip() in ("running", "degraded"),
            f"{self.name} has booted",
        )

    def shut_down(self):
        self.attempt("systemctl poweroff")
        self._process.wait(600)
        _remove_group(self._group)

    def _command(self, script, user):
        home = "/root" if user == "root" else f"/home/{user}"
        return (
            *("nsenter", "-t", str(self._init.pid), "-m", "-u", "-i", "-p", "-n", "-r", "-w"),
            *("setpriv", "--reuid", user, "--regid", user, "--init-groups"),
            *("env", "-i", "-C", "/srv/bkctl", f"HOME={home}", f"USER={user}", "LANG=C.UTF-8"),
            *("PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "bash", "-eo", "pipefail", "-c", script),
        )

    def run(self, script, user=USER, **options):
        """Run a script in the checkout, and return its output."""
        return run(*self._command(script, user), **options)

    def attempt(self, script):
        """Run a script that may fail, as root."""
        return attempt(*self._command(script, "root"))

    def items(self, command, **options):
        return json.loads(self.run(f"bkctl {command} -o json", **options))["items"]

    def bookie(self, name):
        """Return a property of the bookie's unit."""
        return self.run(f"systemctl show bookie --value -p {name}").strip()

    def log(self):
        return self.run("sudo journalctl -u bookie -o cat")
