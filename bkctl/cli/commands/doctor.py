"""`bkctl doctor`: checks a machine before a bookie starts on it or while it runs."""

import dataclasses
import socket
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.app import single_command
from bkctl.cli.context import metadata_store, metadata_uri
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import global_options
from bkctl.cli.progress import progress
from bkctl.cli.render import Column, Row, emit, print_line
from bkctl.cli.rows.options import has_row_options
from bkctl.cli.shared.bookie_options import BookieOptions
from bkctl.cli.shared.symbols import status_symbol
from bkctl.doctor.check import Check, CheckArea, CheckState
from bkctl.errors import BadInputError, BkctlError, BookieStartError, NotFoundError
from bkctl.operations.bookies.control import resolve_own_bookie_id
from bkctl.runtime.paths import is_regular_file
from bkctl.runtime.text import count_of, one_line, strip_bookie_prefix
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.client.transport.channel import BookieChannel
    from bkctl.config.bookie import BookieSettings
    from bkctl.config.security import AccessSettings
    from bkctl.doctor.network import NetworkFacts
    from bkctl.metadata.registration import RegistrationClient

app = single_command()

_OF_ANY_MACHINE = (CheckArea.TIME, CheckArea.TLS)  # the other areas need a bookie's directories and settings


_COLUMNS = [
    Column("area"),
    Column("check"),
    Column("state"),
    Column("subject"),
    Column("detail"),
    Column("fix"),
]


@app.command("doctor")
def doctor(
    areas: Annotated[
        list[CheckArea] | None,
        typer.Argument(
            metavar="[disk|net|time|conf|cookie|limits|tls]...", help="Areas to check. Default: all."
        ),
    ] = None,
    *,
    local: BookieOptions,
) -> None:
    """Check this machine and a bookie's configuration: `bkctl doctor -c conf/bk_server.conf`.

    `bkctl doctor disk cookie -c conf/bk_server.conf -o json`

    `bkctl doctor tls -C prod`

    The command accepts the configuration options of `bookie start` and changes nothing. The areas are disk
    (free space, sync latency, mounts), net (address, port, reachability), time, conf (keys, dangerous
    values), cookie (configuration, directories, metadata store), limits (files, memory, CPU) and tls (keys,
    certificates, and what each bookie offers; without -c, for the context's client). Each problem is reported
    with a fix.

    If you name the area disk, the command also measures the bandwidth and IOPS of each directory, for about
    two seconds with a temporary file of up to 128 MiB. The test is lighter beside a running bookie.

    Exit code 0: no problems; 11: warnings only; 10: a problem.
    """
    wanted = list(dict.fromkeys(areas or list(CheckArea)))
    of_bookie = [
        area for area in wanted if area not in _OF_ANY_MACHINE or (area is CheckArea.TLS and local.conf)
    ]
    if of_bookie and local.conf is None and not (local.journals and local.ledgers):
        raise BadInputError(f"which bookie? {of_bookie[0]} needs -c FILE, or -j DIR and -l DIR")
    found: list[Check] = []
    loaded: BookieSettings | None = None
    if of_bookie:
        _check_readable(local.conf)
        try:
            loaded = local.load(without_metadata=True)
        except NotFoundError:
            raise
        except BadInputError as error:
            if local.conf is None:
                raise
            found += _unusable(str(local.conf), str(error), wanted)
    found += _all_checks(wanted, loaded, _Run(measures_speed=bool(areas)))
    if CheckArea.TLS in wanted and (loaded is not None or local.conf is None):
        found += _tls(loaded, asked=areas is not None)
    found.sort(key=lambda check: list(CheckArea).index(check.area))
    _show(found)
    states = {check.state for check in found}
    if CheckState.PROBLEM in states:
        raise typer.Exit(ExitCode.UNHEALTHY)
    if CheckState.WARNING in states:
        raise typer.Exit(ExitCode.DEGRADED)


