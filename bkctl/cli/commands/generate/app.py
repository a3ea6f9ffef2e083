"""`bkctl generate`: generates deployment and monitoring files."""

import os
import shlex
import shutil
import sys
import sysconfig
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from bkctl.cli.app import CommandGroup
from bkctl.cli.commands.generate.files import (
    GENERATOR,
    File,
    To,
    build_stage,
    output_files,
    require_plain_text,
    template,
)
from bkctl.cli.commands.generate.unit_paths import ServicePaths, paths_of, quote_argument, quote_word
from bkctl.cli.confirm import note
from bkctl.cli.option_warnings import reject_ignored
from bkctl.cli.options import global_options
from bkctl.cli.shared.bookie_options import ConfFile
from bkctl.errors import BadInputError, BookieExitCode
from bkctl.runtime.paths import is_regular_file, path_exists
from bkctl.runtime.program import is_one_file, launcher_path

app = CommandGroup("Generate units, images, manifests, alerts and dashboards.")
app.commands_of("bkctl.cli.commands.generate.monitoring", "grafana", "alerts")
app.commands_of("bkctl.cli.commands.generate.image", "image")

_CONF = Path("/etc/bookkeeper/bk_server.conf")
_LINK = Path("/usr/local/bin/bkctl")
_ZOOKEEPER = "zk+hierarchical://zookeeper:2181/ledgers"

Bookies = Annotated[int, typer.Option("-n", "--bookies", min=1, max=99, help="The number of bookies.")]
Image = Annotated[str, typer.Option("--image", metavar="NAME", help="The container image of bkctl.")]
_MEMORY = typer.Option("--memory", metavar="SIZE", help="The memory of each bookie, such as 512M or 4G.")


@app.command("systemd")
@GENERATOR
def systemd(
    name: File = None,
    conf: ConfFile = None,
    user: Annotated[str, typer.Option("--user", metavar="NAME", help="The service user.")] = "bookkeeper",
    data: Annotated[
        list[Path] | None,
        typer.Option("--data", metavar="DIR", help="The directory of one of several bookies. Repeatable."),
    ] = None,
    journals: Annotated[
        list[Path] | None,
        typer.Option("--journal", metavar="DIR", help="A separate journal directory, one for each --data."),
    ] = None,
    memory: Annotated[str | None, _MEMORY] = None,
    to: To = None,
) -> None:
    """Generate systemd units for a bookie, autorecovery and the exporter.

    `bkctl generate systemd -c /etc/bookkeeper/bk_server.conf`
    `bkctl generate systemd --to /etc/systemd/system`
    `bkctl generate systemd -c shared.conf --data /data/1 --data /data/2 --to .`

    The files are bookie.service, autorecovery.service and, if the configuration names a cluster,
    exporter.service. The services restart after a failure or a hang, unless the configuration is invalid.

    With --data, each bookie of this host gets bookie-PORT.service and bookie-PORT.conf, with consecutive
    ports. The .conf files include the file of -c, and belong in its directory.

    The units are tailored to the configuration and the mounts, so generate them again when those change.
    Relative paths are resolved in the current directory.
    """
    from bkctl.cli.commands.generate.memory import service_options

    if journals and not data:
        raise BadInputError("--journal needs --data; for a single bookie, set journalDirectories in its file")
    program, settings = _program(), None
    if conf is not None or is_regular_file(_CONF):
        from bkctl.config.bookie import load_bookie_settings

        settings = load_bookie_settings(conf or _CONF, {})
    conf = (conf or _CONF).absolute()
    interpreter = program if is_one_file() else Path(sys.executable)  # a service unpacks its own
    programs, user = (program, interpreter, conf), require_plain_text(user, "the user")
    bookie, autorecovery = paths_of(settings, programs)
    options = service_options(settings, memory, len(data) if data else 1)
    made, bookies = {}, []
    if data:
        from bkctl.cli.commands.generate.host import hosted_bookies

        for each in hosted_bookies(conf, data, journals or ()):
            bookies.append(paths_of(each.settings, programs)[0])
            unit = f"{each.conf.stem}.service"
            made[unit] = _bookie_unit(unit, program, each.conf, options, user, bookies[-1])
            made[each.conf.name] = each.text
    else:
        if settings is not None and name in (None, "bookie.service"):
            from bkctl.config.default_directories import require_directories

            require_directories(settings, "for several bookies that share this file, use --data")
        bookies.append(bookie)
        made["bookie.service"] = _bookie_unit("bookie.service", program, conf, options, user, bookie)
    made["autorecovery.service"] = template(
        "unit.service",
        name="autorecovery.service",
        description="BookKeeper autorecovery",
        shares="\n# Bookies on this machine come first.\nCPUWeight=20\nIOWeight=20\n",
        command=f"{quote_word(program)} autorecovery start -c {quote_argument(conf)}",
        reload=_reload_line(program),
        final_codes="2",
        user=user,
        **autorecovery.unit_lines(),
    )
    if settings is not None and settings.metadata_uri:
        made["exporter.service"] = template(
            "unit.service",
            name="exporter.service",
            description="BookKeeper health exporter",
            shares="",
            command=f"{quote_word(program)} exporter",
            reload="",
            final_codes="2",
            user=user,
            **autorecovery.unit_lines(
                f"BKCTL_METADATA_URI={settings.metadata_uri}", f"BKCTL_CLIENT_CONF={conf}"
            ),
        )
    output_files(made, name, to)
    if data and to is not None and to.resolve() != conf.parent.resolve():
        note(f"install the .conf files in {conf.parent}, where the units expect them")
    for paths in [autorecovery] if name in ("autorecovery.service", "exporter.service") else bookies:
        _warn_of_paths(paths)
    if settings is not None and not data:
        from bkctl.config.relative import find_unused

        if (unused := find_unused(settings)) and unused.home:
            note(f"warning: {unused}", despite_quiet=True)


