"""No kind of read reports a temporary condition with a code that its client takes as permanent."""

import errno
import itertools

import pytest

from bkctl.formats import request_v2 as v2
from bkctl.formats.entry_batch import IdPattern
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import BY_RC, BY_STATUS, ResultCode
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.server.requests.directory_reads import DirectoryReads
from tests.support.embedded_bookie import KEY, Wire, add, running_bookie

pytestmark = pytest.mark.simulated

NO_RESPONSE = None
KINDS = list(itertools.product(["v2", "batch", "v3"], ["plain", "fencing"], ["Java", "bkctl"]))
KINDS.append(("striped", "plain", "bkctl"))


async def result_of(server, protocol, purpose, client, entry_id):
    wire = await Wire.to(server)
    if client == "bkctl":
        await wire.identify()
    flags, key = (v2.FENCING, KEY) if purpose == "fencing" else (0, None)
    try:
        if protocol == "v2":
            return BY_RC[(await wire.ask(v2.ReadRequest(flags, 7, entry_id, key))).rc]
        if protocol == "batch":
            return BY_RC[(await wire.ask(v2.BatchReadRequest(flags, 7, entry_id, 1, 10, 1000, key))).rc]
        if protocol == "striped":
            request = v2.BatchReadRequest(v2.STRIPED, 7, entry_id, 1, 10, 1000, pattern=IdPattern(3, 3))
            return BY_RC[(await wire.ask(request)).rc]
        fencing = {"masterKey": key, "flag": pb.ReadRequest.FENCE_LEDGER} if key else {}
        return BY_STATUS[(await wire.ask_v3(pb.READ_ENTRY, ledgerId=7, entryId=entry_id, **fencing)).status]
    except TimeoutError:
        return NO_RESPONSE


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["ETIMEDOUT", "ENODEV", "EMFILE", "ENFILE", "ENOMEM", "EIO"])
async def test_only_a_permanent_failure_of_a_disk_read_is_an_io_error(tmp_path, monkeypatch, cause):
    def fail(self, then, *_job):
        self._loop.call_soon(then, None, OSError(getattr(errno, cause), cause))

    memory = MemoryStore()
    async with running_bookie(tmp_path, metadata=memory) as server:
        assert (await (await Wire.to(server)).ask(add(7, 0))).rc == 0
    async with running_bookie(tmp_path, metadata=memory) as server:
        monkeypatch.setattr(DirectoryReads, "_enqueue", fail)
        for kind, entry_id in itertools.product(KINDS, [0, -1]):
            temporary = NO_RESPONSE if kind[1:] == ("fencing", "Java") else ResultCode.ETOOMANYREQUESTS
            expected = ResultCode.EIO if cause == "EIO" else temporary
            assert await result_of(server, *kind, entry_id) is expected, (kind, entry_id)


async def test_an_entry_in_limbo_is_no_io_error_for_a_plain_read_of_the_java_client(tmp_path):
    async with running_bookie(tmp_path) as server:
        assert (await (await Wire.to(server)).ask(add(7, 0))).rc == 0
        server.storage.directory_for(7).set_limbo(server.storage.ledger(7))
        for kind in KINDS:
            in_v2 = ResultCode.ETOOMANYREQUESTS if kind[1:] == ("plain", "Java") else ResultCode.EIO
            expected = ResultCode.EUNKNOWNLEDGERSTATE if kind[0] == "v3" else in_v2
            assert await result_of(server, *kind, 1) is expected, kind