def _check_readable(conf: Path | None) -> None:
    """Raise BadInputError for a missing file, which is a usage error and not a finding."""
    if conf is not None and not is_regular_file(conf):
        raise BadInputError(f"configuration {conf}: no such file; give a readable file with -c")


def _unusable(conf: str, error: str, wanted: list[CheckArea]) -> list[Check]:
    from bkctl.doctor.configuration import unusable_configuration

    rest = [area for area in wanted if area not in (*_OF_ANY_MACHINE, CheckArea.CONF)]
    detail = "the configuration does not load"
    return [unusable_configuration(conf, error)] + [
        Check(area, "settings", CheckState.UNKNOWN, conf, detail) for area in rest
    ]


def _all_checks(wanted: list[CheckArea], settings: "BookieSettings | None", asked: "_Run") -> list[Check]:
    from bkctl.doctor import clock

    found: list[Check] = []
    if CheckArea.TIME in wanted:
        found += clock.check_clock(clock.clock_facts())
    if settings is not None:
        for area, check in _OF_A_BOOKIE.items():
            if area in wanted:
                found += check(settings, asked)
    return found


@dataclasses.dataclass(slots=True)
class _Run:
    """The state that the areas share, so that an unreachable metadata store causes only one wait."""

    measures_speed: bool
    metadata_unreachable: bool = False


def _disk(settings: "BookieSettings", asked: _Run) -> list[Check]:
    from bkctl.doctor import disk
    from bkctl.doctor.disk_speed import check_speeds
    from bkctl.doctor.ledger_storage import check_indexes, check_states, check_storage

    usable, states = check_states(settings)
    states += _working_directory(usable, asked)
    if any(check.name == "working_directory" and check.state is CheckState.PROBLEM for check in states):
        return states  # the other checks would measure a disk that the bookie does not use
    in_use = bool(_users(settings))
    if not in_use:  # a running bookie changes its indexes, and has opened them
        states += check_indexes(usable)
    directories = disk.directory_facts(usable)
    found = states + disk.check_disks(directories, usable) + check_storage(usable)
    if asked.measures_speed:
        with progress("measuring disks", len(directories)) as update:
            found += check_speeds(directories, usable, in_use=in_use, on_progress=update)
    return found


def _working_directory(settings: "BookieSettings", asked: _Run) -> list[Check]:
    from bkctl.cli.shared.cookie_lookup import fetch_cookie
    from bkctl.config.relative import find_unused
    from bkctl.doctor.cookies import check_unused

    bookie_id = _own_id(settings)
    if (unused := find_unused(settings, bookie_id)) is None:
        return []
    stored = None
    if bookie_id and not (unused.home or asked.metadata_unreachable):
        stored, _ = run(fetch_cookie(settings.metadata_uri, bookie_id))
    return [check_unused(unused, stored)]


def _own_id(settings: "BookieSettings") -> str:
    try:
        return str(resolve_own_bookie_id(settings))
    except BadInputError, BookieStartError:  # the other checks report it with its reason
        return ""


def _conf(settings: "BookieSettings", _asked: _Run) -> list[Check]:
    from bkctl.doctor.configuration import check_collection_pace, check_configuration, check_rejected_clients
    from bkctl.doctor.embedded_store import check_store, store_facts

    store = store_facts(settings)
    found = check_configuration(settings) + check_collection_pace(settings) + check_rejected_clients(settings)
    return found + ([] if store is None else check_store(store))


def _limits(settings: "BookieSettings", _asked: _Run) -> list[Check]:
    from bkctl.doctor import limits

    pids = _users(settings).values()
    return limits.check_limits(limits.limit_facts(settings, next(iter(pids), None)), settings)


def _net(settings: "BookieSettings", asked: _Run) -> list[Check]:
    from bkctl.doctor import network

    bookie_id = _own_id(settings)
    facts = network.network_facts(settings, bookie_id, _users(settings))
    if bookie_id and settings.metadata_uri:
        facts = run(_registered(settings.metadata_uri, facts))
        asked.metadata_unreachable = bool(facts.metadata_error)
    return network.check_network(facts, settings)


