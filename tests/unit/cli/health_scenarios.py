"""Produces an incident for each health code. `test_health_advice` states where its advice must lead."""

import socket
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from bkctl.admin.v1 import admin_pb2 as pb
from bkctl.errors import MetadataAccessError, MetadataUnreachableError
from bkctl.metadata.generations import Generations
from bkctl.metadata.import_progress import ImportProgress
from bkctl.metadata.registration import RegistrationManager
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.timestamps import now_ms
from bkctl.server.saturation import report
from bkctl.server.saturation.rule import Resource, Totals, Verdict
from bkctl.types import IMPORTING_KEY, BookieId, MetadataState
from tests.support.maintenance import reserve
from tests.support.oxia_server import OxiaServer
from tests.support.polling import eventually
from tests.unit.cli import space_causes
from tests.unit.cli.filling_bookie import DISK_BYTES, OTHER, FillingBookie
from tests.unit.cli.troubled_cluster import GONE, TroubledCluster, service_info
from tests.unit.server.gc_world import ME

Cause = Callable[[TroubledCluster], object]


def started(*steps: Cause | str, **settings: str) -> Cause:
    """Start the first bookie, and then take these steps. A string is a command."""

    def cause(c: TroubledCluster) -> None:
        c.start(**{key: value.format(c.root) for key, value in settings.items()})
        for step in steps:
            c.done(step.format(c.root)) if isinstance(step, str) else step(c)

    return cause


def with_two_disks(*steps: Cause | str) -> Cause:
    return started(*steps, ledgerDirectories="{0}/ledgers,{0}/second")


def space(cause: Callable[[FillingBookie, Mapping[str, str]], None], **settings: str) -> Cause:
    """Adapt one of `space_causes`."""
    return lambda c: cause(c, settings)


# -- the metadata store ------------------------------------------------------------------------------


def unused_port(c: TroubledCluster) -> int:
    """Return a port that refuses connections until the test ends."""
    holder = c.stack.enter_context(socket.socket())
    holder.bind(("127.0.0.1", 0))
    return int(holder.getsockname()[1])


def without_zookeeper(c: TroubledCluster) -> None:
    error = MetadataUnreachableError("no ZooKeeper server answered at zk1:2181")
    c.stack.enter_context(patch("bkctl.metadata.store.MetadataStore.open", side_effect=error))


def with_an_older_store(c: TroubledCluster) -> None:
    c.add_cookie()
    c.call(Generations(c.store.tree, c.store.root, c.store.layout.manager).refuse(BookieId(GONE), 10))


def store_state(**fields: Any) -> Cause:
    return started(lambda c: c.observe("store_state", lambda state: replace(state, **fields)))


def denied(method: str) -> Cause:
    """Let the store reject the reads of one of the library's methods, in any command."""
    error = MetadataAccessError("the store denies access to a node")
    return started(lambda c: c.stack.enter_context(patch(f"bkctl.metadata.{method}", side_effect=error)))


def without_a_parent_in_oxia(c: TroubledCluster) -> None:
    server = c.outer.enter_context(OxiaServer())
    c.move_to(server.uri())
    c.start()
    c.describe(ME)
    server.delete("/ledgers/00")


def with_corrupt_metadata(c: TroubledCluster) -> None:
    c.call(c.store.tree.set(f"/ledgers/00/0000/L{c.describe(ME):04}", b"corrupt", -1))


def with_a_deleted_segment(c: TroubledCluster) -> None:
    c.start_other()
    c.start_other("bookie-3")
    (c.root / "records").write_text("one\n")
    c.done("log bind")
    c.done(f"log write orders {c.root}/records --entry-per file")
    c.done("ledger delete 0 --confirm 1 --accept-loss")


# -- bookies and replicas ----------------------------------------------------------------------------


def with_a_peer(c: TroubledCluster) -> None:
    c.start_other()


