"""Makes a dry run fail where the real run would, but only after it has shown its plan."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

import click

from bkctl.cli.confirm import note, require_changes_allowed
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import is_dry_run
from bkctl.errors import BkctlError

if TYPE_CHECKING:
    from bkctl.offline.directories import BookieDirectories

_KEY = "bkctl.dry_run_failure"  # in `click.Context.meta`
_ERRORS_SHOWN = 10


@contextmanager
def dry_run_scope() -> Iterator[None]:
    """Run a dry run, and end it with the first failure that it has predicted."""
    meta = click.get_current_context().meta
    try:
        yield
    except click.exceptions.Exit:
        if _KEY not in meta:
            raise
    except BkctlError:
        if not isinstance(meta.get(_KEY), BkctlError):  # an earlier error would have ended the real run
            raise
    if _KEY in meta:
        raise meta[_KEY]


def _predict(failure: Exception) -> None:
    click.get_current_context().meta.setdefault(_KEY, failure)


@contextmanager
def precondition() -> Iterator[None]:
    """Run a check that the change needs, but its plan does not. A dry run raises its error at the end."""
    try:
        yield
    except BkctlError as error:
        if not is_dry_run():
            raise
        _predict(error)


def predict_failures(errors: Sequence[BkctlError], targets: int) -> None:
    """Fail a dry run with the error of its only target, or with exit code 9 if it has several."""
    if not (errors and is_dry_run()):
        return
    if targets == 1:
        raise errors[0]
    for error in errors[:_ERRORS_SHOWN]:
        note(f"this would fail: {error}")
    if len(errors) > _ERRORS_SHOWN:
        note(f"{len(errors) - _ERRORS_SHOWN:,} more would fail")
    _predict(click.exceptions.Exit(ExitCode.PARTIAL))


def metadata_uri_to_plan(*, stored: bool = True) -> str:
    """Return `metadata_uri_to_change`, but let a dry run show its plan for a read-only cluster."""
    from bkctl.cli.context import metadata_uri, metadata_uri_to_change

    with precondition():
        return metadata_uri_to_change(stored=stored)
    return metadata_uri()


def check_cluster(uri: str) -> None:
    """Fail a dry run that reads nothing else if the cluster is missing or unreachable."""
    from bkctl.cli.run_admin import run_on_store

    if is_dry_run():
        run_on_store(uri, lambda store: store.registration.writable())


def require_files_writable(directories: "BookieDirectories") -> None:
    """Raise RefusedError with --read-only, or if the files belong to a protected cluster."""
    from bkctl.cli.cluster_check import require_unprotected_directories

    require_changes_allowed()
    require_unprotected_directories(directories.all_directories())


def check_offline_change(directories: "BookieDirectories", *, allow_offline: bool = False) -> None:
    """Fail a dry run if a bookie's files may not be changed now, for example because it is running."""
    from bkctl.offline.repair.preconditions import require_unused

    if is_dry_run():
        with precondition():
            require_files_writable(directories)
            require_unused(directories, allow_offline=allow_offline)
