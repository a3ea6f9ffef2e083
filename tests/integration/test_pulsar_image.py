"""Runs the scripts of `bkctl generate image` as the pods of a Pulsar deployment do, on a real ZooKeeper."""

import asyncio
import os
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from bkctl.__main__ import main
from bkctl.types import Address
from tests.support.certificates import authority
from tests.support.child_site import local_network, python_path
from tests.support.http_client import http_request
from tests.support.polling import eventually
from tests.support.ports import free_port
from tests.support.secured_zookeeper import SecuredZooKeeper
from tests.unit.security.certificates import write_key


@pytest.fixture(scope="module")
def zookeeper(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecuredZooKeeper]:
    found = SecuredZooKeeper(tmp_path_factory.mktemp("zookeeper"))
    try:
        found.server.start()
        yield found
    finally:
        found.server.close()


class Container:
    """A fresh copy of the image's files. Each script runs after the variables are applied."""

    def __init__(self, directory: Path, variables: dict[str, str], jvm_options: str) -> None:
        assert main(["generate", "image", "-q", "--to", str(directory)]) == 0
        program = directory / "bkctl"
        # dash would drop the variables whose names have dots.
        program.write_text(f'#!/usr/bin/env bash\nexec {shlex.quote(sys.executable)} -m bkctl "$@"\n')
        program.chmod(0o755)
        self.http = Address("127.0.0.1", free_port())
        self._home, self._log = directory / "pulsar", directory / "log"
        self._environment = {
            "PATH": os.pathsep.join([str(directory), str(Path(sys.executable).parent), os.defpath]),
            "HOME": str(directory),
            "PYTHONPATH": python_path(),
            local_network.VARIABLE: local_network.network_namespace(),
            "httpServerPort": str(self.http.port),
            "BK_bookiePort": str(free_port()),
            **variables,
        }
        for file, name in (("bkenv.sh", "BOOKIE_EXTRA_OPTS"), ("pulsar_env.sh", "PULSAR_EXTRA_OPTS")):
            with (self._home / "conf" / file).open("a") as script:
                script.write(f'{name}="${{{name}}} {jvm_options}"\n')
        self.run("bin/apply-config-from-env.py conf/bookkeeper.conf")

    def run(self, script: str) -> str:
        result = subprocess.run(
            ["bash", "-ec", script],
            cwd=self._home,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    @contextmanager
    def serving(self, command: str) -> Iterator[None]:
        """Run a server, and check that SIGTERM to the container's first process stops it cleanly."""
        with self._log.open("w") as log:
            process = subprocess.Popen(
                ["bash", "-c", f"exec {command}"],
                cwd=self._home,
                env=self._environment,
                stdout=log,
                stderr=log,
            )
        try:
            eventually(lambda: process.poll() is not None or self.status("/metrics"), command)
            assert process.poll() is None, self._log.read_text()
            yield
            process.terminate()
            assert process.wait(timeout=120) == 0, self._log.read_text()
            assert "unknown key" not in self._log.read_text()
        finally:
            process.kill()
            process.wait()

    def status(self, path: str) -> int | None:
        try:
            return asyncio.run(http_request(self.http, path))[0]
        except ConnectionError:
            return None


@pytest.mark.parametrize("tls", [True, pytest.param(False, marks=pytest.mark.long)])
def test_a_job_a_bookie_and_autorecovery_form_a_cluster(
    zookeeper: SecuredZooKeeper, tmp_path: Path, tls: bool
) -> None:
    servers, root = (zookeeper.hosts, "/secure") if tls else (zookeeper.server.hosts, "/plain")
    (tmp_path / "tokens").write_text("operator: 0123456789abcdef0123456789abcdef\n")
    variables = {
        "metadataServiceUri": f"zk+hierarchical://{servers}{root}/ledgers",
        "zkServers": "",
        "advertisedAddress": "127.0.0.1",
        "allowLoopback": "true",
        "httpServerEnabled": "true",
        "httpServerHost": "127.0.0.1",
        "autoRecoveryDaemonEnabled": "false",
        "diskUsageThreshold": "0.999",
        "PULSAR_PREFIX_bkctl.reserveFileBytes": "0",
        "PULSAR_PREFIX_bkctl.adminTokens": str(tmp_path / "tokens"),
    }
    options = "-Xmx64m"
    if tls:
        variables |= {f"PULSAR_PREFIX_{key}": text for key, text in authority().write_pem(tmp_path).items()}
        options += (
            f" -Dzookeeper.client.secure=true -Dzookeeper.ssl.trustStore.location={zookeeper.trusted}"
            f" -Dzookeeper.ssl.keyStore.location={write_key(tmp_path, 'pod')}"
        )
    job, bookie, recovery = (Container(tmp_path / name, variables, options) for name in ("j", "b", "r"))
    job.run(
        f"bin/pulsar zookeeper-shell -server {servers} create {root}\n"
        "if bin/bookkeeper shell whatisinstanceid; then exit 1; fi\n"
        "bin/bookkeeper shell initnewcluster"
    )
    bookie.run("bin/bookkeeper shell bookieformat -nonInteractive -force -deleteCookie")
    with ExitStack() as running:
        running.enter_context(bookie.serving("bin/pulsar bookie"))
        running.enter_context(recovery.serving("bin/bookkeeper autorecovery"))
        eventually(lambda: bookie.status("/api/v1/bookie/is_ready") == 200, "the readiness probe")
        assert bookie.status("/api/v1/bookie/state") == 200
        assert bookie.status("/api/v1/bookie/state/readonly") == 401
        assert recovery.status("/metrics") == 200
        assert "sanity test succeeded" in bookie.run("bin/bookkeeper shell bookiesanity")
