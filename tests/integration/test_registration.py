"""A bookie whose id was taken by another process while it was paused."""

import asyncio
import signal

from bkctl.formats.service_info import BookieServiceInfo
from bkctl.metadata.registration import RegistrationManager
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId
from tests.support.cluster import Cluster
from tests.support.polling import eventually_async

ME = BookieId("bookie-1")


async def test_a_bookie_whose_name_another_process_has_stops_as_upstream_does(
    empty_cluster: Cluster, uri: str
) -> None:
    bookie = empty_cluster.add(ME, ["zkTimeout=3000"])
    bookie.start()
    assert bookie.process is not None
    store = await MetadataStore.open(uri)
    try:
        bookie.signal(signal.SIGSTOP)

        async def is_unregistered() -> bool:
            return not await store.registration.writable()

        await eventually_async(is_unregistered, "the session of the stopped bookie expires")
        other = RegistrationManager(store.tree, store.root)
        await other.register(ME, BookieServiceInfo(()), readonly=False)
        bookie.process.send_signal(signal.SIGCONT)
        assert await asyncio.to_thread(bookie.process.wait, 60) == 4  # upstream ExitCode.ZK_REG_FAIL
        assert "bookie bookie-1 is registered by another process" in bookie.log.read_text()
        assert await store.registration.writable() == [ME], "that of the other process"
        await other.unregister()
    finally:
        await store.close()
