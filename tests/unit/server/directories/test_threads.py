"""Work that spans directories does not wait for one that is offline."""

from pathlib import Path

import pytest

from bkctl.errors import BookieStartError, RefusedError
from bkctl.formats.bookie_history import GENERATION_NAME
from bkctl.formats.directory_label import LABEL_NAME
from bkctl.server.directories.threads import DirectoryThreads
from tests.support.polling import eventually_async
from tests.unit.server.directories.helpers import OFFLINE, ONLINE, Site, states

pytestmark = pytest.mark.fault("F50")


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """A site in which the timeout of a directory expires as soon as one of its writes hangs."""
    site, blocked = Site(tmp_path), set()
    check = site.fs._check

    def note(path, *, writes=False) -> None:
        if writes and any(text in str(path) for text in site.fs.hung):
            blocked.add(site.disks.index(Path(path).parents[1]))
        check(path, writes=writes)

    def hung(threads) -> list[int]:
        return [] if site.fs.resumed.is_set() else [n for n in [*blocked] if not threads._disks[n].abandoned]

    monkeypatch.setattr(site.fs, "_check", note)
    monkeypatch.setattr(DirectoryThreads, "hung", property(hung))
    yield site
    site.fs.resumed.set()


async def test_a_hung_generation_write_keeps_neither_the_lock_nor_its_file(site: Site) -> None:
    async with site.bookie() as server:
        site.fs.hung.add(f"disk-0/current/{GENERATION_NAME}")
        await server.guard.advance()
        await server.flush()
        await server.collector.run_next()
        assert (states(server), server.collector.status().error) == ([OFFLINE, ONLINE], None)
        assert server.view.threads._disks[0].fds
        site.fs.resumed.set()
        await eventually_async(lambda: server.directories.statuses[0].released)
        assert not server.view.threads._disks[0].fds


async def test_a_replacement_that_hangs_stays_offline_and_can_be_tried_again(site: Site) -> None:
    async with site.bookie() as server:
        await server.directory_manager.take_offline(1, "test")
        site.replace_disk(1)
        site.fs.hung.add(f"disk-1/current/{LABEL_NAME}")
        with pytest.raises(RefusedError, match="stays offline"):
            await server.directory_manager.bring_online(1)
        await server.flush()
        site.fs.resumed.set()
        await eventually_async(lambda: not server.view.threads.is_blocked(1))
        await server.directory_manager.bring_online(1)
        await eventually_async(lambda: states(server) == [ONLINE, ONLINE])


async def test_a_bookie_whose_directories_all_hang_does_not_start(site: Site) -> None:
    async with site.bookie():
        pass
    site.fs.hung.add("/disk-")
    with pytest.raises(BookieStartError, match="disk-0 does not respond"):
        async with site.bookie():
            pass
