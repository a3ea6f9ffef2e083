"""`bkctl exporter`: exports the state of a bkctl or Apache BookKeeper cluster as Prometheus metrics."""

from contextlib import aclosing
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.app import single_command
from bkctl.cli.context import metadata_uri
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.shared.snapshots import Refresh, create_poller, open_store
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError, MetadataStoreError, NoClusterError
from bkctl.runtime.addresses import authority
from bkctl.runtime.log_format import print_ready
from bkctl.runtime.timestamps import now_ms

if TYPE_CHECKING:
    from bkctl.admin.metrics.exposition import MetricsText
    from bkctl.monitoring.snapshot import Problem, Snapshot

app = single_command()

_PORT = 8082


@app.command("exporter")
@Traits(rows=False, own_loop=True)
def exporter(
    listen: Annotated[
        str,
        typer.Option(
            "--listen", metavar="HOST:PORT", help="The address to listen on. Port 0 picks a free one."
        ),
    ] = f"0.0.0.0:{_PORT}",
    refresh: Refresh = 15,
) -> None:
    """Serve the state of a cluster to Prometheus: `bkctl exporter -u 'zk://h1:2181/ledgers'`.

    `bkctl exporter --listen 127.0.0.1:8082`

    The exporter polls the metadata store and all bookies, using the bookie protocol and the HTTP admin API
    for Apache bookies. `/metrics` contains the output of `bkctl health --format prom` and the bookies'
    garbage collection statistics. One exporter covers a cluster, and a second one covers its outages. It
    changes nothing, and runs until SIGTERM or Ctrl-C.

    The port is unauthenticated. The metrics contain no passwords.
    """
    host, _, port = listen.rpartition(":")
    if not host or not port.isdigit() or int(port) > 65535:
        raise BadInputError(f"'{listen}' is not an address; write HOST:PORT")
    try:
        run(_serve(metadata_uri(), host.strip("[]"), int(port), refresh))
    except typer.Exit as end:
        if end.exit_code != ExitCode.TERMINATED:
            raise


async def _serve(uri: str, host: str, port: int, refresh_s: float) -> None:
    import asyncio

    from bkctl.admin.http.server import HttpServer
    from bkctl.metadata.identity import ending_on_permanent_errors
    from bkctl.metadata.retry import is_temporary
    from bkctl.server.sd_notify import notify_ready

    latest = _LatestSnapshot(uri)
    server = HttpServer(latest.text, None)
    port = await server.open(host, port, "--listen")
    print_ready(f"http://{authority(host, port)}/metrics")
    notify_ready()
    try:
        while True:
            try:
                async with ending_on_permanent_errors():
                    await latest.follow(int(refresh_s * 1000))
            except MetadataStoreError as error:
                # A store that has lost the cluster is an incident that the metrics must report.
                if not (is_temporary(error) or isinstance(error, NoClusterError)):
                    raise
                latest.lost(error)
            await asyncio.sleep(refresh_s)
    finally:
        await server.close()


class _LatestSnapshot:
    """Holds the latest snapshot of the cluster."""

    def __init__(self, uri: str) -> None:
        self._uri = uri
        self._snapshot: Snapshot | None = None
        self._problems: tuple[Problem, ...] = ()

    async def follow(self, refresh_ms: int) -> None:
        """Poll the cluster continuously. Raises MetadataStoreError if the store cannot be opened."""
        store = await open_store()
        collector = create_poller(
            store,
            refresh_ms=refresh_ms,
            scan_pause_ms=refresh_ms,
            lac_rows_max=0,
            watches=True,
        )
        try:
            async with aclosing(collector.snapshots()) as snapshots:
                async for snapshot in snapshots:
                    self._snapshot, self._problems = snapshot, snapshot.problems
        finally:
            await collector.close()

    def lost(self, error: MetadataStoreError) -> None:
        from bkctl.cli.shared.health_report import unreachable_problem

        self._snapshot, self._problems = None, (unreachable_problem(error),)

    def text(self) -> str:
        """Return the metrics in Prometheus format, or nothing before the first snapshot."""
        from bkctl.admin.metrics.exposition import MetricsText
        from bkctl.cli.cluster_check import reached_instance_id
        from bkctl.cli.shared.health_formats import prometheus_text
        from bkctl.cli.shared.health_mutes import read_mutes
        from bkctl.cli.shared.health_report import build_report

        if self._snapshot is None and not self._problems:
            return ""
        mutes = read_mutes(self._uri, reached_instance_id(), now_ms())
        out = MetricsText()
        if self._snapshot is not None:
            _write_bookies(out, self._snapshot)
        return prometheus_text(build_report(self._snapshot, self._problems, mutes)) + out.text()


def _write_bookies(out: "MetricsText", snapshot: "Snapshot") -> None:
    """Write the statistics that bookies report, omitting unknown values and unavailable bookies."""
    if snapshot.counts.value is not None and snapshot.counts.value.complete:
        out.gauge("bkctl_exporter_closed_bytes", snapshot.counts.value.closed_bytes)
    for bookie in snapshot.bookies:
        reported = bookie.current_statistics
        if reported is None:
            continue
        labels = {"bookie_id": bookie.bookie_id}
        gc = reported.gc
        for name, value in (
            ("ledgers", reported.ledger_count),
            ("entry_log_bytes", gc.entry_log_bytes),
            ("entry_log_live_bytes", gc.live_bytes),
            ("minor_compactions", gc.minor_count),
            ("major_compactions", gc.major_count),
            ("journal_sync_p99_ms", reported.journal.sync_p99_ms),
        ):
            if value is not None:
                out.gauge(f"bkctl_exporter_bookie_{name}", value, labels)
