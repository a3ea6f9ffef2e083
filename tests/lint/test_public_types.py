"""An ordinary program passes `mypy --strict`, and mypy finds misspelt imports and settings."""

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]

# Strict mode reports an ignore comment that is not needed, so each of them asserts an error.
PROGRAM = """
from bkctl.client import BlockingBookKeeper, BookKeeper
from bkctl.client import NoSuchThing  # type: ignore[attr-defined]
from bkctl.streams import BlockingLogNamespace, Dlsn, Last, LedgerShape, LogNamespace
from bkctl.streams import NoSuchStream  # type: ignore[attr-defined]


async def with_asyncio(uri: str, number: int) -> None:
    bk = await BookKeeper.connect(uri, add_timeout_ms=5)
    await bk.create_ledger(ledger_id=42)
    chosen = await bk.create_ledger_adv(ledger_id=number)
    await chosen.append(b"one", 0)
    await chosen.add(b"two", entry_id=1)
    reader = await bk.open_ledger(42)
    await bk.open_ledger_no_recovery(42)
    await reader.read(0, reader.last_add_confirmed - 1)
    await reader.read_unconfirmed(0, 9)
    await reader.poll(5, 100)
    reader.metadata.segment_at(5)
    print([entry.payload async for entry in reader.entries(0, 9)])
    print([entry.entry_id + 1 async for entry in reader.tail(first=5)])
    await bk.fence_ledger(42)
    await bk.recover_ledger(42)
    await bk.delete_ledger(42)
    await bk.open_ledger("42")  # type: ignore[arg-type]
    await BookKeeper.connect(uri, add_timeout=5)  # type: ignore[call-arg]
    logs = await LogNamespace.open(uri, bind=True)
    async with await logs.reader("s", Dlsn(1, 0, 0)) as records:
        await logs.commit("s", "me", records.position)


def blocking(uri: str) -> None:
    bk = BlockingBookKeeper(uri)
    bk.create_ledger(ledger_id=42)
    bk.create_ledger_adv().add(b"one", 0)
    bk.create_ledger_adv().append(b"two", entry_id=1)
    reader = bk.open_ledger(42)
    bk.open_ledger_no_recovery(42)
    print(reader.read(0, 9), list(reader.entries(0, 9)), list(reader.tail(5)), reader.poll(5, 100))
    bk.fence_ledger(42)
    bk.recover_ledger(42)
    bk.delete_ledger(42)
    bk.open_ledger("42")  # type: ignore[arg-type]
    reader.metadata.segment_of(5)  # type: ignore[attr-defined]
    reader.length = 0  # type: ignore[assignment]
    next(reader.payloads(last=9))[0].encode()  # type: ignore[attr-defined]
    logs = BlockingLogNamespace(uri, bind=True, shape=LedgerShape(1, 1, 1), read_timeout_ms=5)
    logs.writer("s", take_over=True)
    logs.reader("s", Last(3), follows=True)
    BlockingLogNamespace(uri, bnd=True)  # type: ignore[call-arg]
    logs.writer("s", takeover=True)  # type: ignore[call-arg]
    logs.reader("s", follow=True)  # type: ignore[call-arg]
"""


def test_a_program_with_plain_ints_passes_strict_type_checks(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)
    options = ["--strict", "--follow-imports=silent", "--config-file=", f"--cache-dir={tmp_path}/cache"]
    command = [sys.executable, "-m", "mypy", *options, str(tmp_path / "program.py")]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