def with_an_auditor(c: TroubledCluster) -> None:
    """Imitate autorecovery that has not started its work yet."""
    c.call(c.store.underreplication.prepare())
    c.call(c.store.underreplication.wait_until_elected(BookieId(ME)))


def with_an_open_ledger(c: TroubledCluster) -> None:
    c.start_other()
    c.describe(ME, OTHER, length=None)


def without_a_cookie(c: TroubledCluster) -> None:
    c.call(c.store.cookies.delete(BookieId(ME)))


def unreachable(c: TroubledCluster) -> None:
    c.register(GONE, unused_port(c))


def all_unreachable(c: TroubledCluster) -> None:
    """Leave only a registration that leads nowhere."""

    async def register() -> MetadataStore:
        store = await MetadataStore.open(c.uri)
        await RegistrationManager(store.tree, store.root).register(BookieId(GONE), info, readonly=False)
        return store

    c.add_cookie()
    info = service_info(unused_port(c))
    session = c.call(register())
    c.stack.callback(lambda: c.call(session.close()))
    c.call(c.bookie.server.stop())
    c.done(f"cookie delete {ME} --yes")


def impostor(c: TroubledCluster) -> None:
    c.register(GONE, c.bookie.server.address.port)


def lost_replica(c: TroubledCluster) -> None:
    """Lose one of a ledger's two bookies, and leave a third one for the repair."""
    c.start_other()
    c.write(3, (ME, OTHER))
    c.stop(OTHER)
    c.start_other("bookie-3")


def lost_only_replica(c: TroubledCluster) -> None:
    c.add_cookie()
    c.describe(GONE)


def lost_without_a_spare(c: TroubledCluster) -> None:
    c.add_cookie()
    with_an_auditor(c)
    c.call(c.store.underreplication.add_missing(c.describe(ME, GONE), [BookieId(GONE)], now_ms()))


def marked(c: TroubledCluster) -> None:
    """Mark a ledger that lacks a replica on a bookie which has been removed."""
    c.start_other()
    c.ledger_ids.append(c.describe(ME, GONE))
    with_an_auditor(c)
    c.call(c.store.underreplication.add_missing(c.ledger_ids[-1], [BookieId(GONE)], now_ms()))


def locked(c: TroubledCluster) -> None:
    c.call(c.store.underreplication.lock(c.ledger_ids[-1], ME))


def too_large_for_a_spare(*, is_lost: bool) -> Cause:
    def cause(c: TroubledCluster) -> None:
        c.start_other()
        with_an_auditor(c)
        c.add_cookie() if is_lost else c.start_other("bookie-3")
        c.describe(ME, GONE if is_lost else OTHER, length=2 * DISK_BYTES)

    return cause


def in_maintenance(c: TroubledCluster) -> None:
    c.call(reserve(c.store, ME))


def hours_later(c: TroubledCluster) -> None:
    c.pass_hours(2)


def on_one_host(c: TroubledCluster) -> None:
    c.start_other(**{"bkctl.host": "h1"})
    c.start_other("bookie-3", **{"bkctl.host": "h1"})
    c.describe(OTHER, "bookie-3")


def in_one_rack(c: TroubledCluster) -> None:
    c.start_other()
    c.start_other("bookie-3")
    for name, rack in ((ME, "/r1"), (OTHER, "/r1"), ("bookie-3", "/r2")):
        c.done(f"rack set {rack} {name} --yes")
    c.describe(ME, OTHER)


def with_a_ledger_in_recovery(c: TroubledCluster) -> None:
    ledger_id = c.describe(ME, length=None)
    stored = c.call(c.store.ledgers.read(ledger_id))
    recovering = replace(stored.value, state=MetadataState.IN_RECOVERY)
    c.call(c.store.ledgers.write(ledger_id, recovering, stored.version))


