"""Upgrades a cluster from the previous release and rolls it back, under writers of both versions.

The release is built from the Git history, so only `make test-upgrade` runs this directory.
"""

import asyncio
import random
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from bkctl.client import BookKeeper
from tests.support.bookie_process import READY_S_MAX
from tests.support.cluster import Cluster
from tests.support.polling import eventually
from tests.support.ports import free_port
from tests.upgrade import PREVIOUS_RELEASE
from tests.upgrade.versions import Version, Writer

pytestmark = [pytest.mark.zookeeper, pytest.mark.timeout(1800)]

BOOKIES = 4
SETTINGS = (
    "autoRecoveryDaemonEnabled=true",
    "bkctl.journalPieceBytesMin=1",
    "majorCompactionThreshold=0.95",
    "zkTimeout=10000",  # a killed bookie can restart only after its session has expired
)
# The test owns the bookie processes, so the command only requests a restart and waits for it.
RESTART = "sh -c 'touch {bookie}.restart; while test -e {bookie}.restart; do sleep 0.2; done'"
COMMIT_RECORD_IDS = (-1).to_bytes(8, signed=True) + (-0x10000).to_bytes(8, signed=True)


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return Version.build(PREVIOUS_RELEASE, tmp_path_factory.mktemp("previous") / "release")


@pytest.fixture
def cluster(old, zookeeper_server, tmp_path, monkeypatch):
    """Run old bookies with autorecovery. Half have one ledger directory, so journals become entry logs."""
    uri = f"zk+hierarchical://{zookeeper_server.hosts}/{tmp_path.name}"
    monkeypatch.chdir(tmp_path)  # in the repository, `python -m bkctl` would always be the new version
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    old.run("cluster init")
    with Cluster(tmp_path, settings=SETTINGS, uri=uri, initialize=False) as cluster:
        for n in range(BOOKIES):
            start(cluster.add(f"b{n}", ledgers=1 + n % 2, port=free_port()), old)
        yield cluster


def start(bookie, version):
    bookie.program = version.program
    bookie.start()
    assert version.is_loaded_by(bookie.process)


def payloads(ledger_id):
    generator = random.Random(ledger_id)
    return [generator.randbytes(512 * 1024) for _ in range(2 * BOOKIES)]


class Rollout:
    """Moves bookies between versions, and checks the entries that are written meanwhile."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.writers = []
        self.unreplicated = []

    def switch(self, names, version, killed=()):
        """Move these bookies to `version`, with that version's rolling restart. `killed` get SIGKILL."""
        options = ["--exec", RESTART, "--pause", "0", "--ignore", "last_copy", "--yes"]
        with subprocess.Popen([*version.program, "cluster", "rolling-restart", *names, *options]) as rolling:
            try:
                for _ in names:
                    eventually(lambda: any(self._requests()) or rolling.poll(), "a restart", READY_S_MAX)
                    assert rolling.poll() is None
                    [request] = self._requests()
                    self._restart(self.cluster[request.stem], version, request.stem in killed)
                    request.unlink()
                assert rolling.wait(READY_S_MAX) == 0
            finally:
                rolling.kill()
                for request in self._requests():
                    request.unlink()

    def _requests(self):
        return Path().glob("*.restart")

    def _restart(self, bookie, version, kill):
        asyncio.run(self.write_unreplicated())
        if kill:
            bookie.kill()
        else:
            assert bookie.stop() == 0
        for writer in self.writers:
            writer.wait_for_progress()
        start(bookie, version)

    async def write_unreplicated(self):
        """Give every bookie fresh entries without another replica, so that no repair can hide their loss."""
        async with await BookKeeper.connect(self.cluster.uri) as client:
            for _ in range(2):  # one for each ledger directory
                shape = {"ensemble_size": BOOKIES, "write_quorum_size": 1, "ack_quorum_size": 1}
                async with await client.create_ledger(**shape) as ledger:
                    await asyncio.gather(*map(ledger.append, payloads(ledger.ledger_id)))
                self.unreplicated.append(ledger.ledger_id)

    async def _read_unreplicated(self):
        async with await BookKeeper.connect(self.cluster.uri) as client:
            for ledger_id in self.unreplicated:
                reader = await client.open_ledger(ledger_id)
                intact = [entry.payload async for entry in reader.entries()] == payloads(ledger_id)
                assert intact, ledger_id
                await reader.close()

    def check_disks(self, version):
        """Require that the bookies read, scrub and compact what the other version has written."""
        asyncio.run(self._read_unreplicated())
        scrubs = version.items("scrub start --all --wait")
        assert [each["corrupt_entries"] + each["corrupt_logs"] for each in scrubs] == [0] * BOOKIES
        garbage = self.unreplicated[::3]
        del self.unreplicated[::3]
        version.run(f"ledger delete --confirm {len(garbage)} {' '.join(map(str, garbage))}")
        runs = version.items("gc run --all --major --wait")
        assert not any(each["skipped"] for each in runs)
        assert [each["compacted_logs"] > 0 and not each["damaged_logs"] for each in runs] == [True] * BOOKIES
        asyncio.run(self._read_unreplicated())


def test_upgrades_and_a_rollback_lose_no_entry_and_end_no_writer(cluster, old):
    new, rollout = Version(), Rollout(cluster)
    names = [bookie.name for bookie in cluster]
    with ExitStack() as stack:
        rollout.writers = [
            stack.enter_context(Writer(version, quorums).running())
            for version in (old, new)
            for quorums in ("-E 3 -Q 3 -A 2", "-E 3 -Q 2 -A 2")
        ]
        rollout.switch(names[:2], new)
        for version in (old, new):
            version.run("cluster self-test")
            assert len(version.items("bookie list")) == BOOKIES
        rollout.switch(names[2:], new)
        asyncio.run(rollout.write_unreplicated())
        new.run("bookie flush --all")
        for name in names[::2]:  # the old version must cope with journals that have become entry logs
            assert any(
                COMMIT_RECORD_IDS in log.read_bytes() for log in Path(name).glob("ledgers/current/*.log")
            )

        rollout.switch(names, old, killed=names[2:])
        rollout.check_disks(old)

        rollout.switch(names, new, killed=names[:2])
        rollout.check_disks(new)

    for writer in rollout.writers:
        for version in (old, new):
            assert version.run(f"ledger read {writer.ledger_id} --raw").splitlines() == writer.entries
    for bookie in cluster:
        assert "gone back in time" not in bookie.log.read_text()
    new.run("cluster wait-healthy --code LEDGERS_UNDERREPLICATED --code DATA_INCOMPLETE --timeout 120")
    new.run("cluster wait-healthy --allow-warnings --timeout 120")
