"""`bkctl cluster self-test`: writes, reads and recovers small ledgers on all bookies."""

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli import quantities
from bkctl.cli.confirm import preview
from bkctl.cli.context import metadata_uri_to_change
from bkctl.cli.dry_run import check_cluster
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.operation_events import show_events
from bkctl.cli.render import Column, emit, sort_for_output
from bkctl.cli.traits import Traits

if TYPE_CHECKING:
    from bkctl.operations.bookies.self_test import SelfTestResult


_COLUMNS = [
    Column("name"),
    Column("state"),
    *(Column(f"{step}_ms", text="{:.2f}".format) for step in ("write", "read", "recover")),
    Column("failed_step"),
    Column("error"),
    Column("bookies", wide=True),
]


@Traits(changes=True, recorded=False, columns=lambda: _COLUMNS)
def self_test(
    within: Annotated[
        float,
        typer.Option(
            "--within",
            click_type=quantities.duration(0.001),
            metavar="DURATION",
            help="Timeout for each response of a bookie.",
        ),
    ] = 5,
) -> None:
    """Test all bookies with small ledgers, for example after an upgrade.

    `bkctl cluster self-test`
    `bkctl cluster self-test -o json`

    Each writable bookie gets a ledger of its own. Those that pass share another one, `ensemble`. The test
    writes entries, reads every replica, recovers the ledger, and checks that the bookies then reject its
    writer. At the end the ledgers are deleted, also after Ctrl-C.

    `write_ms` and `read_ms` are medians for an entry of 1 KiB. The write time includes the journal sync.

    Exit code 9: some bookies failed, or are lost; 10: none passed.
    """
    from bkctl.operations.bookies.self_test import SelfTestResult

    result, interrupted = SelfTestResult(), False
    try:
        uri = metadata_uri_to_change()
        check_cluster(uri)
        preview("creates, writes, reads and deletes temporary ledgers on the cluster's bookies")
        run(_test(uri, int(within * 1000), result))
    except KeyboardInterrupt:
        interrupted = True
    names = sort_for_output(case.name for case in result.cases)
    result.cases.sort(
        key=lambda c: (c.name == "ensemble", c.state == "lost", c.state == "ro", names.index(c.name))
    )
    emit("ClusterSelfTest", [asdict(case) for case in result.cases], _COLUMNS)
    if interrupted:
        raise typer.Exit(ExitCode.INTERRUPTED)
    if not any(case.state == "ok" for case in result.cases):
        raise typer.Exit(ExitCode.UNHEALTHY)
    if not result.ok:
        raise typer.Exit(ExitCode.PARTIAL)


async def _test(uri: str, within_ms: int, result: "SelfTestResult") -> None:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.operations import BookKeeperAdmin

    async with await BookKeeper.connect(
        uri, connect_timeout_ms=within_ms, read_timeout_ms=within_ms, add_timeout_ms=within_ms
    ) as client:
        with show_events() as progress:
            await BookKeeperAdmin.from_client(client).self_test(result=result, progress=progress)
