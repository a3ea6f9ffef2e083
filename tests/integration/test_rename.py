"""A bookie gets another id and keeps its entries, even if the rename is interrupted."""

from pathlib import Path

import pytest

from bkctl.cli.exit_codes import ExitCode
from bkctl.metadata.cookies import CookieManager
from tests.integration.every_command import run
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster


def test_a_renamed_bookie_has_its_entries_and_its_ledgers_know_it(
    empty_cluster: Cluster, uri: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    before, after = (empty_cluster.add(name, directory=tmp_path / "disks") for name in ("old", "new"))
    conf = tmp_path / "conf"
    conf.write_text(
        f"metadataServiceUri={uri}\nbookieId=new\nallowLoopback=true\n"
        f"journalDirectories={tmp_path}/disks/journal\nledgerDirectories={tmp_path}/disks/ledgers\n"
    )
    rename = ["cookie", "rename", "old", "new", "-c", str(conf), "--yes"]
    single = ["-u", uri, "-E", "1", "-w", "1", "-a", "1", "-o", "name"]

    before.start()
    ledger = bkctl("ledger", "write", *single, stdin=b"one\ntwo\n").stdout.decode().strip()
    opened = run(["ledger", "create", *single])[1].strip()
    assert run(rename)[0] == ExitCode.REFUSED  # the bookie is running
    before.stop()
    code, _, told = run(rename)
    assert (code, f"ledger {opened} is not closed, and only old has its end" in told) == (
        ExitCode.REFUSED,
        True,
    )
    before.start()
    assert run(["ledger", "recover", opened, "-u", uri, "--yes"])[0] == 0
    before.stop()

    with monkeypatch.context() as interrupted:

        async def create(*_: object) -> None:
            raise KeyboardInterrupt

        interrupted.setattr(CookieManager, "create", create)
        assert run(rename)[0] == ExitCode.INTERRUPTED
    for bookie in (before, after):  # neither id has all of the ledgers now
        with pytest.raises(AssertionError, match="is not ready"):
            bookie.start()
        bookie.kill()

    assert run(rename)[0] == 0
    after.start()
    assert bkctl("ledger", "read", ledger, "--raw", "-u", uri).stdout == b"one\ntwo\n"
    assert run(["cookie", "list", "-u", uri, "-o", "name"])[1] == "new\n"
