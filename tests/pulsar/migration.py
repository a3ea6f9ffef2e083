"""Migrates a loaded Pulsar 5.0 cluster from ZooKeeper to Oxia: `python -m tests.pulsar.migration`.

The cluster has one Apache bookie and two of bkctl's. The first migration fails, and the second one completes.
Every acknowledged message is accounted for after each. The exit code is 0 if all steps pass. Oxia is the
test double, unless the variable OXIA names an executable.
"""

import asyncio
import contextlib
import os
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator
from pathlib import Path

from kazoo.client import KazooClient

from bkctl.metadata.store import MetadataStore
from tests.interop.apache import resolve_broker
from tests.pulsar.cluster import BOOKIE_SETTINGS, Cluster, pulsar_cluster
from tests.pulsar.steps import Load
from tests.pulsar.worlds import settings
from tests.support.bookie_process import BookieProcess
from tests.support.oxia_server import OxiaServer
from tests.support.polling import eventually
from tests.support.real_oxia import RealOxia, real_oxia_or_double

Oxia = OxiaServer | RealOxia

_BOOKIES = ("bkctl", "java", "bkctl")
_PHASE_S = 300.0


def _start(cluster: Cluster, url: str) -> None:
    cluster.broker.ask(f"metadata/migration/start?target={url}", method="POST")


def _wait_for(cluster: Cluster, phase: str) -> None:
    eventually(lambda: cluster.broker.ask("metadata/migration/status")["phase"] == phase, phase, _PHASE_S)


def _errors(cluster: Cluster, *target: str) -> set[str]:
    """Return the codes of the errors that `metadata check-migration` finds."""
    findings = cluster.bkctl("metadata", "check-migration", *target, codes=(0, 10))
    return {finding["code"] for finding in findings if finding["severity"] == "error"}


def _names(cluster: Cluster) -> set[str]:
    return {bookie.name for bookie in cluster.bookies}


def _registered_in(oxia: Oxia, namespace: str) -> set[str]:
    prefix = "/ledgers/available/"
    return {key.removeprefix(prefix) for key in oxia.keys(namespace) if key.startswith(prefix)} - {"readonly"}


def _registered(uri: str) -> set[str]:
    async def read() -> set[str]:
        store = await MetadataStore.open(uri)
        try:
            return set(await store.registration.writable())
        finally:
            await store.close()

    return asyncio.run(read())


@contextlib.contextmanager
def _participant_that_stays(cluster: Cluster) -> Iterator[None]:
    zookeeper = KazooClient(cluster.uri.removeprefix("metadata-store:zk:"), timeout=40)
    zookeeper.start(_PHASE_S)
    try:
        zookeeper.create("/pulsar/migration-coordinator/participants/id-", ephemeral=True, sequence=True)
        yield
    finally:
        zookeeper.stop()
        zookeeper.close()


def failed(cluster: Cluster, oxia: Oxia) -> str:
    """Let a migration time out after all bookies have prepared for it."""
    assert _errors(cluster, oxia.url("failed")) == set()
    load = Load(cluster, "failed")
    with _participant_that_stays(cluster):
        _start(cluster, oxia.url("failed"))
        eventually(lambda: _registered_in(oxia, "failed") == _names(cluster), "all are prepared", _PHASE_S)
        _wait_for(cluster, "FAILED")
    load.goes_on()
    counted = load.count()
    assert _registered(cluster.uri) == _names(cluster)
    return f"{counted}; {len(cluster.bookies)} bookies are registered in ZooKeeper"


def java_restarted(cluster: Cluster, oxia: Oxia) -> str:
    """Restart Pulsar's processes, which take no part in a second migration otherwise."""
    assert _errors(cluster, oxia.url("pulsar")) == {"NO_BROKER", "BOOKIE_NOT_PARTICIPATING"}
    cluster.broker.stop()
    for bookie in cluster.bookies:
        if not isinstance(bookie, BookieProcess):
            bookie.stop()
            bookie.start()
    cluster.broker.start()
    assert _errors(cluster, oxia.url("pulsar")) == set()
    return "the check asked for the restart, and passes now"


def completed(cluster: Cluster, oxia: Oxia) -> str:
    """Migrate, and require that the ledgers of both stores are intact on every bookie."""
    load = Load(cluster, "completed")
    _start(cluster, oxia.url("pulsar"))
    _wait_for(cluster, "COMPLETED")
    load.goes_on()
    load.goes_on()
    counted = load.count()
    assert _registered_in(oxia, "pulsar") == _names(cluster)
    assert _errors(cluster) == set()
    closed = [row["ledger_id"] for row in cluster.bkctl("ledger", "list") if row["state"] == "CLOSED"]
    assert min(closed) < 1 << 32 < max(closed), closed
    checked = cluster.verify(closed)
    assert not oxia.misrouted
    return f"{counted}; {len(cluster.bookies)} bookies are registered in Oxia; {checked} ledgers verified"


def bookies_restarted(cluster: Cluster, oxia: Oxia) -> str:
    """Restart one of bkctl's bookies with the old URI, and the other with the new one."""
    ours = [bookie for bookie in cluster.bookies if isinstance(bookie, BookieProcess)]
    for bookie, uri in zip(ours, (cluster.uri, oxia.uri("pulsar")), strict=True):
        assert bookie.stop() == 0
        bookie.arguments[bookie.arguments.index("-u") + 1] = uri
        bookie.start()
    counted = Load(cluster, "restarted").count()
    assert _registered_in(oxia, "pulsar") == _names(cluster)
    return counted


def main() -> int:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    home = Path(tempfile.mkdtemp(prefix="bkctl-migration-"))
    os.environ["XDG_STATE_HOME"] = str(home / "state")  # for the commands' undo logs
    try:
        with (
            real_oxia_or_double(home / "oxia", ("failed", "pulsar")) as oxia,
            pulsar_cluster(resolve_broker("5.0"), home, _BOOKIES, settings(), BOOKIE_SETTINGS) as cluster,
        ):
            for step in (failed, java_restarted, completed, bookies_restarted):
                began = time.monotonic()
                said = step(cluster, oxia)
                print(f"{step.__name__:18} {time.monotonic() - began:5.0f} s  {said}", flush=True)
    except Exception:
        print(f"FAILED, logs are in {home}\n{traceback.format_exc()}")
        return 1
    shutil.rmtree(home)
    return 0


if __name__ == "__main__":
    sys.exit(main())
