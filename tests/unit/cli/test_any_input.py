"""No filter, argument or configuration file causes a traceback, or takes more than linear time."""

import contextlib
import json
import random
from pathlib import Path

import pytest

from bkctl.cli import arguments
from bkctl.cli.exit_codes import ExitCode
from bkctl.client.config_check import warnings_of_file
from bkctl.config import contexts
from bkctl.config.bookie import SETTINGS, load_bookie_settings
from bkctl.errors import BadInputError, BkctlError
from bkctl.filters import conditions, quantities, search
from bkctl.filters.values import ValueType
from bkctl.formats import properties, rack_map, service_uri, shell_words
from bkctl.runtime.redaction import redact
from bkctl.security import credentials, jaas, permissions, tokens
from tests.support.cpu_limit import cpu_limit

pytestmark = pytest.mark.slow

NOW_MS = 1_800_000_000_000
LIMIT_S = 10  # the long inputs need less than a second, and minutes if they are parsed in quadratic time
LONG = 200_000
ROW = {
    "text": "a" * 40, "list": ["a"], "flag": True, "number": 1, "size": 1, "ratio": 0.5, "seconds": 1.5,
    "milliseconds": 1, "time": "2026-01-31T12:00:00Z",
}  # fmt: skip
FIELDS = [conditions.Field((key,), lambda row, key=key: row[key], ValueType[key.upper()]) for key in ROW]

ODD = [" ", "\t", "\n", "\0", "\udc80", "\\", "'", '"', ",", "-", "+", ".", ":", "a", "é", "²", "٣", "İ"]
NUMBERS = ["0", "1", "9" * 19, "9" * 400, "9" * 5000, "0x", "f" * 5000, "1e308", "e999", "inf", "nan", "_"]
UNITS = [*NUMBERS, "s", "ms", "M", "w", "K", "P", "iB", "/s", "%", ",000"]
TIMES = ["2026", "9999", "0000", "0001", "-01", "-12", "-31", "W53", "T", "23:59", "Z", " UTC", "+23:59"]
URI = ["zk://", "sqlite:///", "metadata-store:", "oxia://", "zk+flat://", "h:1", "/", ";", "?", "#", "[", "]"]
URI += ["root=/", "configFilePath=", "sessionTimeoutMillis=", "&", "%00", "%ff", "@", "9" * 5000]
PROPERTIES = [
    "=",
    "\\\n",
    "\\u0000",
    "\\ud800",
    "\\u",
    "${",
    "}",
    "${a}",
    "${env:",
    ":-",
    "\na=",
    "#",
    "/",
    "~",
]
PROPERTIES += ["\ninclude=", "\nincludeoptional=", "auto", "true", *NUMBERS]
JSON = ["{", "}", "[", "]", '"a":', '"a"', "null", "1", "1e999", "9" * 5000, '"\\u0000"', '"~\\ud800"']
KEYS = [f"{key}=" for key in (*SETTINGS, "zkServers", "journalDirectory", "a")]


def filtered(text):
    conditions.parse_condition(text, FIELDS, NOW_MS)(ROW)


def searched(text):
    search.parse_filter(text, FIELDS, NOW_MS)(ROW)


def quantity(text):
    for name in ("duration_ms", "size", "byte_rate", "count_rate", "percent", "ratio"):
        with contextlib.suppress(BadInputError):
            getattr(quantities, f"parse_{name}")(text)
    quantities.parse_since(text, NOW_MS)


def written(text, path=Path("settings")):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(text.encode(errors="surrogateescape"))
    return path


def contexts_file(text):
    written(text, contexts.contexts_path())
    contexts.select_context(None, "a")


def permissions_file(text):
    permissions.permissions_of(permissions.Identity("a" * 60), permissions.parse(text, "file"))


def command_words(text):
    shell_words.split_command(text, str)


CONDITIONS = [key + operator for key in ROW for operator in ("=", ">", "~")]
CONTEXTS = [
    f'{{"contexts":{{"a":{{"metadata_uri":"memory://","{key}":' for key in ("client_conf", "read_only")
]

# Each parser has the beginnings of its inputs, and the words that follow.
PARSERS = {
    "condition": (filtered, ["", *CONDITIONS], [*UNITS, *TIMES, "=", "!", "<", "-+"]),
    "search": (searched, ["", *CONDITIONS], [*"()[]{}*?|!=", "(?", "(?i)", "(?L)", "(.*)", "{1,", *UNITS]),
    "quantity": (quantity, [""], [*UNITS, *TIMES]),
    "ledger ids": (lambda text: arguments.parse_ledger_ids([f"1{text}"]), [""], [*NUMBERS, ",000"]),
    "range": (arguments.parse_ledger_range, ["", "1:"], NUMBERS),
    "uri": (service_uri.parse, URI[:5], URI),
    "proxy": (credentials.parse_proxy, ["", "socks5://", "socks5h://u:"], URI),
    "bookie file": (lambda text: load_bookie_settings(written(text), {}), KEYS, PROPERTIES),
    "client file": (lambda text: warnings_of_file(str(written(text))), KEYS, PROPERTIES),
    "contexts": (contexts_file, ["", '{"contexts":', '{"current":', *CONTEXTS], [*JSON, "}}}"]),
    "racks": (
        lambda text: rack_map.decode_groups(text.encode(errors="surrogateescape")),
        ["", '{"default":', '{"default":{"b":', '{"default":{"b":{"rack":'],
        [*JSON, "}}", "}}}"],
    ),
    "permissions": (permissions_file, ["", "role ", "a:"], ["*", "*a", "#", ": read", "all", "\r"]),
    "tokens": (lambda text: tokens.parse(text, "file"), ["", "a:"], ["#", "a" * 16]),
    "jaas": (
        lambda text: jaas.parse(text, "file"),
        ["", "A {", 'A { b required c="'],
        ["{", "}", ";", "=", "/*", "*/", "/", "${", "${user.home}", " required ", '";};', "\\377", "1"],
    ),
    "command": (command_words, [""], ["{", "}", "..", "$", "~", "#", "|", ";", "`", "\\\n", "2>&1"]),
    "redaction": (redact, ["", "zk://"], ["://", "@", "=", "password", "eyJ", "--", "bearer "]),
}


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))


