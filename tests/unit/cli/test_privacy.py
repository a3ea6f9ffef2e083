"""What bkctl writes is private in any directory and with any umask, and no listing shows a password."""

import base64
import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.unit.cli.conftest import Bkctl

pytestmark = pytest.mark.slow

PASSWORD = b"tr0ub4dor-and-3"


@pytest.fixture
def _no_umask() -> Iterator[None]:
    before = os.umask(0)
    yield
    os.umask(before)


def exposed(root: Path, bits: int) -> set[Path]:
    return {each for each in root.rglob("*") if each.lstat().st_mode & bits}


@pytest.mark.usefixtures("_no_umask")
@pytest.mark.parametrize(("mode", "forbidden"), [(0o777, 0o077), (0o2770, 0o027)], ids=["open", "shared"])
def test_a_bookie_and_its_tools_write_private_files_into_prepared_directories(
    bkctl: Bkctl, tmp_path: Path, mode: int, forbidden: int
) -> None:
    home = tmp_path / "bookie"
    journal, ledgers, added = home / "journal", home / "ledgers", home / "added"
    for each in (home, journal, journal / "current", ledgers, ledgers / "current", added):
        each.mkdir()
        each.chmod(mode)
    prepared = {*home.rglob("*")}
    with Cluster(tmp_path) as cluster:
        # With a prefix, the process is not forked from a server, so it inherits the umask.
        bookie = cluster.add(
            directory=home, log=tmp_path / "bookie.log", prefix=["sh", "-c", 'exec "$@"', "sh"]
        )
        cluster.start()
        cluster.run("ledger", "write", stdin=b"private payload\n")
        assert exposed(home, forbidden) <= prepared
        cluster.stop()
        for command in ("index rebuild locations", f"index convert --to sorted -j {journal}"):
            result = bkctl(*command.split(), "-l", str(ledgers), "--yes")
            assert result.code == 0, result.err
            assert exposed(home, forbidden) <= prepared, command
        assert bkctl("bookie", "expand", *bookie.arguments, "-l", str(added), "--yes").code == 0
    assert exposed(home, forbidden) <= prepared
    if mode & stat.S_ISGID:
        assert exposed(home, stat.S_IRGRP) == {*home.rglob("*")}


@pytest.mark.usefixtures("_no_umask")
def test_the_output_of_commands_is_private_and_has_no_password(
    bkctl: Bkctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    out = tmp_path / "out"
    out.mkdir()
    for variable in ("XDG_CONFIG_HOME", "XDG_CACHE_HOME", "XDG_STATE_HOME"):
        monkeypatch.setenv(variable, str(out))
    (tmp_path / "password").write_bytes(PASSWORD)

    def run(line: str) -> str:
        result = bkctl(*line.split())
        assert result.code == 0, (line, result.err)
        return result.out + result.err

    with Cluster(tmp_path, 1, uri=f"sqlite://{out}/metadata.db") as cluster:
        run(f"context add prod {cluster.uri}")
        monkeypatch.setenv("BKCTL_CONTEXT", "prod")
        run(f"metadata backup {out}/before.gz")
        cluster.run("ledger", "write", "--password-file", str(tmp_path / "password"), stdin=b"payload\n")
        run(f"ledger export 0 --to {out}/ledgers.tar")
        run(f"metadata export 0 {out}/0.metadata")
        run(f"top --once --record {out}/top.jsonl")
        listings = ("shell listledgers -m", "shell ledgermetadata -l 0", "ledger list", "ledger show 0")
        shown = [
            run(f"{line} {form}")
            for line in (*listings, "metadata get 0", "events")
            for form in ("", "-o wide", "-o json")
        ]
        shown.append(bkctl("metadata", "diff", f"{out}/before.gz", "-o", "json").out)
        shown.append((out / "top.jsonl").read_text())
        assert PASSWORD in (out / "0.metadata").read_bytes()
        run("ledger delete 0 --confirm 1")
        shown.append(run("undo list -o json"))
        assert not exposed(out, 0o077) - {each for each in out.rglob("*") if each.is_dir()}
        cluster.stop()
    run(f"entrylog extract 0 -l {cluster[0].directory}/ledgers --ledger 0 --whole --to {out}/entries")
    assert not (out / "entries").stat().st_mode & 0o077
    for spelling in (PASSWORD.decode(), base64.b64encode(PASSWORD).decode(), PASSWORD.hex()):
        assert not [text for text in shown if spelling in text]
