"""Creates the files that a release's bookies, clients and commands store. `make` runs it with that release.

It writes to the working directory, with relative paths so that the cookies are valid in any copy:

    metadata.db    the metadata store; its last writer was killed, so part of it is in SQLite's log
    one            one journal and one ledger directory, so journals become entry logs; shut down cleanly
    many           two journal, two ledger and two index directories; shut down cleanly
    one-killed     like `one`, but killed; its journal needs a replay and is hard-linked as an entry log
    many-killed    like `many`, but killed
    emptied        lost its data, restarted, and was killed before it had restored the data
    NAME.conf      the configuration of a bookie
    user           contexts, mutes, and files that commands wrote on demand

It prints a line of JSON for each ledger, with what every later release must find. The argument is the format
version. From `v2` on, `user` has an export and a backup, and `fill_streams` adds streams and undo records.
From `v3` on, `user/backups` has rotated backups, and `fill_clusters` adds further clusters.
"""

import asyncio
import hashlib
import json
import os
import random
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from bkctl.client.bookkeeper import BookKeeper
from bkctl.types import DigestType, EntryId, LedgerId
from tests.released.bookies import Bookies, environment_of
from tests.support.forking.process import COMMAND

URI = f"sqlite://{Path.cwd()}/metadata.db"
TWO_COPIES = {"write_quorum_size": 2, "ack_quorum_size": 2}  # both are there once an add succeeded

_ONE = "journalDirectories={0}/journal\nledgerDirectories={0}/ledgers\n"
_MANY = """journalDirectories={0}/journal-1,{0}/journal-2
ledgerDirectories={0}/ledgers-1,{0}/ledgers-2
indexDirectories={0}/index-1,{0}/index-2
"""
BOOKIES = {"one": _ONE, "many": _MANY, "one-killed": _ONE, "many-killed": _MANY, "emptied": _ONE}
CLUSTER = ("one", "many", "one-killed", "many-killed")  # these run during most of the writes
_COMMON = """bookieId={0}
bookiePort=0
advertisedAddress=127.0.0.1
allowLoopback=true
journalPreAllocSizeMB=1
diskUsageThreshold=0.999
diskUsageWarnThreshold=0.999
"""
_SINCE_V3 = "bkctl.host=host-of-{0}\nbkctl.reserveFileBytes=4096\n"
_closed: list[str] = []  # the ids of the closed ledgers that this process wrote


def bkctl(*words: str) -> None:
    command = [*COMMAND, *words, "-u", URI]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, env=environment_of(Path.cwd()))


