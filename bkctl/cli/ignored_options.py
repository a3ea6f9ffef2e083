"""Determines which options of a command line have no effect, and why.

Options are named by their long spelling, and arguments by their placeholder. If the answer depends on a value
or on the cluster, the command calls `option_warnings.warn_ignored` itself.
"""

from collections.abc import Collection, Iterator
from typing import NamedTuple

from bkctl.cli.traits import Traits

OUTPUT = ("--output", "--columns", "--sort", "--filter", "--limit", "--no-headers", "--query", "--color")
_SELECTION = ("--context", "--metadata-uri", "--proxy-url", "--read-migrated")
_CLUSTER = (*_SELECTION, "--conf")


class Rule(NamedTuple):
    """The `options` of the `commands` have no effect `beside` certain options, or `without` them.

    If the rule names neither, they never have one, and are accepted only for compatibility.
    """

    commands: tuple[str, ...]
    options: tuple[str, ...]
    beside: tuple[str, ...] = ()
    without: tuple[str, ...] = ()


_READERS = ("ledger read", "ledger tail", "log read", "log tail")
_BOOKIE_CALLS = (
    "bookie flush", "bookie log-level", "bookie ping", "bookie readonly", "gc pause", "gc release",
    "gc resume", "gc run", "scrub pause", "scrub resume", "scrub start", "bookie config reload",
)  # fmt: skip
_GENERATORS = tuple(
    f"generate {name}" for name in ("alerts", "compose", "grafana", "image", "k8s", "systemd")
)
_HEALTH_CHECK = ("--detail", "--format", "--mute", "--unmute", "--no-ledgers", *_CLUSTER)

RULES = (
    Rule(_BOOKIE_CALLS, ("--all",), beside=("BOOKIE",)),
    Rule(_GENERATORS, OUTPUT, without=("--to",)),
    Rule(_READERS, ("--entry-per",), without=("--raw",)),
    Rule(
        ("bench bookie", "bench journal", "bench tail", "bench write"), ("--seconds",), beside=("--entries",)
    ),
    Rule(("bench read",), ("--batch",), beside=("--random",)),
    Rule(("bookie config get",), _SELECTION, without=("--bookie",)),
    Rule(("bookie du",), _SELECTION, beside=("--no-metadata",)),
    Rule(("bookie recover",), ("--grace",), beside=("--skip-open",)),
    Rule(("cluster down", "cookie show"), _CLUSTER, beside=("--dir",)),
    Rule(("cluster status",), ("--refresh",), without=("--watch",)),
    Rule(("cluster wait-healthy",), ("--allow-warnings",), beside=("--code",)),
    Rule(("context show",), _CLUSTER, beside=("NAME",)),
    Rule(("entrylog extract",), ("--digest", "--password-file"), beside=("--whole",)),
    Rule(("events",), ("--refresh",), without=("--follow",)),
    Rule(("events", "top"), _CLUSTER, beside=("--replay",)),
    Rule(("health",), _HEALTH_CHECK, beside=("--codes", "--explain")),
    Rule(("health",), ("--codes",), beside=("--explain",)),
    Rule(("health",), ("--detail",), beside=("--format",)),
    Rule(("index show",), ("--master-key",), beside=("--entries",)),
    Rule(("ledger tail",), ("-n",), beside=("--from",)),
    Rule(("ledger verify",), ("--seed",), without=("--sample",)),
    Rule(("ledger write", "log write"), OUTPUT, beside=("--ids",)),
    Rule(("log tail",), ("-n",), beside=("--from", "--txid", "--since")),
    Rule(("log truncate",), ("--unread-too",), without=("--older-than",)),
    Rule(("log write",), ("--wait",), beside=("--take-over",)),
    Rule(("man",), ("--no-headers", "--query")),
    Rule(("man",), ("COMMAND",), beside=("--to",)),
    Rule(("metadata diff",), _CLUSTER, beside=("LATER",)),
    Rule(("metadata verify",), _CLUSTER, beside=("BACKUP",)),
    Rule(("top",), ("--host", "--port"), without=("--web",)),
    Rule(("top",), ("--refresh", "--screen", "--allow-remote"), beside=("--once",)),
    Rule(("undo list",), _CLUSTER, beside=("--all",)),
    Rule(("shell bookieformat", "shell metaformat"), ("--force",), without=("--nonInteractive",)),
    Rule(
        ("shell bookiesanity",),
        ("--entries",),
        beside=("--output", "--columns", "--sort", "--filter", "--limit"),
    ),
    Rule(("shell ledgermetadata",), ("-restorefromfile",), beside=("-dumptofile",)),
    Rule(("shell ledgermetadata",), ("-update",), without=("-restorefromfile",)),
    Rule(("shell ledgermetadata",), OUTPUT, beside=("-dumptofile", "-restorefromfile")),
    Rule(("shell listbookies",), ("--hostnames",)),
    Rule(("shell listunderreplicated",), OUTPUT, beside=("--excludingmissingreplica",)),
    Rule(("shell readledger",), OUTPUT, beside=("--bookie",)),
    Rule(("shell updateBookieInLedger", "shell updateledgers"), ("--maxOutstandingReads", "--printprogress")),
    Rule(("shell updatecookie",), OUTPUT, without=("--expandstorage",)),
)

# These commands use some global options that their traits exclude.
_ALSO_USED = {
    "cluster up": ("--context",),
    "repl": ("--output", "--color", "--timeout", "--yes"),
}


def find_ignored(command: str, traits: Traits, given: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yield the options that have no effect in combination with those `given`, each with the reason."""
    if traits.watch and "--watch" not in given:
        yield "--refresh", "without --watch"
    for rule in RULES:
        if command not in rule.commands:
            continue
        if not (rule.beside or rule.without):
            yield from ((option, f"on '{command}'") for option in rule.options)
        elif conflicting := [name for name in rule.beside if name in given]:
            yield from ((option, f"with {conflicting[0]}") for option in rule.options)
        elif rule.without and not any(name in given for name in rule.without):
            yield from ((option, f"without {' or '.join(rule.without)}") for option in rule.options)


def why_inapplicable(command: str, traits: Traits, option: str) -> str | None:
    """Return why a global option never has an effect on the command, or None if it may have one.

    --no-input and --read-only are guarantees, which a command also meets if it never prompts or changes.
    """
    if option in _ALSO_USED.get(command, ()):
        return None
    if option in OUTPUT:
        return None if traits.rows else "prints no rows"
    if traits.applies(option):
        return None
    if option in _CLUSTER:
        return "uses no existing cluster"
    if option == "--timeout":
        return "has no time limit"
    if option == "--yes" and not traits.changes:  # every change may ask after a warning
        return "never asks for confirmation"
    if option == "--read-only" and traits.changes:
        return "changes only local files"
    return None
