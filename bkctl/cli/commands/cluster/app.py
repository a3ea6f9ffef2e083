"""`bkctl cluster`: commands about whole clusters, and a local cluster for experiments."""

import shutil
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import typer

from bkctl.cli import confirm
from bkctl.cli.app import CommandGroup
from bkctl.cli.context import metadata_uri, metadata_uri_to_change, resolve_context
from bkctl.cli.description import Description, emit_descriptions, emit_sentences, fields_of
from bkctl.cli.event_loop import run
from bkctl.cli.options import global_options, is_dry_run
from bkctl.cli.render import Column, emit
from bkctl.cli.rows.options import has_row_options
from bkctl.cli.shared.cluster_identity import identity_row
from bkctl.cli.traits import CLUSTER_OPTIONS, Ignored, Traits
from bkctl.config.contexts import Context, read_contexts
from bkctl.errors import NoClusterError, RefusedError
from bkctl.runtime.advice import Command

app = CommandGroup("Inspect a cluster, or run one on this machine.")

_INIT_COLUMNS = [Column("instance_id"), Column("layout"), Column("created"), Column("metadata_uri")]
_DOWN_COLUMNS = [Column("directory"), Column("state"), Column("data_kept"), Column("killed")]


def _up_columns() -> list[Column]:
    from bkctl.cli.commands.cluster.up import COLUMNS

    return COLUMNS


@app.command("up")
@Traits(
    changes=True,
    dry_run=None,
    cluster=False,
    timeout=True,
    endless=True,
    columns=_up_columns,
    also_uses=("--context",),
    mistaken_as=("cluster start", "cluster bootstrap", "cluster setup", "bootstrap", "setup"),
)
def up(
    bookies: Annotated[
        int | None,
        typer.Option(
            "-n", "--bookies", min=1, max=100, help="Number of bookies. Default: 3, or as many as DIR has."
        ),
    ] = None,
    directory: Annotated[
        Path | None,
        typer.Option("--dir", metavar="DIR", help="Data directory. Default: a temporary one."),
    ] = None,
    detach: Annotated[
        bool, typer.Option("-d", "--detach", help="Run the cluster in the background.")
    ] = False,
    base_port: Annotated[
        int | None, typer.Option("--base-port", help="First of the bookies' ports. Default: free ones.")
    ] = None,
    no_autorecovery: Annotated[
        bool, typer.Option("--no-autorecovery", help="Disable autorecovery of lost bookies.")
    ] = False,
    secure: Annotated[
        bool, typer.Option("--secure", help="Enable TLS, client certificates and permissions.")
    ] = False,
    temporary: Annotated[bool, typer.Option("--temporary", hidden=True)] = False,
) -> None:
    """Start a cluster of bookies on this machine and keep it running until Ctrl-C.

    `bkctl cluster up`
    `bkctl cluster up -n 5 -d --dir ~/bk`
    `bkctl cluster up --secure -d --dir ~/bk`

    The metadata store is an SQLite file in the same directory. The command creates and selects a context
    (named by `-C`, or `local`), so later commands use this cluster. The previous context is restored when the
    cluster stops.

    A bookie that exits is restarted, unless `bkctl cluster bookie stop` or `kill` has ended it. If it is not
    back after 15 s, it counts as lost, and autorecovery re-replicates its ledgers. A ledger with 3 replicas
    needs a fourth bookie for that: `-n 4`, or `bkctl cluster bookie add`.
    """
    from bkctl.cli.commands.cluster.up import run_cluster, start_detached
    from bkctl.localcluster import tls
    from bkctl.localcluster.cluster import plan_cluster

    confirm.require_changes_allowed()
    if directory is None:
        directory, temporary = Path(tempfile.mkdtemp(prefix="bkctl-")), True
    directory = directory.absolute()
    try:
        state = plan_cluster(directory, bookies, base_port, temporary=temporary)
        if secure:
            tls.secure(directory)
            for line in tls.how_to_use(directory):
                confirm.note(line)
        if detach:
            start_detached(directory, state, base_port, autorecovery=not no_autorecovery)
            temporary = False  # `cluster down` deletes it
        else:
            run(run_cluster(directory, state, autorecovery=not no_autorecovery))
    finally:
        if temporary:
            shutil.rmtree(directory, ignore_errors=True)


