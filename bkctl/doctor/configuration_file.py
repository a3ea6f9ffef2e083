"""Checks a bookie's configuration file, with its includes and the files of the host's other bookies."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import fields
from itertools import combinations, product
from pathlib import Path

from bkctl.config import file as config_file
from bkctl.config.bookie import SECRETS, SETTINGS, BookieSettings, load_bookie_settings
from bkctl.config.fields import HIDDEN
from bkctl.doctor.check import Check, CheckArea, CheckState
from bkctl.doctor.configuration import check_configuration, unusable_configuration
from bkctl.doctor.conflicts import conflict, listeners
from bkctl.errors import BadInputError
from bkctl.formats.properties import INCLUDES
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import is_regular_file

_LISTS = {
    each.metadata["key"] for each in fields(BookieSettings) if each.metadata and type(each.default) is tuple
}
_CUMULATIVE = {*_LISTS, *INCLUDES, *config_file.ALIASES, "zkServers"}
_HOSTED_FILES = "bookie-*.conf"  # as `generate systemd --data` names them


def check_file(conf: Path, default_uri: str = "") -> list[Check]:
    """Return one result for each problem, or a single OK result.

    `default_uri` applies if the file names no cluster. Raises BadInputError if the file is unreadable.
    """
    values = config_file.read(conf)
    hosted = _hosted_bookies(conf, values)
    found = [*_repeated_keys(values), *_shared_ports(conf, hosted)]
    try:
        settings = load_bookie_settings(conf, {})
        if default_uri and not settings.metadata_uri:
            settings = load_bookie_settings(conf, {"metadataServiceUri": default_uri})
        found += check_configuration(settings)
    except BadInputError as error:
        found.append(unusable_configuration(str(conf), str(error)))
    if hosted and conf.name not in hosted:  # the files that include it name the directories
        found = [each for each in found if each.name != "directories"]
    return [each for each in found if each.state is not CheckState.OK] or found


def _repeated_keys(values: config_file.ConfigValues) -> Iterator[Check]:
    """Report lines that change nothing, except those that an including file overrides."""
    for key, lines in values.assignments.items():
        if key in _CUMULATIVE or (ignored := values.ignored_line(key)) is None:
            continue
        first, where = next((line for line in lines if line[0]), lines[0])
        value, other = ignored
        shown = first if key in SETTINGS and key not in SECRETS else HIDDEN  # an unknown key may be a secret
        detail = f"{other} changes nothing: the first value counts, {shown} in {where}"
        is_late = value and values.depth(other) < values.depth(where)
        fix = f"remove {other}{', or move it above the include' if is_late else ''}"
        yield Check(CheckArea.CONF, "twice", CheckState.WARNING, key, detail, fix)


def _hosted_bookies(conf: Path, values: config_file.ConfigValues) -> dict[str, BookieSettings]:
    """Return the settings of the bookies that share a file with `conf`, by the names of their files."""
    files, hosted = {Path(each).resolve() for each in values.depths}, {}
    for path in sorted(conf.parent.glob(_HOSTED_FILES)):
        with suppress(BadInputError):  # the check of that file reports it
            if is_regular_file(path) and any(
                Path(each).resolve() in files for each in config_file.read(path).depths
            ):
                hosted[path.name] = load_bookie_settings(path, {})
    return hosted


def _shared_ports(conf: Path, hosted: Mapping[str, BookieSettings]) -> Iterator[Check]:
    """Compare the ports of the `hosted` bookies that declare the same host."""
    for (name, settings), (other_name, other_settings) in combinations(hosted.items(), 2):
        is_affected = conf.name not in hosted or conf.name in (name, other_name)
        if is_affected and settings.host and settings.host == other_settings.host:
            for one, other in product(listeners(settings), listeners(other_settings)):
                if one.collides_with(other):
                    detail = f"{one.key} of {name} and {other.key} of {other_name} are both {one.port}"
                    yield conflict(
                        one.key, detail, f"choose distant ports, and run {Command('generate systemd')} again"
                    )
