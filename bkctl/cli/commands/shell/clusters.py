"""Implements the shell commands that inspect, create or delete a cluster, and deleteledger.

Source: upstream ClusterInfoCommand, EndpointInfoCommand, ZKRegistrationManager, BookKeeperAdmin,
AbstractZkLedgerManagerFactory, DeleteLedgerCommand (4.17).
"""

import json
from collections.abc import Iterator
from typing import Annotated, Any

import typer

from bkctl.cli.commands.bookie.app import bookie_rows, show
from bkctl.cli.commands.cluster.app import init, initialize_cluster, require_no_lost_cluster
from bkctl.cli.commands.metadata.removal import remove_cluster
from bkctl.cli.commands.shell.prompt import confirm_prompt
from bkctl.cli.commands.shell.settings import (
    cluster_uri,
    cluster_uri_to_change,
    exit_one_on_failure,
    shell_settings,
    uses_bkctl_output,
)
from bkctl.cli.commands.shell.text import print_lines
from bkctl.cli.confirm import note
from bkctl.cli.context import metadata_store
from bkctl.cli.event_loop import run
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.run_admin import run_admin
from bkctl.cli.shared.cluster_identity import identity_row
from bkctl.cli.traits import Traits
from bkctl.errors import (
    BadInputError,
    ConflictError,
    NoClusterError,
    NoSuchLedgerOnMetadataServerError,
    NotFoundError,
    RefusedError,
)
from bkctl.formats.bookie_id import parse as parse_bookie_id


def clusterinfo() -> None:
    """Show the number of bookies and the state of autorecovery.

    `bkctl shell clusterinfo`
    """
    found = run(_cluster_info(cluster_uri()))
    if uses_bkctl_output():
        row = {"".join(f"_{c.lower()}" if c.isupper() else c for c in key): v for key, v in found.items()}
        emit("ClusterInfo", [row], [Column(key) for key in row])
        return
    print_lines(["Starting fill cluster info.", "--------- Cluster Info ---------"])
    lines = ",\n".join(f"  {json.dumps(key)} : {json.dumps(value)}" for key, value in found.items())
    print_lines([f"{{\n{lines}\n}}"])


async def _cluster_info(uri: str) -> dict[str, Any]:
    async with metadata_store(uri) as store:
        marks = store.underreplication
        auditor = await marks.auditor()
        sets = await store.registration.sets()
        writable, readonly = len(sets.writable), len(sets.readonly - sets.writable)
        known = len(sets.registered.union(await store.registration.all()))
        return {
            "auditorElected": auditor is not None,
            "auditorId": "" if auditor is None else auditor[0],
            "clusterUnderReplicated": await marks.any_marked(),
            "ledgerReplicationEnabled": await marks.disabled_stat() is None,
            "totalBookiesCount": known,
            "writableBookiesCount": writable,
            "readonlyBookiesCount": readonly,
            "unavailableBookiesCount": known - writable - readonly,
        }


def endpointinfo(
    bookie: Annotated[str, typer.Option("-b", "--bookieid", metavar="BOOKIE", help="The bookie.")],
) -> None:
    """Show the addresses that a bookie has published.

    `bkctl shell endpointinfo -b b1:3181`
    """
    bookie_id, uri = parse_bookie_id(bookie), cluster_uri()
    if uses_bkctl_output():
        show(bookie_id)
        return
    rows = {row["bookie_id"]: row for row in run(bookie_rows(uri, {"rw", "ro", "lost"}))}
    if bookie_id not in rows:
        raise NotFoundError(f"Bookie {bookie_id} does not exist, only [{', '.join(rows)}]")
    print_lines(_endpoint_lines(rows[bookie_id]))


def _endpoint_lines(row: Row) -> Iterator[str]:
    yield f"BookiedId: {row['bookie_id']}"  # upstream's spelling
    if row.get("properties"):
        yield "Properties"
        yield from (f"{key} : {value}" for key, value in row["properties"].items())
    for endpoint in row.get("endpoints", ()):
        yield f"Endpoint: {endpoint['id']}"
        yield f"Protocol: {endpoint['protocol']}"
        yield f"Address: {endpoint['host']} : {endpoint['port']}"
        yield f"Auth: [{', '.join(endpoint['auth'])}]"
        yield f"Extensions: [{', '.join(endpoint['extensions'])}]"
    if not row.get("endpoints"):
        yield "Bookie did not publish any endpoint info. Maybe it is down"


