"""Implements the shell commands simpletest and bookiesanity, which write a ledger and read it back.

Source: upstream SimpleTestCommand, SanityTestCommand (4.17).
"""

from typing import Annotated

import typer

from bkctl.cli.arguments import parse_new_ledger
from bkctl.cli.commands.shell.file_lookup import configured_conf
from bkctl.cli.commands.shell.settings import cluster_uri_to_change, shell_settings, uses_bkctl_output
from bkctl.cli.commands.shell.text import print_lines
from bkctl.cli.context import metadata_store, metadata_uri_to_change, select_configured_uri
from bkctl.cli.event_loop import run
from bkctl.cli.options import global_options
from bkctl.cli.shared.bookie_options import LocalBookie
from bkctl.cli.traits import Ignored, Traits
from bkctl.errors import CorruptDataError
from bkctl.types import BookieId, LedgerId


@Traits(changes=True, recorded=False)
def simpletest(
    ensemble: Annotated[int, typer.Option("-e", "--ensemble", min=1, metavar="N", help="Ensemble size.")] = 3,
    write_quorum: Annotated[
        int, typer.Option("-w", "--writeQuorum", min=1, metavar="N", help="Write quorum size.")
    ] = 2,
    ack_quorum: Annotated[
        int, typer.Option("-a", "--ackQuorum", min=1, metavar="N", help="Ack quorum size.")
    ] = 2,
    entries: Annotated[int, typer.Option("-n", "--numEntries", min=1, metavar="N", help="Entries.")] = 1000,
) -> None:
    """Write a ledger, read it back, and delete it.

    `bkctl shell simpletest -e 3 -w 3 -a 2 -n 100`
    """
    from bkctl.bench.smoke import run_smoke_test
    from bkctl.cli.commands.bench.smoke import smoke
    from bkctl.cli.operation_events import show_notice

    uri = cluster_uri_to_change()
    if uses_bkctl_output():
        smoke(entries, ensemble, write_quorum, ack_quorum)
        return
    wanted = parse_new_ledger(ensemble, write_quorum, ack_quorum, "crc32c", None, None, None)
    row = run(run_smoke_test(uri, wanted, entries, progress=show_notice))
    name = shell_settings().ledger_id_text(row["ledger_id"])
    print_lines(
        [
            f"Ledger ID: {name}",
            f"{entries} entries written to ledger {name}. Last entry Id {row['last_entry_id']}",
        ]
    )


@Traits(
    changes=True,
    recorded=False,
    probe=True,
    ignores=[Ignored("--entries", beside=("--output", "--columns", "--sort", "--filter", "--limit"))],
)
def bookiesanity(
    entries: Annotated[int, typer.Option("-e", "--entries", min=1, metavar="N", help="Entries.")] = 10,
    timeout_s: Annotated[
        int, typer.Option("-t", min=1, metavar="SECONDS", help="Timeout of each add and read.")
    ] = 1,
) -> None:
    """Write a ledger to the bookie of -conf alone, read it back, and delete it.

    `bkctl shell -conf bk_server.conf bookiesanity`
    """
    from bkctl.cli.commands.bookie.probe import probe
    from bkctl.operations.bookies.control import resolve_own_bookie_id

    conf = configured_conf()
    if uses_bkctl_output():
        probe(None, conf, write=True, within=float(timeout_s))
        return
    loaded = LocalBookie(conf).load()
    options = global_options()
    if not (options.metadata_uri or options.context):
        select_configured_uri(options, loaded.metadata_uri)
    options.client_conf = str(conf)
    ledger_id = run(_sane(metadata_uri_to_change(), resolve_own_bookie_id(loaded), entries, timeout_s * 1000))
    print_lines([f"Read {entries} entries from ledger {ledger_id}", "Bookie sanity test succeeded"])


async def _sane(uri: str, bookie_id: BookieId, entries: int, timeout_ms: int) -> LedgerId:
    from bkctl.client.factory import temporary_pool
    from bkctl.operations.bookies.probe import require_response
    from bkctl.operations.bookies.scratch_ledger import scratch_ledger

    async with (
        metadata_store(uri, recorded=False) as store,
        temporary_pool(store.registration.locate, timeout_ms) as pool,
    ):
        await require_response(pool.channel(bookie_id))
        async with scratch_ledger(store, pool, bookie_id, timeout_ms=timeout_ms) as ledger:
            ids = [await ledger.add(b"entry-%d" % i) for i in range(entries)]
            for i, entry_id in enumerate(ids):
                if await ledger.read(entry_id) != b"entry-%d" % i:
                    raise CorruptDataError(f"bookie {bookie_id} returned another entry {i} than it got")
            return ledger.ledger_id


COMMANDS = {command.__name__: command for command in (simpletest, bookiesanity)}