async def _registered(uri: str, facts: "NetworkFacts") -> "NetworkFacts":
    """Add the bookie's registration to the facts, and whether the bookie responds at that address."""
    from bkctl.client.factory import temporary_pool
    from bkctl.operations.bookies.probe import require_response

    bookie_id = BookieId(facts.bookie_id)
    try:
        async with metadata_store(uri) as store:
            registered = (await store.registration.sets()).registered
            facts = dataclasses.replace(facts, metadata_error="")
            if bookie_id not in registered:
                return dataclasses.replace(facts, registered="")
            address = await store.registration.resolve(bookie_id)
            facts = dataclasses.replace(facts, registered=str(address), answer_error="")
            async with temporary_pool(store.registration.locate, 3_000) as pool:
                try:
                    await require_response(pool.channel(bookie_id))
                except BkctlError as error:
                    return dataclasses.replace(facts, answer_error=strip_bookie_prefix(str(error), bookie_id))
    except BkctlError as error:
        return dataclasses.replace(facts, metadata_error=str(error))
    return facts


def _cookie(settings: "BookieSettings", asked: _Run) -> list[Check]:
    from bkctl.cli.shared.cookie_lookup import fetch_cookie
    from bkctl.config.bookie import configured_cookie
    from bkctl.config.relative import find_unused
    from bkctl.doctor.cookies import check_cookies
    from bkctl.doctor.ledger_storage import check_states
    from bkctl.offline.cookies import compare_cookies, version_source

    try:
        bookie_id = str(resolve_own_bookie_id(settings))
    except (BadInputError, BookieStartError) as error:
        return [Check(CheckArea.COOKIE, "cookie", CheckState.UNKNOWN, "bookie id", str(error))]
    stored, instance_id = None, None
    if not asked.metadata_unreachable:
        stored, instance_id = run(fetch_cookie(settings.metadata_uri, bookie_id))
    usable, _ = check_states(settings)
    names = [*usable.journal_directories, *usable.ledger_directories, *usable.index_directories]
    try:
        sources = {name: version_source(name) for name in dict.fromkeys(names)}
    except OSError as error:
        detail = f"{error.filename}: {error.strerror}"
        fix = "run it as the bookie's user, or as root"
        return [Check(CheckArea.COOKIE, "cookie", CheckState.UNKNOWN, bookie_id, detail, fix)]
    unused = find_unused(usable, bookie_id)
    found = compare_cookies(configured_cookie(settings, bookie_id, instance_id), stored, sources, unused)
    return check_cookies(found, bookie_id, asked=stored is not None)


def _tls(loaded: "BookieSettings | None", *, asked: bool) -> list[Check]:
    """Check TLS for a bookie, or for the context's client if `loaded` is None.

    Disabled TLS is reported only if the user `asked` for this area, together with the bookies that reject
    such a client.
    """
    from bkctl.client.factory import configure_process
    from bkctl.client.transport.handshake import process_tls_context
    from bkctl.security.credentials import process_access
    from bkctl.security.presented import other_key_stores

    settings: AccessSettings | None
    if loaded is None:
        uri, host = metadata_uri(), ""
        settings = process_access() if process_tls_context() else None
    else:
        uri, host = loaded.metadata_uri, loaded.advertised_address or _own_host(loaded)
        settings = loaded if loaded.tls else None
    access = loaded or process_access()
    if settings is None and not asked and not (access and other_key_stores(access)):
        return []
    from bkctl.doctor import tls

    now_ms = time.time() * 1000
    others = list(tls.check_other_certificates(access, now_ms)) if access else []
    if settings is None and not asked:
        return others

    async def check_plaintext(channel: "BookieChannel", _registration: "RegistrationClient") -> list[Check]:
        return [await tls.check_plaintext(channel, as_bookie=loaded is not None)]

    async def check_offer(channel: "BookieChannel", registration: "RegistrationClient") -> list[Check]:
        return tls.check_offer(await tls.probe_tls(channel, registration), now_ms)

    if settings is None:
        disabled = tls.check_tls_disabled("bk_server.conf" if loaded else "the context")
        if not uri or any(check.name == "files" for check in others):
            return [disabled, *others]
        if loaded is not None:
            configure_process(loaded)  # for its SASL credentials
        return [disabled, *others, *run(_check_bookies(uri, check_plaintext))]
    found = list(tls.check_files(settings, now_ms, host))
    found += [check for check in others if check not in found]
    if uri and not any(check.name == "files" for check in found):
        configure_process(settings)
        found += run(_check_bookies(uri, check_offer))
    return found