def payloads_of(name: str, count: int, size: int = 0) -> list[bytes]:
    """Return compressible payloads that name their ledger and entry."""
    texts = [f"{name}, entry {n}. ".encode() for n in range(count)]
    return [(text * (size // len(text) + 1))[: size or len(text)] for text in texts]


def tell(name: str, ledger: Any, payloads: Sequence[bytes], state: str = "CLOSED", **more: Any) -> None:
    """Print the expectations for a ledger: its current `state`, and its content once it is closed."""
    metadata = ledger.metadata
    line = {
        "name": name,
        "ledger_id": ledger.ledger_id,
        "state": state,
        "last_entry_id": len(payloads) - 1,
        "length": sum(map(len, payloads)),
        "digest_type": metadata.digest_type.name,
        "password": metadata.password.decode(),
        "custom_metadata": {key: value.hex() for key, value in metadata.custom_metadata.items()},
        "segments": len(metadata.segments),
        **more,
        "payloads": [hashlib.sha256(payload).hexdigest()[:12] for payload in payloads],
    }
    print(json.dumps(line), flush=True)
    if state == "CLOSED":
        _closed.append(str(ledger.ledger_id))


async def write(client: BookKeeper, name: str, payloads: Sequence[bytes], **options: Any) -> LedgerId:
    """Write and close a ledger."""
    async with await client.create_ledger(**{**TWO_COPIES, **options}) as ledger:
        if payloads:
            await ledger.append_many(payloads)
    tell(name, ledger, payloads)
    return ledger.ledger_id


async def write_all_kinds(client: BookKeeper) -> None:
    for digest in DigestType:
        name = digest.name.lower()
        password = f"secret of {name}".encode()
        await write(client, name, payloads_of(name, 40), digest_type=digest, password=password)
    await write(client, "all bytes", [bytes(range(256)), b"", bytes(70_000)], password="pässword".encode())
    labels = {"application": b"pulsar", "größe": "größe".encode(), "binary": bytes(range(256))}
    await write(client, "custom metadata", [b"labelled"], custom_metadata=labels)
    await write(client, "no entry", [])
    await write(client, "id of 41 bits", [b"far away"], ledger_id=LedgerId((1 << 40) + 5))


async def write_large_pieces(client: BookKeeper) -> None:
    """Write large entries between two flushes, so that journals become entry logs where possible."""
    bkctl("bookie", "flush", *CLUSTER)
    four = {"ensemble_size": 4, "write_quorum_size": 4, "ack_quorum_size": 4}
    await write(client, "large pieces", payloads_of("large pieces", 96, 4096), **four)
    bkctl("bookie", "flush", *CLUSTER)
    journals = [path.stat() for path in Path("one-killed/journal/current").glob("*.txn")]
    assert 2 in [journal.st_nlink for journal in journals], "no journal is an entry log"


async def write_with_chosen_ids(client: BookKeeper) -> None:
    """Write entries in random order, and one after a gap, which does not become part of the ledger."""
    payloads = payloads_of("chosen ids", 12)
    ledger = await client.create_ledger_adv(**TWO_COPIES)
    shuffled = random.Random(1).sample(range(12), 12)
    await asyncio.gather(*(ledger.append(payloads[n], EntryId(n)) for n in shuffled))
    behind = ledger.append(b"behind a gap", EntryId(13))
    await asyncio.sleep(0.5)
    await ledger.close()
    await asyncio.gather(behind, return_exceptions=True)
    tell("chosen ids", ledger, payloads)


async def write_with_syncs_put_off(client: BookKeeper) -> None:
    payloads = payloads_of("deferred sync", 12)
    async with await client.create_ledger(**TWO_COPIES, deferred_sync=True) as ledger:
        await ledger.append_many(payloads)
        await ledger.force()
    tell("deferred sync", ledger, payloads)


async def write_while_bookies_die(client: BookKeeper, bookies: Bookies) -> None:
    """Write three segments by killing two bookies, which then replay their journals."""
    payloads = payloads_of("segments", 60)
    async with await client.create_ledger(**TWO_COPIES) as ledger:
        await ledger.append_many(payloads[:20])
        for start in (20, 40):
            victim = ledger.metadata.last_segment.ensemble[0]
            bookies.end(victim, number=signal.SIGKILL)
            await ledger.append_many(payloads[start : start + 20])
            bookies.start(victim)
    assert len(ledger.metadata.segments) == 3, ledger.metadata
    tell("segments", ledger, payloads)


async def fill(bookies: Bookies) -> LedgerId:
    """Write all closed, fenced and deleted ledgers, and return one that is to be deleted later."""
    async with await BookKeeper.connect(URI) as client:
        bookies.start("one", "many", "emptied")
        await write(client, "copies lost", payloads_of("copies lost", 30, 1000))
        bookies.end("emptied")
        shutil.rmtree("emptied")
        slowly = ["--accept-empty", "--set", "bkctl.integrityBytesPerSecond=1024"]
        bookies.start("emptied", options=slowly)
        bookies.end("emptied", number=signal.SIGKILL)

        bookies.start("one-killed", "many-killed")
        collected = await client.create_ledger(**TWO_COPIES)
        await collected.append_many(payloads_of("collected", 10))
        await client.recover_ledger(collected.ledger_id)
        await write_all_kinds(client)
        await write_with_chosen_ids(client)
        await write_while_bookies_die(client, bookies)
        await write_large_pieces(client)
        await client.delete_ledger(collected.ledger_id)
        tell("collected", collected, [], "DELETED")
        bkctl("gc", "run", "one", "many", "--force", "--wait")

        await write_with_syncs_put_off(client)
        deleted = await client.create_ledger(**TWO_COPIES)
        await deleted.append_many(payloads_of("deleted", 10))
        await deleted.close()
        tell("deleted", deleted, [], "DELETED")
        return deleted.ledger_id


async def leave_open() -> None:
    """Leave ledgers without a writer. This runs in a separate process, which is killed."""
    client = await BookKeeper.connect(URI, explicit_lac_interval_ms=50)
    other = await BookKeeper.connect(URI)
    fenced = await client.create_ledger(**TWO_COPIES, password=b"fenced")
    payloads = payloads_of("in recovery", 25)
    await fenced.append_many(payloads)
    await other.fence_ledger(fenced.ledger_id)
    tell("in recovery", fenced, payloads, "IN_RECOVERY")
    for name, count in (("open", 25), ("open, no entry", 0)):
        payloads = payloads_of(name, count)
        ledger = await client.create_ledger(**TWO_COPIES, digest_type=DigestType.MAC, password=b"open")
        if payloads:
            await ledger.append_many(payloads)
        reader = await other.open_ledger_no_recovery(ledger.ledger_id, b"open")
        while reader.last_add_confirmed < count - 1:  # until the explicit LAC is there
            await asyncio.sleep(0.05)
            await reader.read_last_add_confirmed()
        tell(name, ledger, payloads, "OPEN")
    os.kill(os.getpid(), signal.SIGKILL)


async def delete_last(ledger_id: LedgerId) -> None:
    """Delete a ledger and kill this process, so that the deletion is only in SQLite's log."""
    client = await BookKeeper.connect(URI)
    registration = client.metadata.registration
    while await registration.writable() or await registration.readonly():  # the sessions of killed bookies
        await asyncio.sleep(0.1)
    await client.delete_ledger(ledger_id)
    os.kill(os.getpid(), signal.SIGKILL)


def write_user_files() -> None:
    """Create the state files of commands, and the files that they write for later commands."""
    bkctl("context", "add", "safe", URI, "--protect")
    bkctl("context", "add", "here", URI, "--use")
    bkctl("health", "--mute", "BOOKIE_LOST")
    bkctl("top", "--once", "--record", "user/recording.jsonl")
    with open("user/bench.jsonl", "wb") as file:
        few = ["--entries", "10", "--size", "10"]
        command = [*COMMAND, "bench", "write", *few, "-u", URI, "-o", "jsonl"]
        subprocess.run(command, check=True, stdout=file, env=environment_of(Path.cwd()))


def in_its_own_process(*arguments: object) -> None:
    ended = subprocess.run([sys.executable, __file__, *map(str, arguments)], check=False)
    assert ended.returncode == -signal.SIGKILL, ended


def main() -> None:
    match sys.argv[1:]:
        case ["leave_open"]:
            asyncio.run(leave_open())
        case ["delete_last", ledger_id]:
            asyncio.run(delete_last(LedgerId(int(ledger_id))))
        case [version]:
            since_v3 = version not in ("v1", "v2")
            common = _COMMON + (_SINCE_V3 if since_v3 else "")
            if since_v3:
                from tests.released.fill_clusters import add_clusters

                add_clusters(common + _MANY)
            if int(version.removeprefix("v")) >= 5:
                from tests.released.fill_clusters import add_interrupted_cluster

                add_interrupted_cluster(common + _MANY)
            if int(version.removeprefix("v")) >= 6:
                from tests.released.fill_clusters import add_reused_cluster

                add_reused_cluster(common + _MANY, version)
            if int(version.removeprefix("v")) >= 7:
                from tests.released.fill_clusters import add_unfinished_cluster

                add_unfinished_cluster(common + _MANY)
            if int(version.removeprefix("v")) >= 8:
                from tests.released.fill_clusters import add_persisted_cluster

                add_persisted_cluster(common + _MANY)
            for name, directories in BOOKIES.items():
                Path(f"{name}.conf").write_text((common + directories).format(name))
            bkctl("cluster", "init")
            bookies = Bookies(Path.cwd())
            try:
                deleted = asyncio.run(fill(bookies))
                write_user_files()
                if version != "v1":
                    from tests.released.fill_streams import add_streams_and_undo_records

                    add_streams_and_undo_records(URI, bkctl)
                    bkctl("ledger", "export", *_closed, "--to", "user/ledgers.tar")
                in_its_own_process("leave_open")
                if version != "v1":
                    bkctl("metadata", "backup", "user/metadata.gz")
                for _ in range(3 if since_v3 else 0):
                    bkctl("metadata", "backup", "--to", "user/backups", "--keep", "2")
                if since_v3:
                    bkctl("top", "--once", "--record", "user/open-ledgers.jsonl")
                bookies.end("one", "many")
            finally:
                bookies.end_all()
            in_its_own_process("delete_last", deleted)


if __name__ == "__main__":
    main()
