"""`bkctl cluster self-test` on healthy, stalled and lost bookies."""

import asyncio
import json
import signal
import subprocess
from pathlib import Path

from bkctl.formats.service_info import BookieServiceInfo, Endpoint
from bkctl.metadata.registration import RegistrationManager
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId
from tests.support.cluster import Cluster
from tests.support.command_line import CommandLine, interrupted
from tests.support.polling import eventually
from tests.support.ports import free_port


async def judged_beside_a_dead_one(bkctl: CommandLine, uri: str) -> "subprocess.CompletedProcess[bytes]":
    """Run the self-test while a bookie is registered at a port on which nothing listens."""
    store = await MetadataStore.open(uri)
    try:
        endpoint = Endpoint("bookie", "127.0.0.1", free_port(), "bookie-rpc", (), ())
        await RegistrationManager(store.tree, store.root).register(
            BookieId("dead"), BookieServiceInfo((endpoint,), {}), readonly=False
        )
        words = ("cluster", "self-test", "--within", "60", "-o", "json", "-u", uri)
        return await asyncio.to_thread(bkctl.run, *words)
    finally:
        await store.close()


def test_each_bookie_is_judged_and_nothing_stays(tmp_path: Path, bkctl: CommandLine) -> None:
    cluster = ("-u", f"sqlite://{tmp_path}/metadata.db")
    with Cluster(tmp_path, 3, uri=cluster[1]) as running:
        names = [bookie.name for bookie in running]
        rows = bkctl.items("cluster", "self-test", "--within", "60", *cluster)
        assert [(row["name"], row["state"], row["failed_step"]) for row in rows] == [
            (name, "ok", None) for name in (*names, "ensemble")
        ]
        assert sorted(rows[-1]["bookies"]) == names
        assert all(min(row["write_ms"], row["read_ms"], row["recover_ms"]) > 0 for row in rows)

        for words in (("probe", "--write"), ("ping", "--write", "-n", "1")):
            assert bkctl.run("bookie", *words, names[0], *cluster).returncode == 0
        assert bkctl.items("undo", "list") == []  # there is nothing to undo

        running[1].hold()
        test = bkctl.start("cluster", "self-test", "--within", "600", "-o", "json", *cluster)
        eventually(lambda: bkctl.items("ledger", "list", *cluster) != [], "it has begun")
        code, out, _ = interrupted(test)
        assert (code, names[1] in out.decode()) == (130, False)
        assert bkctl.items("ledger", "list", *cluster) == []
        running[1].signal(signal.SIGCONT)

        running[2].kill()
        result = asyncio.run(judged_beside_a_dead_one(bkctl, cluster[1]))
        rows = json.loads(result.stdout)["items"]
        assert result.returncode == 9, result.stderr
        assert [(row["name"], row["state"], row["failed_step"]) for row in rows] == [
            (names[0], "ok", None),
            (names[1], "ok", None),
            ("dead", "failed", "write"),
            (names[2], "lost", None),
            ("ensemble", "ok", None),
        ]
        assert sorted(rows[-1]["bookies"]) == names[:2]
        assert bkctl.items("ledger", "list", *cluster) == []
