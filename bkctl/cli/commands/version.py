"""`bkctl version`: prints version information."""

import platform

from bkctl import __version__, native
from bkctl.cli.app import single_command
from bkctl.cli.description import emit_descriptions
from bkctl.cli.render import Column
from bkctl.cli.traits import Traits
from bkctl.runtime.build import build_id

app = single_command()


@app.command()
@Traits(cluster=False, one_row=True)
def version() -> None:
    """Show the versions of bkctl, Python and the platform.

    LOOPS shows whether the hot loops were compiled at installation. The Python fallback is slower, and
    BKCTL_NATIVE=0 forces it. BUILD is a hash of the installed sources; 'bkctl cluster status' shows it after
    the version of each bookie.

    `bkctl version`
    `bkctl version -o json`
    """
    row = {
        "bkctl": __version__,
        "python": platform.python_version(),
        "loops": "python" if native.compiled is None else "compiled",
        "platform": platform.platform(),
        "build": build_id(),
    }
    emit_descriptions("Version", [row], [Column(key) for key in row])
