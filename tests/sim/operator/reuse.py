"""Simulations in which the ids of deleted ledgers are used again, by applications and by imports.

Two ledgers with one id are never mixed (I2), and a fenced writer stays fenced (I11). A ledger that an import
has created is either complete, or cannot be read. Repeating an import completes it without a duplicate (I29).
"""

import asyncio
import io
import secrets
from functools import partial
from typing import Any
from unittest.mock import patch

from bkctl.client import recovery
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.reader import LedgerReader
from bkctl.client.writer import LedgerWriter
from bkctl.errors import BkctlError
from bkctl.formats.ledger_identity import identity_of
from bkctl.operations import BookKeeperAdmin
from bkctl.operations.ledgers.create import NewLedger, attach_writer
from bkctl.operations.ledgers.import_ import check_import
from bkctl.operations.ledgers.reading import open_reader
from bkctl.operations.metadata.undo import undo
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieId, DigestType, EntryId, LedgerId, LedgerMetadata, Segment
from tests.sim.operator.oracle import NAME_KEY, Ledger
from tests.sim.operator.plans import Step
from tests.sim.operator.processes import URI, Process
from tests.sim.operator.simulation import Command, Simulation
from tests.sim.world import S

_JAVA_RECOVERY = "java recovery"


class ReuseSimulation(Simulation):
    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._archive: bytes | None = None
        self._deletions: dict[str, Command] = {}
        self._first_starts: dict[Ledger, int] = {}  # the starts of all bookies before each ledger's first add

    def run(self) -> None:
        with patch.object(recovery, "identity_of", _identity_in_fence):
            super().run()

    # -- applications --------------------------------------------------------------------------------

    def do_reuse(self, name: str, earlier: str, creator: str, quorums: str, count: str) -> None:
        """Write a ledger with the id of an earlier one. `creator` is `library`, `command` or `java`."""
        if name not in self.oracle.ledgers and (old := self._ledger(earlier)):
            ledger = self.oracle.ledgers[name] = Ledger(name, unannounced=creator == "java")
            process = Process(self.machines, f"writer {name}")
            sizes = tuple(map(int, quorums.split("/")))

            async def write() -> None:
                client = await BookKeeper.connect(URI)
                writer = await _CREATORS[creator](client, old.ledger_id, sizes, {NAME_KEY: name.encode()})
                self.world.covered[f"id reused by {creator}"] += 1
                self._writers[name] = process, writer
                await self._add(ledger, writer, int(count))

            self._call(process, write())

    async def _add(self, ledger: Ledger, writer: LedgerWriter, count: int) -> None:
        starts = sum(bookie.starts for bookie in self.bookies)
        has_reconnected = self._first_starts.setdefault(ledger, starts) < starts
        if not ledger.exists and not ledger.metadata.closed:
            self._excuse_unfenced_writer(ledger, has_reconnected)
        try:
            await super()._add(ledger, writer, count)
        finally:
            if not ledger.exists and not ledger.metadata.closed:  # it may have been deleted during the add
                self._excuse_unfenced_writer(ledger, has_reconnected)
            if ledger.metadata.closed and not ledger.exists:
                self.world.covered["add to a closed and deleted ledger"] += 1
                assert ledger.acknowledged <= ledger.metadata.last_entry_id + 1, (
                    f"I11: the fenced writer of {ledger.name} has added entry {ledger.acknowledged - 1}"
                )

    def _excuse_unfenced_writer(self, ledger: Ledger, has_reconnected: bool) -> None:
        """Excuse the documented limit: without a fence, only its connection identifies a former writer."""
        successors = [each for each in self.oracle.ledgers.values() if each.path in ("", ledger.path)]
        if has_reconnected and len(successors) > 1:
            self.oracle.mix(successors, "a former writer without a fence reconnects")

    def do_recover_like_java(self, name: str) -> None:
        """Recover a ledger with fences that carry no identity, so that the bookies must read the store."""
        if ledger := self._ledger(name):
            self._with_client(_JAVA_RECOVERY, lambda client: client.recover_ledger(ledger.ledger_id))

    def do_delete(self, name: str) -> None:
        if (ledger := self._ledger(name)) and ledger.exists:
            super().do_delete(name)
            self._deletions[name] = self._commands[-1]

    def do_undo_deletion(self, name: str) -> None:
        """Undo the deletion of this ledger, even if another one has used its id since then."""
        if name in self._deletions and (changes := list(self._deletions[name].changes)):
            self._with_client("undo", partial(self._put_back, partial(undo, changes=changes)))

    def do_replace_bookie(self, old: str, new: str) -> None:
        """Run `metadata replace-bookie`, although the new bookie does not have the disks of the old one."""
        for pair in zip(self._bookies(old)[:1], self._bookies(new), strict=False):
            self._with_client("replace-bookie", partial(self._replace_bookie, *(b.bookie_id for b in pair)))

    async def _replace_bookie(self, old: BookieId, new: BookieId, client: BookKeeper) -> None:
        admin = BookKeeperAdmin.from_client(client)
        result = await admin.replace_bookie(await admin.plan_replacement(old, new))
        self.world.log("operator", str(result))
        self.world.covered["replace-bookie refused"] += len(result.unchanged)

    # -- exports and imports -------------------------------------------------------------------------

    def do_export(self, *names: str) -> None:
        ledgers = [ledger for ledger in map(self._ledger, names) if ledger is not None and ledger.exists]
        self._with_client("export", partial(self._export, ledgers))

    async def _export(self, ledgers: list[Ledger], client: BookKeeper) -> None:
        file, deletions = io.BytesIO(), self.oracle.deletions
        result = await BookKeeperAdmin.from_client(client).export_ledgers(
            [e.ledger_id for e in ledgers], file
        )
        is_unchanged = deletions == self.oracle.deletions and all(ledger.exists for ledger in ledgers)
        if self._archive is None and ledgers and is_unchanged:
            self._archive = file.getvalue()
            for ledger, exported in zip(ledgers, result.ledgers, strict=True):
                ledger.archived = exported.entries

    def do_import(self, ids: str, state: str = "intact") -> None:
        """Import the archive with the `same` or with `new` ids. It is `intact`, or `corrupt` near its end."""
        if (archive := self._archive) is not None:
            if state == "corrupt":
                archive = b"?entry".join(archive.rsplit(b"<entry", 1))
            self._with_client("import", partial(self._import, archive, ids == "new"))

    def do_begin_import(self, ids: str, count: str, milliseconds: str) -> None:
        """Start an import, and continue this long after it has created `count` ledgers."""
        wanted, deadline = len(self.oracle.ledgers) + int(count), self.world.now + S
        self.do_import(ids)
        started, self._started = self._started, []
        while (
            len(self.oracle.ledgers) < wanted and self.world.now < deadline and any(p.busy for p in started)
        ):
            self.do_sleep("1")
        self.do_sleep(milliseconds)

    async def _import(self, archive: bytes, new_ids: bool, client: BookKeeper) -> list[BkctlError | None]:
        result = await BookKeeperAdmin.from_client(client).import_ledgers(
            io.BytesIO(archive), new_ids=new_ids
        )
        for each in result.ledgers:
            self.world.log("import", f"ledger {each.source_ledger_id}: {each.state} {each.error or ''}")
            self.world.covered[f"import: {each.state}"] += 1
        return [each.error for each in result.ledgers]

    def do_cancel(self) -> None:
        """Interrupt the running imports, as Ctrl-C does."""
        for command in self._commands:
            if command.name == "import" and command.busy and not command.over:
                command.cancel()
                command.release()
                self._started.append(command)

    def do_recover_imports(self) -> None:
        for ledger in self._unfinished_imports():
            self.do_recover(ledger.name)

    def _unfinished_imports(self) -> list[Ledger]:
        return [ledger for ledger in self.oracle.ledgers.values() if ledger.exists and ledger.is_importing]

    def _finished_imports(self) -> list[Ledger]:
        """Return the source of each completely imported ledger."""
        ledgers = self.oracle.ledgers.values()
        return [each.source for each in ledgers if each.source and each.exists and not each.is_importing]

    def do_finish_import(self, ids: str) -> None:
        """Repeat the import without any fault. It must end as its dry run predicts."""
        if self._archive is not None:
            self.machines.lost_replies = 0
            for step in Step("release"), Step("start"):
                self._run(step)
            self._wait(self.machines.processes)
            self._stop_clients(but=[process for process, _ in self._writers.values()])
            self._finish("import", self._finish_import(self._archive, ids == "new"))
            self.machines.lost_replies = self.plan.lost_replies

    async def _finish_import(self, archive: bytes, new_ids: bool) -> None:
        async with await BookKeeper.connect(URI) as client:
            for ledger in self._unfinished_imports():
                await self._read(client, ledger)
            before = self._finished_imports()
            plan = await check_import(client, io.BytesIO(archive), (None, None, None), None, new_ids=new_ids)
            errors = await self._import(archive, new_ids, client)
        if len(set(before)) < len(errors):  # otherwise an import has finished, and a new copy is wanted
            after = self._finished_imports()
            assert len(after) == len(set(after)), "I29: a repeated import has duplicated a ledger"
        if not any(errors):
            assert not self._unfinished_imports(), "I29: a repeated import has abandoned a ledger"
        for planned, error in zip(plan.ledgers, errors, strict=True):
            assert (planned.error is None) == (error is None), (
                f"I29: the dry run reports {planned.error}, but the import {error}"
            )
            assert error is None or "--new-ids" in str(error), (
                f"I29: an import fails without a remedy: {error}"
            )

    async def _open_with_loss(self, client: BookKeeper, ledger: Ledger) -> LedgerReader:
        """Excuse the documented limit: entries become leftovers if a bookie notices a reuse too late."""
        for bookie in self.bookies if ledger.unannounced else ():
            if bookie.server and (stored := bookie.server.storage.ledger(ledger.ledger_id)):
                ledger.unreadable.update(each for each in range(ledger.sent) if each in stored.leftovers)
        return await super()._open_with_loss(client, ledger)

    async def _read(self, client: BookKeeper, ledger: Ledger) -> None:
        if not ledger.is_importing:
            await super()._read(client, ledger)
            return
        self.world.covered["unfinished import"] += 1
        try:
            await open_reader(client, ledger.ledger_id, None)
        except BkctlError:
            return
        assert not ledger.is_importing, f"I29: the unfinished {ledger.name} can be opened"


