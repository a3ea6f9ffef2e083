"""A simulated cluster with a given number of everything that commands list."""

import asyncio
import io
import os
import shlex
import sys
import time
from contextlib import contextmanager
from contextvars import Context
from functools import partial
from typing import NamedTuple
from unittest.mock import patch

import grpc.aio

from bkctl.__main__ import main
from bkctl.formats import underreplication
from bkctl.metadata.drivers import zookeeper
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.server import bookie
from bkctl.server.start_stop import start_bookie
from bkctl.server.statistics import BookieStatistics
from bkctl.streams import LogNamespace
from tests.sim.disk import Disk
from tests.sim.distance.admin import AdminComponent, Channel
from tests.sim.distance.link import BYSTANDER, DistantLoop, DistantTree, Link, current_link
from tests.sim.operator.bookie import SimEnvironment, SimFs
from tests.support.embedded_bookie import metadata_store, peers_of, settings_for
from tests.support.simulated_machine import SimulatedEnvironment
from tests.unit.pulsar.broker_bytes import cursor, made_for, managed_ledger

URI = "zk+hierarchical://zookeeper.invalid:2181/ledgers"
_PARENT = 10_000  # this many ledger ids share a parent node


class Size(NamedTuple):
    bookies: int
    items: int  # of each kind: ledgers, streams, log segments, subscribers and topics


SIZES = Size(bookies=4, items=4), Size(bookies=16, items=24)


class _Environment(SimEnvironment):
    journal_class = SimulatedEnvironment.journal_class
    open_port = SimulatedEnvironment.open_port


class _Runner(asyncio.Runner):
    """Leaves the loop open, because the bookies run in it too."""

    def close(self): ...