def random_inputs(name, count, seed=0):
    _, beginnings, words = PARSERS[name]
    chance = random.Random(seed)
    for _ in range(count):
        rest = (chance.choice(chance.choice([words, words, ODD])) for _ in range(chance.choice([1, 2, 3, 8])))
        yield chance.choice(beginnings) + "".join(rest)


def parse(name, text):
    with cpu_limit(LIMIT_S), contextlib.suppress(BkctlError):
        PARSERS[name][0](text)


@pytest.mark.parametrize("name", PARSERS)
def test_random_input_is_accepted_or_rejected(name):
    for text in random_inputs(name, 40 if name.endswith("file") else 300):
        parse(name, text)


def numbered(line, count):
    return "".join(line.replace("N", str(number)) for number in range(count))


LONG_INPUTS = {
    "blanks before a column": ("condition", " " * LONG + "x"),
    "blanks in a value": ("condition", "text=a" + " " * LONG + "x"),
    "signs": ("condition", "number=" + "-+" * LONG),
    "nested repetitions": ("search", "(.*)*x"),
    "many repetitions": ("search", ".*" * 20 + "x"),
    "many alternatives": ("search", "(a|.)" * 40 + "x"),
    "nested groups": ("search", "(" * 5000),
    "huge repetition": ("search", "a{" + "9" * 30 + "}"),
    "digits": ("quantity", "1" * LONG + "!"),
    "blanks in a URI": ("uri", "zk://a" + " " * LONG + "b"),
    "blanks after a comma": ("uri", "zk://a/b," + " " * LONG + "b"),
    "fragment": ("uri", "zk://" + "a" * LONG + "#"),
    "self-reference": ("bookie file", "a=${a}" + "x" * 5 * LONG + "\nbookieId=${a}"),
    "many references": ("bookie file", "a=/x\n" + "ledgerDirectories=${a}\n" * 50_000),
    "references to a long list": ("bookie file", "a=\n" * 30_000 + "ledgerDirectories=/${a}\n" * 30_000),
    "many missing includes": ("bookie file", "a=x\n" + "includeoptional=${a}\n" * 50_000),
    "many referenced keys": ("bookie file", numbered("kN=${kN}\n", 40_000)),
    "continued lines": ("client file", "a=" + ("x" * 20 + "\\\n") * 500_000),
    "wildcards": ("permissions", "*a" * 20 + "*b: read"),
    "open comments": ("jaas", "/* " * LONG),
    "open braces": ("command", "{" + "." * LONG),
    "a long word": ("redaction", "a" * LONG),
    "dashes": ("redaction", "-" * LONG),
    "colons": ("redaction", "a://" + ":" * LONG),
    "nested JSON": ("contexts", "[" * LONG),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", LONG_INPUTS)
def test_long_input_takes_linear_time(case):
    parse(*LONG_INPUTS[case])


@pytest.mark.parametrize("pattern", ["(.*)*x", ".*" * 5])
def test_a_pattern_that_could_block_top_is_rejected(pattern):
    with pytest.raises(BadInputError, match="could take too long"):
        searched(pattern)


@pytest.mark.parametrize("pattern", ["^(a|b|c)a+.*a$", r"a|\(+[*+?(]", "(?:a|b)?a{3}"])
def test_a_usual_pattern_is_accepted(pattern):
    assert search.parse_filter(pattern, FIELDS, NOW_MS)(ROW)


@pytest.mark.parametrize("command", ["bookie config lint", "doctor conf", "bookie start"])
@pytest.mark.parametrize("escape", ["\\u0000", "\\ud800"])
@pytest.mark.parametrize("key", ["journalDirectories", "tlsKeyStore", "metadataServiceUri"])
def test_an_unusable_path_is_rejected_with_its_key(bkctl, command, key, escape):
    result = bkctl(*command.split(), "-c", str(written(f"\n{key}=/a{escape}b\n")))
    assert result.code != ExitCode.DONE
    assert f"settings:2: the value of {key} contains a NUL" in result.out + result.err


def test_a_path_that_the_locale_cannot_encode_is_rejected(monkeypatch):
    monkeypatch.setattr("sys.getfilesystemencoding", lambda: "ascii")
    with pytest.raises(BadInputError, match="which the locale cannot encode"):
        load_bookie_settings(written("journalDirectories=/jöurnal"), {})


def test_an_unusable_include_is_rejected_with_its_line():
    with pytest.raises(BadInputError, match=r"settings:1: the path .* contains a NUL"):
        load_bookie_settings(written("include=a\\u0000b"), {})


def test_an_unusable_context_is_rejected(bkctl):
    context = {"metadata_uri": "memory://", "client_conf": "a\0b"}
    written(json.dumps({"contexts": {"a": context}}), contexts.contexts_path())
    assert "context 'a' contains a NUL" in bkctl("ledger", "list", "-C", "a").err


def test_two_escapes_form_one_character_as_in_java():
    assert properties.parse("a=\\ud83d\\ude00")[0].value == "\U0001f600"
