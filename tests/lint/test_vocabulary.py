"""Checks the source, the test infrastructure and the manual against the writing style in CONTRIBUTING.md."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
CHECKED_HELPERS = ("tests/sim", "tests/support", "tests/tools", "tools", "benchmarks")
CORE_PACKAGES = ("quorum", "client", "storage", "server", "metadata")

# Regular expressions for the glossary's phrases that have no legitimate use here, each with its replacement.
# Words that are wrong in only one sense, such as "copy", "take" or "place", are left to reviewers.
REJECTED = {
    "lacks? copies|(missing|lost|few|owed) copies": "under-replicated, missing replicas",
    "mend(s|ed|er|ing)?": "re-replicate, repair",
    "finished segments?": "closed segment",
    "departures?": "bookie recovery, decommissioning",
    "apache's|java's": "Apache BookKeeper, the Java client",
    "told": "reported, returned, notified",
    "turn(s|ed)? away": "reject",
    "on (its|their) way|under way": "in flight",
    "(no|make|makes|was|is|enough) room": "capacity, free space",
    "brakes?": "throttle",
    "patien(ce|t)": "timeout, deadline",
    "(stands?|stood) still": "stall",
    "parted": "partitioned",
    "(go|goes|going|went) on": "continue, resume",
    "short path": "fast path",
    "laws?": "invariant",
    "(a|is|are|was|were) damaged": "corrupt",
    "strangers?": "unauthenticated client",
    "somebody|anybody|nobody|whoever": "the name of the component that acts",
    "key tables?": "keytab",
    "in clear": "in plaintext",
    "folders?": "directory",
    "the way back": "rollback",
    "for good": "permanently",
}

# Released names, which keep their spelling.
RELEASED = {
    "store_patience_ms": "a property of ClientSettings in the Python API",
    "finished_segments": "a method of LedgerMetadata in the Python API",
    "bkctl.refuseStrangers": "a bookie setting",
    "few_copies": "a reason in the JSON of `bookie ok-to-stop`",
    "FEW_COPIES": "the enum member with that value",
    "not_told": "a state in the JSON of `ledger replicas`",
    '"nobody"': "a cause in the JSON of `pulsar why`",
    "`nobody`": "that cause, as the help and the manual quote it",
    "BookKeeperLedgersLackCopies": "a generated alert, to which users' routes and silences refer",
    "no room for the journal": "a read-only reason, which bookies send and other releases match",
    "{seed}/mending": "the name of a random stream, on which the simulator's recorded seeds depend",
}

_GAP = r"[\s#]+"  # a phrase may continue on the next line of a comment
_PHRASES = re.compile(rf"\b(?:{'|'.join(REJECTED)})\b".replace(" ", _GAP))
_WORD_BOUNDARY = re.compile(r"_|(?<=[a-z])(?=[A-Z])")

# Words with which a fragment or a note about a parameter begins, but never a summary.
_FRAGMENT = re.compile(
    r"(Raises|Returns|Yields|Args|None|Of|For|With|Without|In|If|Like|Also|Since|Before|After)\b"
    r"|`[a-z_]\w*`"
    r"|(Loop|\w+ thread):"
)
_NOT_IMPERATIVE = re.compile(
    r"(A|An|The|One|All|Any|No|Whether|What|Which|Why|How|Where|When|\w+[^\Wsu]s)\b(?!-)|[^A-Z]"
)

# Signs that a test's name does not state a behaviour. Prose may use these words in other senses.
_VAGUE_NAME = re.compile(
    r"^test(_[^_]+){1,3}$"  # too short for a subject, a condition and a result
    r"|^test_(it|they|what|when|where)_"  # no subject
    r"|_(answer(s|ed)?|ask(s|ed)?|says?|said|believed|anew|again_and_again)(_|$)"
)


def rejected_phrases(text: str) -> list[str]:
    """Return the rejected phrases in `text`, including those that are part of an identifier."""
    for name in RELEASED:
        text = text.replace(name, "")
    words = _WORD_BOUNDARY.sub(" ", text).lower()
    return [re.sub(_GAP, " ", found[0]) for found in _PHRASES.finditer(words)]


def checked_texts() -> Iterator[tuple[str, str]]:
    """Yield the path and text of each source file, template, example and page, except generated code."""
    suffixes = {".py", ".c", ".h", ".proto", ".md", ".conf", ".yaml", ".yml", ".service", ".txt", ".sh", ""}
    paths = [
        path for name in ("bkctl", "docs", "examples", *CHECKED_HELPERS) for path in (ROOT / name).rglob("*")
    ]
    for path in sorted([*paths, *ROOT.glob("*.md")]):
        if path.suffix in suffixes and path.is_file() and "_pb2" not in path.name:
            text = path.read_text().partition("| Use | Instead of |")[0]  # the glossary lists the phrases
            yield str(path.relative_to(ROOT)), text


def summary_problems(source: str, *, required: bool = True) -> list[str]:
    """Return the names of the definitions in a module whose docstring lacks a summary.

    A summary is a first sentence that describes the definition as a whole. That of a function is imperative.
    Modules, classes and properties may have a noun phrase instead. Private functions are not checked.
    If docstrings are `required`, modules and public classes must have one.
    """

    def visit(node: ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef) -> Iterator[str]:
        name = getattr(node, "name", "module")
        is_function = not isinstance(node, ast.Module | ast.ClassDef)
        is_private = name.startswith("_")
        if is_function and is_private:
            return
        if docstring := ast.get_docstring(node):
            paragraph = " ".join(docstring.partition("\n\n")[0].split())
            decorators = [ast.unparse(each) for each in getattr(node, "decorator_list", ())]
            needs_verb = is_function and not any(each.endswith("property") for each in decorators)
            if (
                not paragraph.endswith(".")
                or _FRAGMENT.match(paragraph)
                or (needs_verb and _NOT_IMPERATIVE.match(paragraph))
            ):
                yield name
        elif required and not (is_function or is_private):
            yield name
        if not is_function:
            for child in node.body:
                if isinstance(child, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
                    yield from visit(child)

    return list(visit(ast.parse(source)))


def test_no_text_uses_a_rejected_phrase() -> None:
    found = {path: phrases for path, text in checked_texts() if (phrases := rejected_phrases(text))}
    assert not found, "see REJECTED, and the glossary in CONTRIBUTING.md"


def test_no_test_has_a_rejected_phrase_in_its_name() -> None:
    names = [
        name
        for path in (ROOT / "tests").rglob("*.py")
        for name in (path.stem, *re.findall(r"def (test_\w+)", path.read_text()))
    ]
    assert not [name for name in names if rejected_phrases(name)]


@pytest.mark.parametrize("package", CORE_PACKAGES)
def test_no_test_of_a_core_package_has_a_vague_name(package: str) -> None:
    modules = (ROOT / "tests/unit" / package).rglob("test_*.py")
    names = [name for path in modules for name in re.findall(r"def (test_\w+)", path.read_text())]
    assert names
    assert not [*filter(_VAGUE_NAME.search, names)], "state a subject, a condition and a result"


@pytest.mark.parametrize(
    ("name", "is_vague"),
    [
        ("test_a_full_disk", True),
        ("test_it_runs_and_finishes_only_once", True),
        ("test_a_late_answer_changes_nothing", True),
        ("test_a_full_disk_makes_the_bookie_read_only", False),
        ("test_a_cancelled_task_is_not_awaited", False),
    ],
)
def test_vague_names_are_distinguished_from_specifications(name: str, is_vague: bool) -> None:
    assert bool(_VAGUE_NAME.search(name)) is is_vague


def test_every_exception_is_in_use() -> None:
    everything = "".join(text for _, text in checked_texts())
    assert not [name for name in RELEASED if name not in everything]


def test_every_docstring_begins_with_a_summary() -> None:
    found = {
        path: names
        for path, text in checked_texts()
        if path.startswith("bkctl") and path.endswith(".py") and (names := summary_problems(text))
    }
    assert not found


def test_the_docstrings_of_test_helpers_begin_with_a_summary() -> None:
    helpers = (path for name in CHECKED_HELPERS for path in (ROOT / name).rglob("*.py"))
    problems = {
        str(path.relative_to(ROOT)): names
        for path in helpers
        if not path.match("test_*") and (names := summary_problems(path.read_text(), required=False))
    }
    assert not problems


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("The ledger lacks copies.", ["lacks copies"]),
        ("# an add that is on its\n    # way", ["on its way"]),
        ("self._patience_ms = ReadBrake()", ["patience", "brake"]),
        ("settings.store_patience_ms", []),
        ("Amend the flaw, and go online.", []),
    ],
)
def test_phrases_are_found_in_prose_and_identifiers(text: str, expected: list[str]) -> None:
    assert rejected_phrases(text) == expected


@pytest.mark.parametrize(
    ("source", "is_accepted"),
    [
        ('def f():\n """Return the id. Raises KeyError."""', True),
        ('def f():\n """Process the request."""', True),
        ("def f(): ...", True),
        ('@property\ndef f():\n """The id."""', True),
        ('def f():\n """The id."""', False),
        ('def f():\n """Reads the id."""', False),
        ('def f():\n """Raises KeyError."""', False),
        ('def f():\n """Return the id"""', False),
        ('class C:\n """`channels`: those in use."""', False),
        ('class C:\n """Of `leaving`, from any ledgers."""', False),
        ('class C:\n """A cache."""\n def f(self):\n  """Like `g`, but faster."""', False),
        ("class C: ...", False),
        ("class _C: ...", True),
    ],
)
def test_summaries_are_distinguished_from_fragments(source: str, is_accepted: bool) -> None:
    assert (not summary_problems(f'"""A module."""\n{source}')) is is_accepted


def test_a_module_needs_a_docstring() -> None:
    assert summary_problems("import os") == ["module"]
