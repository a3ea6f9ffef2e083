"""Operates a TLS cluster from another network namespace, through a real `ssh -D`.

This process holds the cluster's network, and must be root in private network, mount and process namespaces.
The laptop has a route only to the gateway, and no record of the cluster's names.
"""

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

from tests.support.cluster import Cluster
from tests.support.manual import TerminalCommand
from tests.support.polling import eventually
from tests.support.ssh import Gateway
from tests.support.zookeeper_server import ZooKeeperServer
from tests.unit.security.certificates import write_authority, write_key

_HOSTS = {"zk.test": "10.9.0.10", "b1.test": "10.9.0.11", "b2.test": "10.9.0.12", "b3.test": "10.9.0.13"}
_GATEWAY, _SOCKS_PORT = "10.8.0.1", 1080
_URI, _PROXY = "zk://zk.test:2281/ledgers", f"socks5://localhost:{_SOCKS_PORT}"


def _run(*words: str | Path) -> None:
    subprocess.run(words, check=True)


class Laptop:
    """Runs commands outside the cluster's network."""

    def __init__(self, directory: Path) -> None:
        self._holder = holder = subprocess.Popen(
            ["unshare", "--net", "--mount", "sh", "-c", "echo; exec cat"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        holder.stdout.readline()
        self.prefix = ["nsenter", "-t", str(holder.pid), "--net", "--mount", "--wd"]
        self.command = [*self.prefix, "env", f"TMPDIR={directory}", sys.executable, "-m", "bkctl"]
        _run(*f"ip link add gateway type veth peer name eth0 netns {holder.pid}".split())
        for command in (f"address add {_GATEWAY}/24 dev gateway", "link set gateway up"):
            _run("ip", *command.split())
        for command in ("link set lo up", "address add 10.8.0.2/24 dev eth0", "link set eth0 up"):
            _run(*self.prefix, "ip", *command.split())

    def run(self, line: str, stdin: str = "", codes: tuple[int, ...] = (0,)) -> str:
        """Return the stdout of a command, or its stderr if it printed nothing else."""
        done = subprocess.run(
            [*self.command, *shlex.split(line)], input=stdin, capture_output=True, text=True
        )
        print(f"$ bkctl {line}\n{done.stdout[:2000]}{done.stderr}", flush=True)
        assert done.returncode in codes, done.returncode
        return done.stdout or done.stderr


def _replace_file(directory: Path, name: str, text: str) -> None:
    (directory / name).write_text(text)
    _run("mount", "--bind", directory / name, f"/etc/{name}")


def _create_networks(directory: Path) -> Laptop:
    own = f"127.0.0.1 localhost {os.uname().nodename}\n"
    (directory / "laptop").mkdir()
    _replace_file(directory / "laptop", "hosts", own)
    _replace_file(directory, "resolv.conf", "nameserver 127.0.0.1\n")
    laptop = Laptop(directory / "laptop")
    records = _HOSTS | {"alias.test": _HOSTS["zk.test"]}
    _replace_file(
        directory, "hosts", own + "".join(f"{address} {name}\n" for name, address in records.items())
    )
    _run("ip", "link", "set", "lo", "up")
    for address in _HOSTS.values():
        _run("ip", "address", "add", f"{address}/32", "dev", "lo")
    return laptop


def _start_cluster(directory: Path) -> Path:
    """Start ZooKeeper and the bookies, and return the operator's client file."""
    trusted = write_authority(directory)
    secure = {
        "secureClientPort": "2281",
        "serverCnxnFactory": "org.apache.zookeeper.server.NettyServerCnxnFactory",
        "ssl.keyStore.location": str(write_key(directory, "zk", "zk.test")),
        "ssl.clientAuth": "none",
    }
    zookeeper = ZooKeeperServer(settings=secure, directory=directory / "zookeeper")
    zookeeper.start()
    tls = ["tlsProviderFactoryClass=true", "tlsClientAuthentication=true", f"tlsTrustStore={trusted}"]
    common = [*tls, "bkctl.tlsRequired=true", "zkTimeout=60000"]
    cluster = Cluster(directory, settings=common, uri=f"zk://{zookeeper.hosts}/ledgers")
    for host in list(_HOSTS)[1:]:
        own = [f"tlsKeyStore={write_key(directory, host, host)}", f"bkctl.adminHost={host}"]
        cluster.add(host, own, address=host)
    cluster.run("cluster", "init")
    cluster.start()
    tls += ["zookeeper.client.secure=true", f"zookeeper.ssl.trustStore.location={trusted}"]
    (directory / "client.conf").write_text(
        "\n".join([*tls, f"tlsKeyStore={write_key(directory, 'operator')}"])
    )
    return directory / "client.conf"


def _follow_the_tutorial(laptop: Laptop) -> None:
    ledger = laptop.run("ledger create -o name").strip()
    with subprocess.Popen(
        [*laptop.command, "ledger", "write", ledger], stdin=subprocess.PIPE, bufsize=0
    ) as writer:
        writer.stdin.write(b"order 0\norder 1\n")
        tail = TerminalCommand(
            shlex.join([*laptop.command, "ledger", "tail", ledger, "--from", "0"]), os.environ
        )
        eventually(lambda: "order 1" in tail.printed() or tail.has_exited(), "the entries are followed")
        assert "order 1" in tail.printed(), tail.printed()
        assert "b2.test" in laptop.run(f"ledger show {ledger} -o json")
        laptop.run(f"ledger fence {ledger} --yes")
        writer.stdin.write(b"too late\n")
    assert writer.returncode != 0
    assert "RECOVERY_NEEDED" in laptop.run(f"ledger diagnose {ledger}", codes=(10,))
    laptop.run(f"ledger recover {ledger} --yes")
    assert tail.wait() == 0
    # A fence is complete once no ack quorum is left. The third bookie may thus still store the rejected add,
    # and recovery keeps an entry that it finds, whether or not it was acknowledged.
    entries = laptop.run(f"ledger read {ledger} --raw").splitlines()
    assert entries in (["order 0", "order 1"], ["order 0", "order 1", "too late"])
    assert ("too late" in tail.printed()) == ("too late" in entries), "the readers agree on the end"
    laptop.run(f"ledger verify {ledger}")


def _watch_the_cluster(laptop: Laptop) -> None:
    problems = json.loads(laptop.run("health --timeout 120 -o json", codes=(0, 11)))["items"]
    assert [each for each in problems if "REACHABLE" in each["code"]] == []  # others depend on the machine
    assert (
        json.dumps(json.loads(laptop.run("top --once --timeout 120 -o json"))).count('"source": "admin"') == 3
    )
    top = TerminalCommand(
        shlex.join(["env", "TERM=xterm-256color", *laptop.command, "top"]), os.environ, typed="1"
    )
    eventually(lambda: "3 rw" in top.printed() or top.has_exited(), "top shows the bookies")
    assert not top.has_exited(), top.printed()
    top.process.terminate()
    top.wait()


def main(directory: Path) -> None:
    """Run the scenario. The end of the process namespace stops all servers."""
    laptop = _create_networks(directory)
    conf = _start_cluster(directory)
    tunnel = Gateway(directory / "ssh", _GATEWAY).open_tunnel(laptop.prefix, _SOCKS_PORT)
    assert subprocess.run([*laptop.prefix, "getent", "hosts", "zk.test"]).returncode == 2
    laptop.run(f"context add prod {_URI} --client-conf {conf} --proxy-url {_PROXY}")
    _follow_the_tutorial(laptop)
    _watch_the_cluster(laptop)

    os.environ["BKCTL_CLIENT_CONF"] = str(conf)
    by_alias = f"ledger list -u {_URI.replace('zk.test', 'alias.test')} --proxy-url {_PROXY}"
    assert "zookeeper.ssl.hostnameVerification" in laptop.run(by_alias, codes=(6,))
    closed_port = laptop.run("bookie probe --live --address b1.test:1 --within 60s -o json", codes=(6,))
    assert f"the proxy {_PROXY} cannot connect to it" in closed_port
    tunnel.kill()
    tunnel.wait()
    assert f"the proxy {_PROXY} is unreachable" in laptop.run("bookie list", codes=(6,))
    print("ok")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