@Traits(changes=True, recorded=False)
def initnewcluster() -> None:
    """Create the metadata of a new cluster.

    `bkctl shell -conf bk_server.conf initnewcluster`
    """
    uri = cluster_uri_to_change()
    if uses_bkctl_output():
        init()
        return
    require_no_lost_cluster(uri)
    row = run(initialize_cluster(uri))
    root = _root(uri)
    if not row["created"]:
        with exit_one_on_failure(ConflictError):
            raise ConflictError(f"Ledger root path: {root} already exists")
    note(f"created a cluster at {root}, instance id {row['instance_id']}")


@Traits(changes=True, columns=lambda: _DELETION_COLUMNS)
def deleteledger(
    ledger: Annotated[str, typer.Option("-l", "--ledgerid", metavar="LEDGER", help="The ledger.")],
    force: Annotated[bool, typer.Option("-f", "--force", help="Do not ask.")] = False,
) -> None:
    """Delete a ledger.

    `bkctl shell deleteledger -l 42 -f`
    """
    settings = shell_settings()
    ledger_id, uri = settings.parse_ledger_id(ledger), cluster_uri_to_change()
    plan = run_admin(uri, lambda admin, progress: admin.plan_ledger_deletion([ledger_id], progress=progress))
    if force or confirm_prompt(f"Are your sure to delete Ledger : {settings.ledger_id_text(ledger_id)}?"):
        result = run_admin(uri, lambda admin, _: admin.delete_ledgers(plan))
        error = result.errors.get(ledger_id)
        if error is not None and not isinstance(error, NoSuchLedgerOnMetadataServerError):  # as upstream
            raise error
        if uses_bkctl_output():
            emit("LedgerDeletion", [{"ledger_id": ledger_id, "state": "deleted"}], _DELETION_COLUMNS)


_DELETION_COLUMNS: list[Column] = [Column("ledger_id"), Column("state")]


@Traits(changes=True, prompts=True)
def metaformat(
    not_interactive: Annotated[bool, typer.Option("-n", "--nonInteractive", help="Do not ask.")] = False,
    force: Annotated[bool, typer.Option("-f", "--force", help="With -n: delete existing data.")] = False,
) -> None:
    """Delete all ledgers and cookies of a cluster whose bookies are stopped.

    `bkctl shell metaformat -n -f`
    """
    uri = cluster_uri_to_change()
    try:
        instance_id = run(identity_row(uri))["instance_id"]
    except NoClusterError:
        if not (not_interactive and force):  # these flags give up whatever cluster is there
            require_no_lost_cluster(uri)
        run(initialize_cluster(uri))
    else:
        question = "Ledger root already exists. Are you sure to format bookkeeper metadata?"
        with exit_one_on_failure(RefusedError):
            if not (force if not_interactive else confirm_prompt(f"{question} This may cause data loss.")):
                raise RefusedError("not confirmed; nothing was changed")
            _remove(instance_id, initialise=True)


@Traits(changes=True, prompts=True, recorded=False)
def nukeexistingcluster(
    root: Annotated[
        str, typer.Option("-p", "--zkledgersrootpath", metavar="PATH", help="The root of its metadata.")
    ],
    instance_id: Annotated[
        str | None, typer.Option("-i", "--instanceid", metavar="ID", help="The cluster's instance id.")
    ] = None,
    force: Annotated[bool, typer.Option("-f", "--force", help="Skip the check of the instance id.")] = False,
) -> None:
    """Delete all metadata of a cluster whose bookies are stopped.

    `bkctl shell nukeexistingcluster -p /ledgers -f`
    """
    uri = cluster_uri_to_change()
    with exit_one_on_failure(BadInputError, RefusedError):
        if force == (instance_id is not None):
            raise BadInputError("Either force option or instanceid should be specified (but no both)")
        if (found_root := _root(uri)) != root:
            raise RefusedError(
                f"Provided ledgerRootPath : {root} is not matching with config's ledgerRootPath:"
                f" {found_root}, so exiting nuke operation"
            )
        _remove(run(identity_row(uri))["instance_id"] if force else instance_id, initialise=False)


def _remove(instance_id: str | None, *, initialise: bool) -> None:
    row = remove_cluster(instance_id, initialise=initialise)
    if uses_bkctl_output():
        emit("ClusterRemoval", [row], [Column(key) for key in row])


def _root(uri: str) -> str:
    from bkctl.formats import service_uri

    return service_uri.parse(uri).root


COMMANDS = {
    command.__name__: command
    for command in (clusterinfo, endpointinfo, initnewcluster, deleteledger, metaformat, nukeexistingcluster)
}
