"""Builds both generated images with Buildah, and runs a bookie from each, without capabilities.

Debian roots with conda-forge's Python replace the images of Python, so that no container registry is needed.
SQLite replaces ZooKeeper.
"""

import json
import os
import re
import subprocess
from pathlib import Path

import yaml

from tests.deployment.cache import CHECKOUT, PYTHON, conda_programs, debian_root, wheels
from tests.deployment.commands import (
    ADDRESS,
    BKCTL,
    copy_checkout,
    isolate_network,
    offer_wheels,
    resolve_locally,
    run,
    step,
    wait_until,
)

URI = "sqlite:///metadata/metadata.db"

_RELEASE = "trixie"  # the base of the images of Python
_SLIM = ("ca-certificates", "libstdc++6")
_PATH = "PATH=/opt/python/bin:/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin"


class Buildah:
    def __init__(self, directory):
        self._directory = directory
        self._program = (
            "buildah",
            f"--root={directory}/images",
            f"--runroot={directory}/run",
            "--storage-driver=overlay",
        )
        for path in ("/var/lib", "/var/cache", "/run"):  # Buildah also keeps caches and locks there
            upper, work = (Path(f"{directory}/{name}{path}") for name in ("upper", "work"))
            upper.mkdir(parents=True)
            work.mkdir(parents=True)
            run(
                "mount",
                "-t",
                "overlay",
                "overlay",
                "-o",
                f"lowerdir={path},upperdir={upper},workdir={work}",
                path,
            )

    def __call__(self, *words):
        return run(*self._program, *words).strip()

    def import_root(self, name, root, python, locked=None):
        container = self("from", "scratch")
        files = Path(self("mount", container))
        run("cp", "-a", f"{root}/.", files)
        run("cp", "-a", f"{python}/.", files / "opt/python")
        if locked:
            offer_wheels(files, locked)
        self("config", "--env", _PATH, container)
        self("commit", "--rm", container, f"docker.io/library/{name}")

    def configuration(self, image):
        return json.loads(self("inspect", "--type", "image", image))["OCIv1"]["config"]

    def container(self, image, environment, volumes):
        """Create a container, and return the prefix of its commands. Volumes are initialized as by Docker."""
        container = self("from", "--pull-never", image)
        options = [f"--env={key}={value}" for key, value in environment.items()]
        for volume in (*volumes, f"{image}-metadata:/metadata"):
            name, path, *_ = volume.split(":")
            source, target = Path(self("mount", container) + path), self._directory / f"volume-{name}"
            if not target.exists() and source.exists():
                run("cp", "-a", source, target)
            target.mkdir(exist_ok=True)
            if name.endswith("-metadata"):
                os.chown(target, 10000, 0)
            options.append(f"--volume={self._directory}/volume-{volume}")
        return (*self._program, "run", "--isolation=chroot", "--cap-drop=ALL", *options, container, "--")

    def start_bookie(self, name, command):
        log = self._directory / f"{name}.log"
        with log.open("w") as out:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out)
        wait_until(lambda: re.search("(?m)^ready ", log.read_text()) or process.poll() is not None, name)
        assert process.poll() is None, log.read_text()


def check(directory):
    checkout = directory / "checkout"
    copy_checkout(checkout)
    run(*BKCTL, "generate", "compose", "--bookies", "1", "--to", checkout)
    run(*BKCTL, "generate", "image", "--to", checkout)
    full, slim = re.findall(r"(?m)^FROM (\S+)", (checkout / "Dockerfile").read_text())
    roots = (
        debian_root("python", [*_SLIM, "gcc", "libc6-dev"], _RELEASE),
        debian_root("python-slim", _SLIM, _RELEASE),
    )
    locked = wheels(CHECKOUT / "requirements.lock")
    python = conda_programs("conda-python", [PYTHON], "--relocate-prefix=/opt/python").parent
    buildah = Buildah(directory)
    buildah.import_root(full, roots[0], python, locked)
    buildah.import_root(slim, roots[1], python)
    for image, file in (("bkctl", "Dockerfile"), ("bkctl-pulsar", "Dockerfile.pulsar")):
        step(f"building {file}")
        buildah(
            "bud",
            "--layers",
            "--isolation=chroot",
            "--pull-never",
            "-f",
            checkout / file,
            "-t",
            image,
            checkout,
        )
        check_contents(buildah.container(image, {}, ()))
    for check_bookie in (check_compose, check_pulsar):
        isolate_network()
        resolve_locally(directory, "bookie-1")
        check_bookie(buildah, checkout)


def check_contents(container):
    assert run(*container, "id", "-u") == "10000\n"
    run(*container, "/opt/bkctl/bin/python", "-c", "import bkctl.native._loops")
    installed = (
        run(*container, "/opt/bkctl/bin/pip", "freeze", "--exclude", "bkctl").lower().replace("_", "-")
    )
    assert set(installed.split()) <= set((CHECKOUT / "requirements.lock").read_text().split()), installed
    assert ("kazoo==" in installed, "pytest==" in installed) == (True, False)


def check_compose(buildah, checkout):
    step("running the services of compose.yaml")
    services = yaml.safe_load((checkout / "compose.yaml").read_text())["services"]

    def container(name):
        environment = services[name]["environment"] | {"BKCTL_METADATA_URI": URI}
        return buildah.container("bkctl", environment, services[name].get("volumes", ()))

    def command(name):
        entrypoint = services[name].get("entrypoint") or buildah.configuration("bkctl")["Entrypoint"]
        return (*container(name), *entrypoint, *services[name].get("command", ()))

    run(*command("cluster"))
    run(*command("token"))
    buildah.start_bookie("bookie-1", command("bookie-1"))
    run(*command("token"))  # as at the next `docker compose up`
    run(*container("bookie-1"), *services["bookie-1"]["healthcheck"]["test"][1:])
    check_cluster(command("bkctl"))
    run(*container("cluster"), "bkctl", "bookie", "flush", "bookie-1:3181", codes=(5,))


def check_pulsar(buildah, _checkout):
    step("running a bookie from Pulsar's image")
    environment = {"metadataServiceUri": URI, "advertisedAddress": ADDRESS}
    container = buildah.container("bkctl-pulsar", environment, ["pulsar:/pulsar/data/bookkeeper"])
    run(*container, "bkctl", "cluster", "init", "-u", URI)
    buildah.start_bookie("pulsar", (*container, *buildah.configuration("bkctl-pulsar")["Cmd"]))
    bkctl = (*container, "bin/bookkeeper", "bkctl")
    check_cluster(bkctl)
    assert "bookie_SERVER_STATUS" in run(
        *container, "curl", "-sSf", "--noproxy", "*", f"{ADDRESS}:8000/metrics"
    )
    wait_until(lambda: "300" in run(*bkctl, "autorecovery", "delay"), "the auditor stores the recovery delay")


def check_cluster(bkctl):
    ledger = run(*bkctl, "ledger", "write", "-o", "name", stdin="hello\n").strip()
    assert "hello" in run(*bkctl, "ledger", "read", ledger)
    assert "BOOKIE_UNCHECKED" not in run(*bkctl, "health")