@app.command("launcher")
@GENERATOR
def launcher(to: To = None) -> None:
    """Generate a bin/bookkeeper that runs bkctl, for existing scripts.

    `bkctl generate launcher --to /opt/bookkeeper/bin`

    The file is bookkeeper, for an installation of Apache BookKeeper or Pulsar. Like the original, it changes
    to the installation's directory and reads conf/bkenv.sh. It runs bookie, autorecovery and shell.

    First rename the original to bookkeeper.apache. It then still runs the other commands, such as zookeeper,
    and remains available for a rollback.
    """
    script = template(
        "launcher.sh",
        name="bookkeeper",
        origin="Apache BookKeeper or Pulsar",
        files="conf/bkenv.sh",
        options="$BOOKIE_MEM $BOOKIE_MEM_OPTS $BOOKIE_GC $BOOKIE_GC_OPTS $BOOKIE_EXTRA_OPTS",
        program=shlex.quote(str(_program())),
    )
    output_files({"bookkeeper": script}, None, to)


@app.command("compose")
@GENERATOR
def compose(
    name: File = None,
    bookies: Bookies = 3,
    image: Image = "bkctl",
    memory: Annotated[str, _MEMORY] = "1G",
    to: To = None,
) -> None:
    """Generate a Dockerfile and a Compose cluster for one machine.

    `bkctl generate compose --to .`
    `bkctl generate compose Dockerfile`

    The files are compose.yaml and Dockerfile. Put them in a checkout of bkctl's repository.
    """
    from bkctl.cli.commands.generate.memory import container_limit_mib

    names = [f"bookie-{number}" for number in range(1, bookies + 1)]
    made = {
        "compose.yaml": template(
            "compose.yaml",
            count=str(bookies),
            image=require_plain_text(image, "the image"),
            memory_mib=str(container_limit_mib(memory)),
            uri=_ZOOKEEPER,
            bookies="".join(template("bookie.compose.yaml", name=each) for each in names),
            volumes="\n".join(f"  {each}:" for each in names),
        ),
        "Dockerfile": template("Dockerfile", image=image, **build_stage()),
    }
    output_files(made, name, to)


@app.command("k8s")
@replace(GENERATOR, cluster=True, timeout=False)
def k8s(
    bookies: Bookies = 3,
    image: Image = "bkctl",
    storage: Annotated[
        str,
        typer.Option(
            "--storage", metavar="QUANTITY", help="The size of each ledger volume, such as 500Gi or 2TB."
        ),
    ] = "100Gi",
    memory: Annotated[str, _MEMORY] = "2G",
    to: To = None,
) -> None:
    """Generate Kubernetes manifests: `bkctl generate k8s | kubectl apply -f -`.

    `bkctl generate k8s -u zk://zookeeper:2181/ledgers --storage 1Ti --to .`

    The file is bookkeeper.yaml. Each bookie keeps its id and volumes when its pod is replaced. A pod
    terminates when `bkctl bookie ok-to-stop` succeeds, or after 10 minutes. Nodes are drained one at a time.
    """
    from bkctl.cli.commands.generate.manifest import render_manifest
    from bkctl.formats import service_uri

    for option in ("--context", "--conf", "--read-migrated"):
        reject_ignored(option, "on the manifests, whose metadata store only -u names")
    uri = global_options().metadata_uri or _ZOOKEEPER
    if service_uri.parse(uri).driver not in (service_uri.Driver.ZOOKEEPER, service_uri.Driver.OXIA):
        raise BadInputError(f"pods on several machines cannot share {uri}; name ZooKeeper or Oxia with -u")
    output_files({"bookkeeper.yaml": render_manifest(bookies, image, uri, storage, memory)}, None, to)


def _bookie_unit(name: str, program: Path, conf: Path, options: str, user: str, paths: ServicePaths) -> str:
    return template(
        "unit.service",
        name=name,
        description="BookKeeper bookie",
        shares="",
        command=f"{quote_word(program)} bookie start -c {quote_argument(conf)}{options}",
        reload=_reload_line(program),
        final_codes=f"{BookieExitCode.CONFIGURATION:d}",
        user=user,
        **paths.unit_lines(paths.mounts_variable),
    )


def _reload_line(program: Path) -> str:
    return f"\nExecReload={quote_word(program)} bookie config reload --pid $MAINPID"


def _program() -> Path:
    """Return the path of the installed bkctl executable, or of its link, which an upgrade switches."""
    installed = launcher_path() or Path(sysconfig.get_path("scripts"), "bkctl")
    if os.path.realpath(_LINK) == os.path.realpath(installed):
        return _LINK
    return installed if path_exists(installed) else Path(shutil.which("bkctl") or _LINK)


def _warn_of_paths(paths: ServicePaths) -> None:
    """Warn about relative and temporary paths, even with --quiet, because data is at risk."""
    if paths.needs_working_directory:
        note(
            f"warning: the configuration has relative paths, which the units resolve in {Path.cwd()}; if the "
            "bookie runs elsewhere, run this command there; only a new bookie can make the paths"
            " absolute",
            despite_quiet=True,
        )
    if paths.temporary:
        note(
            f"warning: all data in {', '.join(map(str, paths.temporary))} will be lost, because the system "
            "empties temporary directories at boot or by age; set journalDirectories, ledgerDirectories, "
            "indexDirectories and metadataServiceUri to persistent storage, such as /var/lib/bookkeeper",
            despite_quiet=True,
        )
