"""Only `bkctl.runtime` implements a back-off, a bounded concurrent map, and checks of paths."""

import ast
import re
from pathlib import Path

import pytest

import bkctl

_PACKAGE = Path(bkctl.__file__).parent
_PATTERNS = {  # each is searched for in the normalized source of a function
    "back-off": r"\b(\w*(?:_m?s|delay|pause))(?: \*= 2\b|\b.* = .*(?:\b2 \* \S*\1\b|\1 \* 2\b))"
    r"|_m?s \* 2 \*\*",
    "workers": r"TaskGroup\(|(?:gather|run_all|create_task)\(.* for _ in range\(",
    "semaphore": r"(?s)asyncio\.Semaphore\(.*(?:gather|create_task)\(",
    "batches": r"(?m)^( +)for .*\bbatched\(.*\n(?:\1 .*\n)*?\1 .*(?:gather|run_all)\(",
    "window": r"(?:deque|Queue)\[asyncio\.Task",
}
_CANDIDATE = re.compile(r"\b2 ?\*|\*=? 2\b|asyncio\.Task|gather\(|run_all\(|create_task\(")  # saves time
_ALLOWED = {
    "runtime/backoff.py double: back-off",
    "runtime/tasks.py run_all: workers",
    # These are not maps: the tasks come and go on request, serve an endless queue, or follow from results.
    "localcluster/cluster.py supervise: workers",
    "autorecovery/worker/replication_worker.py _work: workers",
    # This one only waits for the journal after each batch.
    "server/integrity/check.py _check_segment: batches",
    # A whole batch decides whether the next one starts.
    "autorecovery/gap_check/check.py _changed_ends: batches",
    # Each batch is output, and nothing is in flight while its consumer runs or abandons the generator.
    "operations/bookies/verify.py check_replication: batches",
}


def _implementations(source: str) -> list[str]:
    if not _CANDIDATE.search(source):
        return []
    found, lines = [], source.split("\n")
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and any(
            map(_CANDIDATE.search, lines[node.lineno : node.end_lineno])
        ):
            text = ast.unparse(node)
            found += [
                f"{node.name}: {kind}" for kind, pattern in _PATTERNS.items() if re.search(pattern, text)
            ]
    return found


def test_no_other_module_doubles_a_delay_or_bounds_its_own_tasks() -> None:
    found = {
        f"{path.relative_to(_PACKAGE).as_posix()} {each}"
        for path in _PACKAGE.rglob("*.py")
        for each in _implementations(path.read_text())
    }
    assert found == _ALLOWED, "use bkctl.runtime.backoff or bkctl.runtime.tasks"


def test_no_module_takes_an_error_for_a_missing_path() -> None:
    lenient = re.compile(r"\.(exists|is_dir|is_file)\(\)|\bPath\.(exists|is_dir|is_file)\b")
    found = [str(path) for path in _PACKAGE.rglob("*.py") if lenient.search(path.read_text())]
    assert not found, "use bkctl.runtime.paths"


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        ("back-off", "self._wait_s = min(2 * self._wait_s, 9)"),
        ("back-off", "delay *= 2"),
        ("back-off", "await sleep(first_s * 2**attempt)"),
        ("workers", "await asyncio.gather(*(work() for _ in range(4)))"),
        ("semaphore", "limit = asyncio.Semaphore(4); await asyncio.gather(*calls)"),
        ("batches", "for some in batched(items, 4): await asyncio.gather(*some)"),
        ("window", "running: deque[asyncio.Task[int]] = deque()"),
    ],
)
def test_the_check_finds_a_second_implementation(kind: str, body: str) -> None:
    assert _implementations(f"async def new():\n    {body}") == [f"new: {kind}"]