def _own_host(settings: "BookieSettings") -> str:
    from bkctl.server.advertised_address import detect_host

    try:
        return detect_host(settings)
    except BookieStartError:  # the net area reports the cause
        return socket.gethostname()


async def _check_bookies(
    uri: str, check_bookie: Callable[["BookieChannel", "RegistrationClient"], Awaitable[list[Check]]]
) -> list[Check]:
    """Run a check on each registered bookie."""
    from bkctl.client.bookkeeper import client_over
    from bkctl.client.factory import temporary_pool
    from bkctl.client.reachability import probe_bookies
    from bkctl.operations.bookies.common import measured_at_once
    from bkctl.runtime.tasks import map_concurrently

    try:
        async with metadata_store(uri) as store, temporary_pool(store.registration.locate, 3_000) as pool:
            bookies = (await store.registration.sets()).registered
            checks = await map_concurrently(
                lambda each: check_bookie(pool.channel(each), store.registration),
                sorted(bookies),
                measured_at_once(store),
            )
            if not any(check.state is CheckState.OK for found in checks for check in found):
                async with client_over(store) as client:
                    if unreachable := await probe_bookies(client):
                        return [
                            Check(CheckArea.TLS, "offer", CheckState.PROBLEM, "bookies", str(unreachable))
                        ]
    except BkctlError as error:
        return [Check(CheckArea.TLS, "offer", CheckState.UNKNOWN, "bookies", str(error))]
    return [check for found in checks for check in found]


_OF_A_BOOKIE: dict[CheckArea, Callable[["BookieSettings", _Run], list[Check]]] = {  # in this order
    CheckArea.DISK: _disk,
    CheckArea.NET: _net,
    CheckArea.CONF: _conf,
    CheckArea.COOKIE: _cookie,
    CheckArea.LIMITS: _limits,
}


def _users(settings: "BookieSettings") -> dict[Path, int]:
    """Return the processes that use the directories, and skip missing or unreadable directories."""
    from bkctl.config.bookie import directories_by_key
    from bkctl.config.relative import find_unused
    from bkctl.offline.directories import BookieDirectories

    # From the wrong working directory, a running bookie must not appear as another process on its port.
    unused = find_unused(settings) and find_unused(settings, _own_id(settings))
    home = (unused and unused.home) or Path()
    try:
        directories = BookieDirectories.of(
            *([str(home / name) for name in names] for names in directories_by_key(settings).values())
        )
    except NotFoundError, OSError:
        return {}
    return directories.processes()


def _show(found: list[Check]) -> None:
    if global_options().output is not None or has_row_options():
        emit("DoctorCheckList", map(_row, found), _COLUMNS)
        return
    for check in found:
        print_line(
            f"{status_symbol(check.state.value)} {one_line(f'{check.area}: {check.subject}: {check.detail}')}"
        )
        if check.fix is not None and check.state not in (CheckState.OK, CheckState.INFO):
            print_line(one_line(f"    {check.fix}"))
    counts = Counter(check.state for check in found)
    said = [f"{counts[state]} {state}" for state in CheckState if counts[state]]
    print_line(f"{count_of(len(found), 'check')}: {', '.join(said)}")


def _row(check: Check) -> Row:
    return {
        "area": check.area.value,
        "check": check.name,
        "state": check.state.value,
        "subject": check.subject,
        "detail": check.detail,
        "fix": check.fix,
    }
