"""`bkctl explain`: explains a code or an error name, and suggests a remedy."""

import re
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from typing import Annotated

import typer

from bkctl import errors
from bkctl.cli.app import single_command
from bkctl.cli.commands.explain.return_codes import BOOKIE_MEANINGS, CLIENT_CODES
from bkctl.cli.exit_codes import (
    BOOKIE_START_MEANINGS,
    BOOKIE_START_NEXT_STEPS,
    MEANINGS,
    NEXT_STEPS,
    ExitCode,
    exit_code_of,
)
from bkctl.cli.options import global_options
from bkctl.cli.render import Column, emit
from bkctl.cli.rows.options import has_row_options
from bkctl.cli.traits import Traits
from bkctl.errors import (
    BadInputError,
    BkctlError,
    BookieExitCode,
    BookieStartError,
    BookKeeperError,
    NotFoundError,
)
from bkctl.formats.result_code import ResultCode
from bkctl.runtime.advice import Command

app = single_command()


_COLUMNS = [Column("code"), Column("name"), Column("kind"), Column("meaning"), Column("next")]


@dataclass(frozen=True, slots=True)
class Explanation:
    """Explains one code. `also` lists further names that match it."""

    code: str
    name: str
    kind: str
    meaning: str
    next: str
    also: tuple[str, ...] = ()

    def matches(self, word: str) -> bool:
        return _plain(word) in map(_plain, (self.code, self.name, *self.also))


@app.command(context_settings={"ignore_unknown_options": True})  # `-101` is not an option
@Traits(cluster=False)
def explain(
    code: Annotated[
        str | None, typer.Argument(metavar="[CODE]", help="A number or a name. Default: list all.")
    ] = None,
) -> None:
    """Explain exit codes, health codes, and BookKeeper's errors: `bkctl explain -101`.

    `bkctl explain BKNotEnoughBookiesException`
    `bkctl explain DISK_NEARLY_FULL`
    `bkctl explain 6`

    The command covers the exit codes of bkctl and of `bkctl bookie start`, health codes, the codes that
    BookKeeper clients and bookies log, and error names. A number may have several meanings.
    """
    found = list(explanations())
    if code is not None:
        found = [each for each in found if each.matches(code)]
        if not found and re.match(r"-\D", code):
            raise BadInputError(f"no such option '{code}'; see '{Command('explain --help')}'")
        if not found:
            raise NotFoundError(f"no code '{code}'; '{Command('explain')}' lists all")
    if code is None or global_options().output is not None or has_row_options():
        rows = [{key: value for key, value in asdict(each).items() if key != "also"} for each in found]
        emit("ExplanationList", rows, _COLUMNS)
    else:
        print("\n\n".join(map(_paragraph, found)))


def explanations() -> Iterator[Explanation]:
    """Yield all explanations. Each text is defined next to its code."""
    yield from _of_exit_codes()
    yield from _of_health()
    yield from _of_clients()
    yield from _of_bookies()
    yield from _of_errors()


def _of_exit_codes() -> Iterator[Explanation]:
    for code in ExitCode:
        yield Explanation(f"{code:d}", code.name, "exit code of bkctl", MEANINGS[code], NEXT_STEPS[code])
    names = {code.value: code.name for code in (*ExitCode, *BookieExitCode)}
    for number, meaning in BOOKIE_START_MEANINGS.items():
        kind = f"exit code of {Command('bookie start').unaddressed}"
        yield Explanation(f"{number:d}", names[number], kind, meaning, BOOKIE_START_NEXT_STEPS[number])


def _of_health() -> Iterator[Explanation]:
    from bkctl.monitoring.health_codes import EXPLANATIONS

    for each in EXPLANATIONS.values():
        yield Explanation(each.code, each.code, "health", each.meaning, each.general_command)


def _of_clients() -> Iterator[Explanation]:
    ours = [(cls.code, cls.__name__) for cls in _below(BookKeeperError)]
    for number, name, meaning, next_step in CLIENT_CODES:
        also = (f"BK{name}", *(word for code, word in ours if code == number))
        yield Explanation(str(number), name, "client of BookKeeper", meaning, next_step, also)


def _of_bookies() -> Iterator[Explanation]:
    texts = {code.number: (code.meaning, code.next) for code in CLIENT_CODES}
    for result in ResultCode:
        text = BOOKIE_MEANINGS[result] if result.error is None else texts[result.error.code]
        kind = f"response of a bookie; {result.status} in protocol v3"
        yield Explanation(str(result.rc), result.name, kind, *text, also=(str(result.status),))


def _of_errors() -> Iterator[Explanation]:
    for cls in _below(BkctlError):
        if not issubclass(cls, BookKeeperError):
            code = exit_code_of(cls(""))
            steps = BOOKIE_START_NEXT_STEPS if issubclass(cls, BookieStartError) else NEXT_STEPS
            meaning = " ".join((cls.__doc__ or "").split())
            kind = f"error of bkctl, exit code {code:d}"
            yield Explanation(cls.__name__, cls.__name__, kind, meaning, steps[code])


def _below[Error: BkctlError](cls: type[Error]) -> Iterator[type[Error]]:
    """Yield the subclasses of `cls` that `bkctl.errors` defines."""
    for child in cls.__subclasses__():
        if child.__module__ == errors.__name__:
            yield child
            yield from _below(child)


def _plain(word: str) -> str:
    return word.strip().lower().replace("-", "_") if re.search(r"[a-zA-Z]", word) else word.strip()


def _paragraph(found: Explanation) -> str:
    head = found.code if found.code == found.name else f"{found.code}  {found.name}"
    lines = [f"{head}  ({found.kind})", f"  {found.meaning}"]
    return "\n".join([*lines, f"  Next: {found.next}"] if found.next else lines)
