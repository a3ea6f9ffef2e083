"""Resolves the aliases of commands, and suggests a command for an unknown word."""

from collections.abc import Collection, Sequence

_LIST = ("list", "ls")
_SHOW = ("show", "describe", "get", "info", "inspect")
_SYNONYMS = (
    _LIST,
    _SHOW,
    ("delete", "rm", "remove", "del"),
    ("create", "add", "new"),
    ("read", "cat"),
    ("verify", "check"),
    ("on", "enable"),
    ("off", "disable"),
)
_GROUP_ALIASES = {
    "": {"stream": "log", "streams": "log", "ledgers": "ledger", "bookies": "bookie"},
    "rack": dict.fromkeys(_LIST, "show"),
}
_RELATED = {  # not equivalent, so only suggested
    "status": ("show", "list"),
    "close": ("recover",),
    **dict.fromkeys(("delete", "rm", "remove"), ("decommission",)),
    **dict.fromkeys((*_LIST, *_SHOW), ("status", "list", "show")),
}
_EQUIVALENTS = {  # the commands that users of similar tools mean
    ("bookie maintenance",): ("bookie drain", "drain", "maintenance", "cluster maintenance"),
    ("bookie maintenance stop",): ("bookie undrain",),
    ("bookie readonly",): ("bookie cordon", "bookie uncordon", "cordon", "uncordon"),
    ("bookie ok-to-stop", "bookie maintenance start", "cluster bookie stop"): (
        "bookie stop",
        "bookie shutdown",
    ),
    ("cluster up", "cluster bookie start"): ("cluster start",),
    ("cluster up", "cluster init"): ("cluster bootstrap", "cluster setup", "bootstrap", "setup"),
    ("cluster down", "cluster bookie stop"): ("cluster stop",),
    ("cluster bookie kill",): ("bookie kill", "cluster kill"),
    ("cluster bookie add",): ("cluster add", "cluster scale"),
    ("cluster bookie logs",): ("bookie logs", "bookie log", "cluster logs", "cluster log"),
    ("cluster rolling-restart",): ("bookie restart", "bookie reboot", "cluster restart", "restart"),
    ("disk offline", "disk online"): ("disk replace", "disk swap"),
    ("disk offline",): ("disk drain", "disk remove"),
    ("bookie expand",): ("disk add",),
    ("gc run",): ("gc start", "gc trigger", "gc compact", "bookie compact"),
    ("gc pause",): ("gc stop", "gc suspend"),
    ("scrub start",): ("scrub run", "scrub trigger"),
    ("scrub pause",): ("scrub stop", "scrub cancel"),
    ("autorecovery off",): ("autorecovery stop", "autorecovery pause"),
    ("autorecovery on",): ("autorecovery resume",),
    ("ledger write",): ("ledger append", "ledger put", "ledger produce", "ledger send"),
    ("ledger tail",): ("ledger follow", "ledger consume"),
    ("log write",): ("log append", "log put", "log produce", "log publish", "log send"),
    ("log tail",): ("log follow", "log consume", "log subscribe"),
    ("metadata backup",): ("cluster backup",),
}
_REMARKS = dict.fromkeys(  # for wishes that no command fulfils
    ("bookie stop", "bookie shutdown"), "a bookie stops gracefully on Ctrl-C or SIGTERM"
)
_READING = (
    *_LIST, *_SHOW, "status", "state", "stat", "stats", "read", "cat", "view", "verify", "check", "count",
    "find", "search", "dump", "print", "tail", "watch", "diff", "test", "report", "replicas", "auditor",
    "export", "repl", "top",
)  # fmt: skip
_SIMILAR, _SIMILAR_IF_CHANGING = 0.5, 0.78


def resolve_alias(group: str, word: str, names: Collection[str]) -> str:
    """Return the command among `names` that `word` stands for in `group`, or else `word`."""
    if word in names:
        return word
    synonyms = next((family for family in _SYNONYMS if word in family), ())
    return _GROUP_ALIASES.get(group, {}).get(word) or next((name for name in synonyms if name in names), word)


def aliases_in(group: str, names: Collection[str]) -> dict[str, str]:
    """Return the command among `names` for each alias that `group` accepts."""
    words = [*(word for family in _SYNONYMS for word in family), *_GROUP_ALIASES.get(group, ())]
    return {word: name for word in words if (name := resolve_alias(group, word, names)) != word}


def equivalents_of(line: str) -> tuple[str, ...]:
    """Return the commands that do what the unknown command `line` asks for."""
    return next((meant for meant, lines in _EQUIVALENTS.items() if line in lines), ())


def remark_on(line: str) -> str:
    """Return how to do without a command what the unknown command `line` asks for, or ""."""
    return _REMARKS.get(line, "")


def suggest(word: str, names: Sequence[str], changing: Collection[str]) -> str | None:
    """Return the command among `names` that `word` probably means.

    A command in `changing` is suggested only if `word` resembles it more than it resembles any reading verb.
    """
    from difflib import SequenceMatcher

    def similarity(name: str) -> float:
        return SequenceMatcher(None, name, word[:100]).ratio()

    if related := next((name for name in _RELATED.get(word, ()) if name in names), None):
        return related
    threshold = max(_SIMILAR_IF_CHANGING, *map(similarity, _READING))
    close = [
        name
        for name in names
        if (similarity(name) > threshold if name in changing else similarity(name) >= _SIMILAR)
    ]
    return max(close, key=similarity, default=None)
