"""Renders the Kubernetes manifest."""

import hashlib
import json
import re
import textwrap

from bkctl.cli.commands.generate.files import require_plain_text, template
from bkctl.cli.commands.generate.memory import container_limit_mib
from bkctl.errors import BadInputError
from bkctl.filters.quantities import parse_size

# Without the suffix m, which Kubernetes reads as thousandths of a byte.
_QUANTITY = re.compile(r"\+?(\d{1,19}(?:\.\d*)?|\.\d+)(?:[KMGTPE]i|[kMGTPE]|[eE]\+?\d\d?)?", re.ASCII)


def render_manifest(bookies: int, image: str, uri: str, storage: str, memory: str) -> str:
    """Return the text of bookkeeper.yaml. Raises BadInputError for an invalid image or size."""
    quoted_image = json.dumps(require_plain_text(image, "the image"))
    script = textwrap.indent(template("create-token.py.in"), " " * 14).rstrip()
    job = template("init-job.yaml", image=quoted_image, script=script)
    return template(
        "bookkeeper.yaml",
        count=str(bookies),
        image=quoted_image,
        uri=json.dumps(uri),
        storage=json.dumps(_quantity(storage)),
        memory=_quantity(f"{container_limit_mib(memory)}MiB"),
        job=job.rstrip(),
        job_digest=hashlib.sha256(job.encode()).hexdigest()[:8],
    )


def _quantity(size: str) -> str:
    """Return a Kubernetes quantity unchanged, and convert any other size to one."""
    if (match := _QUANTITY.fullmatch(size)) and float(match[1]):
        return size
    if not (count := parse_size(size)):
        raise BadInputError("a volume cannot be empty; give --storage a size such as 100Gi")
    units = {"Ti": 1 << 40, "Gi": 1 << 30, "Mi": 1 << 20, "Ki": 1 << 10, "": 1}
    return next(f"{count // unit}{suffix}" for suffix, unit in units.items() if count % unit == 0)