def with_an_interrupted_import(c: TroubledCluster) -> None:
    """Turn the last ledger, or a new one, into an unfinished import."""
    ledger_id = c.ledger_ids[-1] if c.ledger_ids else c.describe(ME)
    stored = c.call(c.store.ledgers.read(ledger_id))
    unfinished = replace(stored.value, custom_metadata={IMPORTING_KEY: b"closed:1"})
    c.call(c.store.ledgers.write(ledger_id, unfinished, stored.version))


def with_a_running_import(c: TroubledCluster) -> None:
    with_an_interrupted_import(c)
    c.call(ImportProgress(c.store.tree, c.store.root, "0-1", None).lock(lambda: None))


def with_a_single_replica(c: TroubledCluster) -> None:
    c.start_other()
    c.describe(ME)


def with_mixed_versions(c: TroubledCluster) -> None:
    c.start_other()
    c.observe(
        "statistics",
        lambda found: replace(found, version="bkctl 0.1.0") if OTHER in found.directories[0].path else found,
    )


def with_a_corrupt_entry(c: TroubledCluster) -> None:
    c.write(20)
    c.flush()
    c.stop()
    with (c.root / "ledgers/current/0.log").open("r+b") as file:
        file.seek(40_000)
        file.write(b"\xee" * 8)
    c.restart()
    c.run(f"scrub start {ME} --wait")


def with_a_repaired_log(c: TroubledCluster) -> None:
    space_causes.with_a_corrupt_log(c, {})
    c.start_other()
    c.done(f"scrub start {ME} --wait")


def with_an_offline_disk(c: TroubledCluster) -> None:
    c.start_other()
    with_an_auditor(c)
    c.write(3, (ME, OTHER))
    c.done(f"disk offline {ME} {c.root}/ledgers --yes --force")
    eventually(lambda: "LEDGERS_UNDERREPLICATED" in c.problems(), "the marker of its ledger")


def with_an_overdue_scrub(c: TroubledCluster) -> None:
    hour = (time.localtime().tm_hour + 6) % 23  # so that no periodic pass ends the problem
    c.start(**{"bkctl.scrubHours": f"{hour:02}:00-{hour + 1:02}:00"})
    c.done(f"scrub start {ME} --wait")
    c.pass_hours(365 * 24)


def with_a_missing_directory(c: TroubledCluster) -> None:
    (c.root / "ledgers").rename(c.root / "unmounted")
    c.stack.callback((c.root / "unmounted").rename, c.root / "ledgers")
    c.await_disk_check()


def without_admin_service(c: TroubledCluster) -> None:
    c.report(lambda _: 1 / 0)


# -- what a bookie reports ---------------------------------------------------------------------------


def reported(**fields: Any) -> Cause:
    """Add these fields to the statistics of the bookie."""
    return lambda c: c.report(lambda stats: stats.MergeFrom(pb.Stats(**fields)))


def directory(kind: str, name: str = ME, **fields: Any) -> Cause:
    """Set these fields in the statistics of the bookie's first directory of a kind."""

    def change(stats: pb.Stats) -> None:
        found = next(each for each in stats.directories if each.kind == pb.Directory.Kind.Value(kind))
        found.MergeFrom(pb.Directory(**fields))

    return lambda c: c.report(change, name)


def slower_than_its_peer(sync_ms: int) -> Cause:
    def cause(c: TroubledCluster) -> None:
        c.start_other()
        directory("JOURNAL", sync_ms=sync_ms)(c)
        directory("JOURNAL", OTHER, sync_ms=1)(c)

    return cause


def bottleneck(found: report.Bottleneck) -> Cause:
    return started(reported(bottlenecks=[pb.Bottleneck(**found._asdict())]))


def waiting_for(resource: Resource, verdict: Verdict) -> Cause:
    return bottleneck(report.explain(resource, "/ledgers", verdict, BUSY, LOAD))


def statistics(**fields: Any) -> Cause:
    return started(lambda c: c.observe("statistics", lambda found: replace(found, **fields)))


BUSY = Totals(elapsed_s=24, waited_s=12)
LOAD = report.DiskLoad({"flush": 0.9}, {}, 1e6, 0.5, None, None)