def _identity_in_fence(metadata: LedgerMetadata) -> bytes | None:
    return None if asyncio.get_running_loop().name == _JAVA_RECOVERY else identity_of(metadata)


async def _create_with_library(
    client: BookKeeper, ledger_id: LedgerId, sizes: tuple[int, ...], custom: dict[str, bytes]
) -> LedgerWriter:
    named = dict(zip(("ensemble_size", "write_quorum_size", "ack_quorum_size"), sizes, strict=True))
    return await client.create_ledger(ledger_id=ledger_id, custom_metadata=custom, **named)


async def _create_with_command(
    client: BookKeeper, ledger_id: LedgerId, sizes: tuple[int, ...], custom: dict[str, bytes]
) -> LedgerWriter:
    return await NewLedger(*sizes, DigestType.CRC32C, custom, ledger_id, None).create(client)


async def _create_like_java(
    client: BookKeeper, ledger_id: LedgerId, sizes: tuple[int, ...], custom: dict[str, bytes]
) -> LedgerWriter:
    """Create the node at version 0 and without a creation time, and send no request to a bookie."""
    ensemble = await client.chooser.ensemble(RoundRobinSchedule(*sizes), custom)
    metadata = LedgerMetadata(
        ensemble_size=sizes[0],
        write_quorum_size=sizes[1],
        ack_quorum_size=sizes[2],
        segments=(Segment(EntryId(0), ensemble),),
        digest_type=DigestType.CRC32C,
        password=b"",
        custom_metadata=custom,
    )
    token = secrets.randbits(62) + 1
    _, stored = await client.metadata.ledgers.create(metadata, ledger_id, creator_token=token)
    return attach_writer(client, ledger_id, stored)


_CREATORS = {"library": _create_with_library, "command": _create_with_command, "java": _create_like_java}
