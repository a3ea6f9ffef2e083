"""`bkctl generate image`: generates the container image that replaces Pulsar's for bookies."""

import re
from typing import Annotated

import typer

from bkctl import __version__
from bkctl.cli.commands.generate.files import (
    GENERATOR,
    File,
    To,
    build_stage,
    output_files,
    template,
)
from bkctl.errors import BadInputError

_REFERENCE = re.compile(r"(?P<repository>(?:[\w.-]+(?::\d+)?/)*[\w.-]+):(?P<tag>\w[\w.-]*)", re.ASCII)
_COPIED = (
    "bin/apply-config-from-env.py",
    "bin/update-ini-from-env.py",
    "conf/bookkeeper.conf",
    "conf/entry_location_rocksdb.conf",
)


@GENERATOR
def image(
    name: File = None,
    reference: Annotated[
        str, typer.Option("--image", metavar="NAME:TAG", help="The name under which you publish the image.")
    ] = f"bkctl-pulsar:{__version__}",
    to: To = None,
) -> None:
    """Generate a bookie image for Pulsar's Helm chart and for operators.

    `bkctl generate image --image registry.example.com/bkctl:1 --to .`
    `bkctl generate image pulsar-values.yaml`

    The files are Dockerfile.pulsar, the scripts and settings in pulsar/, and pulsar-values.yaml, which
    selects the image in the chart. Put them in a checkout of bkctl's repository.
    """
    parts = _REFERENCE.fullmatch(reference)
    if parts is None:
        raise BadInputError(f"cannot use the image '{reference}'; write NAME:TAG, such as example/bkctl:1")
    made = {
        "Dockerfile.pulsar": template("image/Dockerfile", image=reference, **build_stage()),
        "pulsar-values.yaml": template("image/values.yaml", **parts.groupdict()),
        "pulsar/bin/bookkeeper": _launcher("bookkeeper"),
        "pulsar/bin/pulsar": _launcher("pulsar"),
        "pulsar/conf/bkenv.sh": template("image/env.sh", variable="BOOKIE_EXTRA_OPTS"),
        "pulsar/conf/pulsar_env.sh": template("image/env.sh", variable="PULSAR_EXTRA_OPTS"),
    }
    from bkctl.config.bookie import BookieSettings

    delay = f"lostBookieRecoveryDelay={BookieSettings().lost_bookie_delay_s}"
    made |= {
        f"pulsar/{path}": template(f"image/{path.partition('/')[2]}.in", delay=delay) for path in _COPIED
    }
    output_files(made, name, to)


def _launcher(name: str) -> str:
    return template(
        "launcher.sh",
        name=name,
        origin="Pulsar",
        files="conf/pulsar_env.sh conf/bkenv.sh",
        options="$PULSAR_MEM $PULSAR_GC $BOOKIE_MEM $BOOKIE_GC $BOOKIE_EXTRA_OPTS $PULSAR_EXTRA_OPTS",
        program="bkctl",
    )
