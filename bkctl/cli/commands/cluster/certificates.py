"""`bkctl cluster certificates`: a private certificate authority for a small cluster."""

from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli import confirm
from bkctl.cli.app import single_command
from bkctl.cli.render import Column, emit
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError
from bkctl.operations.files import require_creatable_directory
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import path_exists

if TYPE_CHECKING:
    from bkctl.security.ca_directory import CaDirectory, StoredCertificate

app = single_command()

_COLUMNS = [Column("name"), Column("state"), Column("until"), Column("hosts"), Column("file")]
_SERVER_ROLE = "bookie"


@app.command("certificates")
@Traits(changes=True, read_only=False, cluster=False, columns=lambda: _COLUMNS)
def certificates(
    hosts: Annotated[
        list[str] | None,
        typer.Argument(metavar="[HOST[,NAME]...]...", help="Bookie hosts, each with its alternative names."),
    ] = None,
    clients: Annotated[
        list[str] | None,
        typer.Option("--client", metavar="NAME[=ROLE]", help="Create a client certificate. Repeatable."),
    ] = None,
    directory: Annotated[
        Path, typer.Option("--dir", metavar="DIR", help="Directory of the CA and all certificates.")
    ] = Path("certificates"),
    renew: Annotated[bool, typer.Option("--renew", help="Renew even if they do not expire soon.")] = False,
) -> None:
    """Create or renew certificates: `bkctl cluster certificates b1,10.0.0.1 b2 --client alice`.

    `bkctl cluster certificates --dir /root/certificates`

    The first run also creates the certificate authority (CA). Certificates are valid for a year. Later runs,
    with or without names, renew those that expire within a month. Bookies load new files without a restart.

    NAME.pem is the key store for bkctl, and NAME.p12 is the one for Apache BookKeeper. Copy it to its host,
    together with authority.pem or trust.p12. Anyone with authority-key.pem can issue certificates, so do not
    copy that file.
    """
    from bkctl.security.ca_directory import CaDirectory, check_request

    has_ca = path_exists(directory / "authority.pem")
    if not hosts and not clients and not has_ca:
        raise BadInputError(f"{directory} has no certificates yet; name hosts, or --client NAME")
    requests = [*map(_host_request, hosts or ()), *map(_client_request, clients or ())]
    for request in requests:
        check_request(*request)
    require_creatable_directory(directory)
    names = ", ".join([*(hosts or ()), *(clients or ())]) or "its hosts and clients"
    which = "new" if renew else "missing or expiring"
    signer = "the existing CA" if has_ca else "a new CA"
    confirm.preview(f"issues {which} certificates for {names} with {signer} in {directory.absolute()}")
    ca = CaDirectory(directory, datetime.now(UTC))
    if not has_ca:
        confirm.note(
            f"created a new CA in {directory.absolute()}; to add to a cluster that already uses TLS,"
            " name the directory of its CA with --dir instead"
        )
    held = [ca.ensure_certificate(*request, renew=renew) for request in requests]
    if not held:
        held = ca.renew(everything=renew)
    emit("CertificateList", (_row(ca, each) for each in held), _COLUMNS)
    confirm.note(
        "copy each NAME.pem and authority.pem to the machine that uses them, and make NAME.pem readable only"
        " by its user; do not copy authority-key.pem"
    )
    for text in clients or ():
        name = text.partition("=")[0]
        confirm.note(
            f"next: {Command('context add', name, 'URI', '--ca', ca.trusted, '--cert', ca.key_of(name))}"
        )


def _host_request(text: str) -> tuple[str, list[str], str]:
    names = [name.strip() for name in text.split(",")]
    return names[0], names, _SERVER_ROLE


def _client_request(text: str) -> tuple[str, list[str], str]:
    name, _, role = text.partition("=")
    return name, [], role


def _row(ca: "CaDirectory", held: "StoredCertificate") -> dict[str, object]:
    return {
        "name": held.name,
        "state": held.state,
        "until": held.until.isoformat(),
        "hosts": list(held.hosts),
        "file": str(ca.key_of(held.name)),
    }
