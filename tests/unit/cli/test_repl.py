"""`bkctl repl`: what Tab offers, and lines from a script."""

import io
import sys

import pytest

from bkctl.cli.shared.completer import candidates
from tests.unit.cli.conftest import Bkctl


def offered(line: str) -> list[str]:
    *words, begun = line.split(" ")
    return candidates(words, begun, lambda kind: [f"{kind}-1", f"{kind}-2"])


def test_tab_offers_what_may_come_next() -> None:
    assert "ledger" in offered("le")
    assert offered("ledger sh") == ["show"]
    assert offered("ledger show ") == ["ledgers-1", "ledgers-2"]
    assert offered("ledger read 7 ") == []
    assert offered("ledger verify 7 led") == ["ledgers-1", "ledgers-2"]
    assert offered("bookie show --cont") == ["--context"]
    assert offered("bookie show -C ") == ["contexts-1", "contexts-2"]
    assert offered("ledger list --state op") == ["open"]
    assert offered("ledger list --limit ") == [""]


def test_a_script_runs_line_by_line_and_ends_with_the_last_code(
    bkctl: Bkctl, monkeypatch: pytest.MonkeyPatch
) -> None:
    lines = (
        "# a comment\n\nbkctl version -o json\nexplain 'no such code'\nledger 'open\nrepl\nexit\nversion\n"
    )
    monkeypatch.setattr(sys, "stdin", io.StringIO(lines))
    result = bkctl("repl")
    assert result.code == 4, result.err
    assert result.out.count('"Version"') == 1
    assert "no closing quotation in this line" in result.err
    assert "this is a session already" in result.err
