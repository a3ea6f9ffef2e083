"""The Java client gets an error from an unfinished import, and the whole ledger after a repeated one."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from bkctl.errors import BookKeeperError
from bkctl.formats.entry import Digester
from bkctl.types import LedgerId
from tests.interop.apache import Apache, JavaDriver, JavaError, running
from tests.interop.mixed import java_bookie, our_bookie
from tests.interop.payload import expected
from tests.interop.sides import SIZE, BkctlSide, JavaSide, Seen, Shape
from tests.support.bookie_process import bkctl
from tests.support.polling import eventually

_COUNT = 25_000  # three members of an archive


def _kill_import(ours: BkctlSide, uri: str, archive: Path, ledger_id: LedgerId, *options: str) -> None:
    """Kill an import that has received two thirds of the archive, once it has stored entries."""

    async def has_begun() -> bool:
        try:
            metadata = (await ours.client.metadata.ledgers.read(ledger_id)).value
            channel = ours.client.pool.channel(metadata.last_segment.ensemble[0])
            Digester.of(metadata).open_entry(await channel.read_entry(ledger_id, 0), ledger_id, 0)
        except BookKeeperError:
            return False
        return True

    data = archive.read_bytes()
    command = [sys.executable, "-m", "bkctl", "ledger", "import", "-", *options, "-u", uri]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as process:
        try:
            assert process.stdin is not None
            process.stdin.write(data[: len(data) * 2 // 3])
            process.stdin.flush()
            eventually(lambda: ours.run(has_begun()))
        finally:
            process.kill()


def test_java_never_reads_an_unfinished_import_as_a_ledger(
    apache: Apache, driver: JavaDriver, new_cluster: Callable[..., str], tmp_path: Path
) -> None:
    uri, archive = new_cluster(), tmp_path / "ledger.tar"
    whole = Seen(_COUNT - 1, _COUNT * SIZE, expected(0, _COUNT - 1, SIZE))

    def state_after(*options: str) -> bytes:
        done = bkctl("ledger", "import", str(archive), *options, "--columns", "state", "-o", "csv", "-u", uri)
        assert done.returncode == 0, done.stderr
        return done.stdout.splitlines()[-1]

    with running([our_bookie(uri, tmp_path, "b1"), java_bookie(apache, uri, tmp_path, "j1")]):
        ours, java = BkctlSide(uri), JavaSide(driver, uri, "v3")
        original = ours.create(Shape(2, 2, 2))
        ours.add(_COUNT)
        ours.close_ledger()
        assert bkctl("ledger", "export", str(original), "--to", str(archive), "-u", uri).returncode == 0
        assert state_after() == b"there already"

        _kill_import(ours, uri, archive, copy := LedgerId(original + 1), "--new-ids")
        assert java.recover(copy) == _COUNT - 1
        with pytest.raises(JavaError, match=r"NoSuch(Entry|Ledger)"):
            java.see(copy)
        assert state_after("--new-ids") == b"imported"
        assert java.see(copy) == whole

        ours.delete(original)  # j1 keeps its entries, which a reader could not tell from imported ones
        _kill_import(ours, uri, archive, original)
        with pytest.raises(JavaError, match="Unauthorized"):
            java.see(original)
        assert state_after() == b"imported"
        assert java.see(original) == whole
        ours.close()
        java.close()
