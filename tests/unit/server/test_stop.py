"""What an orderly stop leaves for the next start."""

from pathlib import Path

import pytest

from bkctl.server.integrity.unclean_shutdown import NAME
from tests.support.embedded_bookie import running_bookie


@pytest.mark.parametrize("fails", [False, True])
async def test_a_stop_counts_as_clean_only_if_its_last_checkpoint_succeeds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    async with running_bookie(tmp_path) as server:

        async def last_checkpoint() -> None:
            if fails:
                raise OSError("the disk is gone")

        monkeypatch.setattr(server.checkpointer, "last_checkpoint", last_checkpoint)
    assert (tmp_path / "ledgers/current" / NAME).exists() is fails