class DistantCluster:
    """The bookies b0, b1 and so on are running, and `lost` has stopped. `words` fills in a command line."""

    def __init__(self, directory, size, loop):
        self.directory, self.size, self.loop = directory, size, loop
        self.store = MemoryStore()
        self.handlers = {}
        self.words = {"work": directory, "count": size.items}
        self._servers = {}

    def run(self, line, link):
        """Run a command over a link, and return its exit code, its output and its messages."""
        words = shlex.split(line.format_map(self.words))
        out, err = (io.TextIOWrapper(io.BytesIO(), "utf-8", write_through=True) for _ in range(2))
        context = Context()
        context.run(current_link.set, link)
        with (
            (self.directory / "entries").open() as stdin,
            patch.multiple(sys, argv=["bkctl", *words], stdin=stdin, stdout=out, stderr=err),
        ):
            code = context.run(main, words)
        return code, out.buffer.getvalue().decode(errors="replace"), err.buffer.getvalue().decode()

    def prepare(self, step):
        """Run a command line that must succeed, or a coroutine function of this class."""
        if callable(step):
            self.loop.run_until_complete(step(self))
            return
        code, _, err = self.run(step, Link(0))
        assert code == 0, (step, err)
        if runs := sorted(self.directory.glob("xdg/bkctl/changes/*.1.jsonl")):
            self.words["run"] = runs[-1].name.removesuffix(".1.jsonl")

    async def stop_bookies(self):
        for server in self._servers.values():
            await server.stop()

    async def mark_ledgers(self):
        for ledger_id in map(int, self.words["damaged"].split()):
            await self._session.underreplication.add_missing(ledger_id, ["lost"], int(time.time() * 1000))

    async def fill(self):
        self._session = await metadata_store(self.store)
        self.words["instance_id"] = await self._session.instance_id()
        names = [f"b{number}" for number in range(self.size.bookies)]
        self.words["bookies"] = " ".join(names)
        await self._start("lost", *names[:2])
        await self._with_client(partial(self._write_ledgers, "damaged", 1))
        await self._servers.pop("lost").stop()
        await self._start(*names[2:])
        await self._with_client(self._write_everything)
        await self._session.underreplication.prepare()
        vote = "/ledgers/underreplication/auditorelection/V_"
        await self._session.tree.create(
            vote, underreplication.encode_bookie("b0"), ephemeral=True, sequential=True, parents=True
        )
        (self.directory / "entries").write_text("entry\n" * self.size.items)
        await asyncio.sleep(60)

    async def _start(self, *names):
        for name in names:
            store = await metadata_store(self.store)
            settings = settings_for(self.directory / name, bookieId=name, **{"bkctl.checkFirstAdds": None})
            environment = _Environment(SimFs(0.7 if name == "b0" else 0.4), Disk())  # a reason to rebalance
            self._servers[name] = await start_bookie(
                settings, store, environment, AdminComponent(self.handlers), peers_of(store)
            )
            (self.directory / f"{name}.conf").write_text(
                f"bookieId={name}\nmetadataServiceUri={URI}\nadvertisedAddress=127.0.0.1\nallowLoopback=true\n"
                f"journalDirectories={settings.journal_directories[0]}\n"
                f"ledgerDirectories={settings.ledger_directories[0]}\n"
            )

    async def _with_client(self, work):
        token = current_link.set(Link(0))
        async with await LogNamespace.open(URI, bind=True) as logs:
            await work(logs)
        current_link.reset(token)

    async def _write_everything(self, logs):
        await self._write_ledgers("ledgers", 2, logs)
        await self._write_ledgers("open", 3, logs)
        await (await logs.client.create_ledger(ledger_id=BYSTANDER)).close()
        streams = [f"region{number}/stream" for number in range(self.size.items)]
        self.words["streams"] = " ".join(streams)
        self.words["new_streams"] = self.words["streams"].replace("region", "new")
        for number, stream in enumerate(streams):
            for name in ("orders", stream):
                async with await logs.writer(name) as writer:
                    position = await writer.write(b"record")
                await logs.commit(name, f"subscriber{number}", position)
            await self._write_topic(logs.client, f"space{number}/persistent/topic", f"s{number}")
            await self._write_topic(logs.client, f"space0/persistent/wide-partition-{number}", f"p{number}")
        await self._session.tree.create("/admin/clusters/here", b"{}", parents=True)

    async def _write_ledgers(self, kind, offset, logs):
        """Write ledgers that each have their own parent node."""
        ids = [(number + 1) * _PARENT + offset for number in range(self.size.items)]
        self.words[kind] = " ".join(map(str, ids))
        for ledger_id in ids:
            writer = await logs.client.create_ledger(ledger_id=ledger_id)
            entry_ids = range(self.size.items if ledger_id == ids[0] else 2)
            await asyncio.gather(*(writer.append(b"entry") for _ in entry_ids))
            await (writer.abort() if kind == "open" else writer.close())

    async def _write_topic(self, client, path, subscription):
        """Write a topic. The first topic also gets another subscription."""
        name = f"tenant/{path}"
        owner = made_for("managed-ledger", managed_ledger=name)
        async with await client.create_ledger(custom_metadata=owner) as writer:
            await writer.append(b"message")
        create = partial(self._session.tree.create, parents=True)
        await create(f"/managed-ledgers/{name}", managed_ledger([], writer.ledger_id))
        first_id = self.words.setdefault("topic_ledger", writer.ledger_id)
        await create(f"/managed-ledgers/{name}/reader", cursor((writer.ledger_id, -1)))
        await create(
            f"/managed-ledgers/tenant/space0/persistent/topic/{subscription}", cursor((first_id, -1))
        )


@contextmanager
def distant_cluster(directory, size):
    """Yield a filled cluster. It is never stopped, so the process must end afterwards."""
    loop = DistantLoop()
    cluster = DistantCluster(directory, size, loop)
    variables = {f"XDG_{name}_HOME": str(directory / "xdg") for name in ("CONFIG", "STATE", "CACHE")}
    with (
        loop.replace_clocks(),
        patch.dict(os.environ, variables, BKCTL_METADATA_URI=URI),
        patch.multiple(os, fsync=os.fstat, fdatasync=os.fstat),
        patch.object(bookie, "BookieStatistics", partial(BookieStatistics, now_ns=time.monotonic_ns)),
        patch.object(zookeeper, "ZooKeeperTree", lambda *_servers, **_options: DistantTree(cluster.store)),
        patch.object(grpc.aio, "insecure_channel", partial(Channel, cluster.handlers)),
        patch.object(asyncio, "Runner", lambda **_options: _Runner(loop_factory=lambda: loop)),
        patch.object(asyncio, "run", loop.run_until_complete),
    ):
        cluster.prepare(DistantCluster.fill)
        cluster.prepare("rack set /rack {bookies} --yes")
        yield cluster
