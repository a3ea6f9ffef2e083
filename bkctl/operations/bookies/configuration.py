"""Replaces a bookie's configuration file."""

import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

from bkctl.config.bookie import BookieSettings, load_bookie_settings
from bkctl.errors import BadInputError
from bkctl.runtime.files import replace_file


def replace_configuration(conf: Path, new: bytes, confirm: Callable[[list[str]], None]) -> None:
    """Replace the file if a bookie can read `new`. `confirm` receives its new dangers, and may raise."""
    file = conf.resolve()
    if not os.access(file.parent, os.W_OK):
        raise BadInputError(
            f"cannot replace {conf}, because {file.parent} is not writable: run the command as its owner,"
            " or as root"
        )

    def check(name: Path) -> None:
        try:
            settings = load_bookie_settings(name, {})
        except BadInputError as error:
            reason = str(error).replace(str(name), str(conf))
            raise BadInputError(f"{conf} stays as it is: {reason}") from error
        confirm(list(_new_findings(file, settings)))
        shutil.copystat(file, name)
        owner = file.stat()
        try:
            os.chown(name, owner.st_uid, owner.st_gid)
        except PermissionError as error:
            raise BadInputError(
                f"{conf} belongs to another user: run the command as that user, or as root"
            ) from error

    replace_file(file, new, check=check)


def _new_findings(file: Path, settings: BookieSettings) -> Iterator[str]:
    """Return the dangerous settings that the file did not have before."""
    from bkctl.doctor.configuration import check_configuration
    from bkctl.doctor.configuration_file import check_file

    known = {each.subject for each in check_file(file)}
    for each in check_configuration(settings):
        if each.name in ("danger", "threshold", "conflict") and each.subject not in known:
            yield f"{each.subject}: {each.detail}"
