"""Translates the flags of `bookkeeper bookie` into options of `bkctl bookie start`.

The Java parser accepts one or two hyphens before both short and long names.

Source: upstream server.Main.
"""

from collections import deque
from collections.abc import Sequence
from pathlib import Path

import click

_SWITCHES = {
    "withAutoRecovery": ("--set", "autoRecoveryDaemonEnabled=true"),
    "r": ("--force-read-only",),
    "readOnly": ("--force-read-only",),
}
_SERVERS, _ROOT, _HTTP_PORT = "-z", "-m", "-hp"
_WITH_VALUE = {
    name: option
    for option, names in {
        "-c": ("c", "conf"),
        "-p": ("p", "bookieport"),
        "-j": ("j", "journal"),
        "-l": ("l", "ledgerdirs"),
        "-i": ("i", "indexdirs"),
        _SERVERS: ("z", "zkserver"),
        _ROOT: ("m", "zkledgerpath"),
        _HTTP_PORT: ("hp", "httpport"),
    }.items()
    for name in names
}
_WITH_SEVERAL_VALUES = ("-l", "-i")


def translate(words: Sequence[str], ctx: click.Context) -> list[str]:
    """Replace the Java flags in `words`. The value of one of the command's own options is never a flag.

    Raises click.UsageError if a flag lacks its value, and BadInputError if the configuration is unreadable.
    """
    own_with_value = {
        spelling
        for option in ctx.command.get_params(ctx)
        if isinstance(option, click.Option) and not (option.is_flag or option.count)
        for spelling in option.opts
    }
    rest = deque(words)
    found: list[str] = []
    values: dict[str, str] = {}
    while rest:
        word = rest.popleft()
        name = word.removeprefix("-").removeprefix("-") if word.startswith("-") else ""
        if name in _SWITCHES:
            found += _SWITCHES[name]
        elif option := _WITH_VALUE.get(name):
            if not rest or (option == _ROOT and not rest[0].strip()):  # the URI would hide an empty root
                raise click.UsageError(f"option '{word}' requires an argument", ctx)
            values[option] = value = rest.popleft()
            if option == _HTTP_PORT:
                found += ["--set", f"httpServerPort={value}"]
            elif option not in (_SERVERS, _ROOT):
                found += [option, value]
            while option in _WITH_SEVERAL_VALUES and rest and not rest[0].startswith("-"):
                found += [option, rest.popleft()]
        else:
            found.append(word)
            if word in own_with_value and rest:
                found.append(rest.popleft())
    if _SERVERS in values or _ROOT in values:
        found += ["--set", f"metadataServiceUri={_metadata_uri(values, ctx)}"]
    return found


def _metadata_uri(values: dict[str, str], ctx: click.Context) -> str:
    """Return the URI for -z and -m. As upstream, they ignore metadataServiceUri and zkLedgersRootPath."""
    from bkctl.config import file as config_file
    from bkctl.formats.service_uri import DEFAULT_ROOT, from_zk_servers

    servers = values.get(_SERVERS)
    if servers is None and "-c" in values:
        servers = config_file.read(Path(values["-c"])).text("zkServers", whole=True)[0]
    if not servers:
        raise click.UsageError("no ZooKeeper servers specified; use -z HOST:PORT, or set zkServers", ctx)
    return from_zk_servers(servers, values.get(_ROOT, DEFAULT_ROOT))
