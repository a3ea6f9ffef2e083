"""Reads the instance id of a cluster for commands that need no other metadata."""

from contextlib import suppress

from bkctl.cli.cluster_check import CommandCheck
from bkctl.cli.context import configure_client_security
from bkctl.cli.event_loop import run
from bkctl.cli.options import global_options
from bkctl.client.factory import configure_process, fetch_instance_id
from bkctl.config.contexts import Context
from bkctl.errors import BkctlError
from bkctl.runtime import running_time
from bkctl.security.credentials import proxy_of
from bkctl.security.secrets import without_prompts

_PROBE_S = 2.0
_PROXIED_PROBE_S = 5.0  # with TLS, the probe needs about twelve round trips


def probe_instance_id(context: Context) -> str:
    """Return the instance id, or "" if it cannot be read quickly and without a prompt."""
    try:
        with without_prompts():
            configure_client_security(context)
            return run(_fetch_quickly(context.metadata_uri))
    except BkctlError, OSError:
        return ""
    finally:
        configure_process()  # these credentials must not reach the cluster of a shell's next command


def verify_target() -> None:
    """Check the cluster of a command that opens no checked session. Raises RefusedError."""
    options = global_options()
    if options.target is not None and (found := run(_fetch_quickly(options.target.metadata_uri))):
        CommandCheck(options.target, options).verify(found)


async def _fetch_quickly(uri: str) -> str:
    with suppress(BkctlError, OSError):
        async with running_time.timeout(_PROBE_S if proxy_of() is None else _PROXIED_PROBE_S):
            return await fetch_instance_id(uri) or ""
    return ""