@app.command("down")
@Traits(
    changes=True,
    recorded=False,
    timeout=False,
    one_row=True,
    columns=lambda: _DOWN_COLUMNS,
    ignores=[Ignored(*CLUSTER_OPTIONS, beside="--dir")],
    mistaken_as=("cluster stop",),
)
def down(
    directory: Annotated[
        Path | None,
        typer.Option(
            "--dir", metavar="DIR", help="The cluster's directory. Default: that of the current context."
        ),
    ] = None,
) -> None:
    """Stop a local cluster, and delete the data of a temporary one.

    `bkctl cluster down`
    `bkctl cluster down --dir ~/bk`

    If the cluster was started without --dir, its data is deleted.
    """
    from bkctl.cli.cluster_check import require_unprotected
    from bkctl.cli.cluster_probe import probe_instance_id, verify_target
    from bkctl.cli.local_context import leave_context, report_previous_context
    from bkctl.localcluster.state import directory_of, finish_shutdown, read_state, stop_cluster

    confirm.require_changes_allowed()
    if directory is None:
        context = resolve_context(global_options())
        if context.read_only:
            raise RefusedError(f"cluster '{context.name}' is read-only here, so it keeps running")
        directory = directory_of(context.metadata_uri)
        verify_target()
    elif instance_id := probe_instance_id(Context("", read_state(directory.absolute()).metadata_uri)):
        require_unprotected(instance_id)
    directory = directory.absolute()
    state = read_state(directory)
    data = "deletes" if state.temporary else "keeps"
    confirm.preview(f"stops the processes of the local cluster, and {data} its data in {directory}")
    before, supervisor = read_contexts().current, state.supervisor
    if supervisor is not None and not supervisor.running:
        confirm.note(f"its supervisor, process {supervisor.pid}, is gone; stopping the bookies")
    if killed := stop_cluster(state):
        confirm.note(f"{killed} processes did not stop in time and were killed")
    leave_context(state)
    report_previous_context(before)
    finish_shutdown(directory, state)
    if state.temporary:
        confirm.note(f"the cluster was temporary, so its data in {directory} is deleted")
    else:
        confirm.note(f"the data is kept; to restart the cluster: {Command('cluster up -d --dir', directory)}")
    if global_options().output or has_row_options():
        row = {
            "directory": str(directory),
            "state": "stopped",
            "data_kept": not state.temporary,
            "killed": killed,
        }
        emit("LocalClusterShutdown", [row], _DOWN_COLUMNS)


app.group_of("bkctl.cli.commands.cluster.bookie", "bookie")
app.commands_of("bkctl.cli.commands.cluster.status", "status")
app.commands_of("bkctl.cli.commands.cluster.df", "df")
app.commands_of("bkctl.cli.commands.cluster.self_test", "self-test")
app.commands_of("bkctl.cli.commands.cluster.rebalance", "rebalance")
app.commands_of("bkctl.cli.commands.cluster.rolling_restart", "rolling-restart")
app.commands_of("bkctl.cli.commands.cluster.wait_healthy", "wait-healthy")
app.commands_of("bkctl.cli.commands.cluster.certificates", "certificates")
app.commands_of("bkctl.cli.commands.metadata.removal", "nuke")


@app.command("init")
@Traits(
    changes=True,
    recorded=False,
    one_row=True,
    columns=lambda: _INIT_COLUMNS,
    mistaken_as=("cluster bootstrap", "cluster setup", "bootstrap", "setup"),
)
def init(
    confirmed: Annotated[
        str | None,
        typer.Option(
            "--confirm",
            metavar="ID",
            help="Create a new cluster although the store has lost the one with this instance id.",
        ),
    ] = None,
) -> None:
    """Create the cluster's metadata. An existing cluster is not changed.

    `bkctl cluster init -u 'zk://h1:2181;h2:2181/ledgers'`

    If a context expects a cluster that the store has lost, the command exits with 4, because you may need
    'bkctl metadata restore' instead.
    """
    uri = metadata_uri_to_change()
    require_no_lost_cluster(uri, confirmed)
    if is_dry_run():
        from bkctl.operations.metadata.new_cluster import check_store

        run(check_store(uri))
    confirm.preview(f"creates the metadata of a new cluster at {uri}, unless a cluster exists there")
    row = run(initialize_cluster(uri))
    if not row["created"]:
        confirm.note("the cluster already exists; nothing was changed")
    sentence = (
        f"cluster {row['instance_id']}: {'created' if row['created'] else 'exists'} at {row['metadata_uri']}"
    )
    emit_sentences("Cluster", [row], _INIT_COLUMNS, lambda _: sentence)


@app.command("info")
@Traits(one_row=True)
def info() -> None:
    """Show the cluster's identity: instance id, ledger layout, metadata URI.

    `bkctl cluster info -o json`
    """
    row = run(identity_row(metadata_uri()))
    columns = [Column("instance_id"), Column("layout"), Column("metadata_uri")]
    emit_descriptions("Cluster", [row], columns, lambda row: Description("cluster", fields_of(row, columns)))


async def initialize_cluster(uri: str) -> dict[str, Any]:
    from bkctl.operations.metadata.new_cluster import create_cluster

    created = await create_cluster(uri)
    return {**await identity_row(uri), "created": created}


def require_no_lost_cluster(uri: str, confirmed: str | None = None) -> None:
    """Raise RefusedError if the store lacks the cluster of a context, unless its id is `confirmed`."""
    from bkctl.cli.cluster_check import expected_instance_ids

    expected = expected_instance_ids()
    if not expected or confirmed in expected:
        return
    with suppress(NoClusterError):
        if run(identity_row(uri))["instance_id"]:
            return
    raise RefusedError(
        f"nothing was changed, because the store no longer has the cluster {expected[0]}, which bkctl has not"
        " deleted, and Apache bookies would delete the ledgers that a new cluster does not list; check the"
        f" address, or restore a backup with '{Command('metadata restore FILE')}'; to give up that cluster,"
        f" stop its bookies and run: {Command('cluster init --confirm', expected[0])}"
    )
