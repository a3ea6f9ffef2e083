"""`bkctl bookie id`: which rule names a bookie. The interop tests compare the names with Java's."""

from pathlib import Path
from typing import Any

import pytest

from bkctl.formats import cookie
from bkctl.runtime import resolver
from bkctl.server import advertised_address
from tests.unit.cli import json_output
from tests.unit.cli.conftest import Bkctl


@pytest.fixture(autouse=True)
def _machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    addresses = {"b7.example": "192.0.2.7"}
    monkeypatch.setattr("socket.gethostname", lambda: "b7.example")
    monkeypatch.setattr(resolver, "resolve_blocking", lambda host: [addresses.get(host, host)])
    monkeypatch.setattr(resolver, "reverse_blocking", lambda _ip: "b7.example")


def items(bkctl: Bkctl, tmp_path: Path, *words: str) -> list[dict[str, Any]]:
    directories = ("-j", str(tmp_path / "journal"), "-l", str(tmp_path / "ledgers"))
    return json_output.items(bkctl, "bookie", "id", *directories, *words)


@pytest.mark.parametrize(
    ("words", "rule", "gives"),
    [
        ((), "the address of this machine's name", "192.0.2.7"),
        (("--bookie-id", "b7"), "bookieId", "b7"),
        (("--advertised-address", "198.51.100.1"), "advertisedAddress", "198.51.100.1"),
        (("--set", "listeningInterface=default"), "listeningInterface", "192.0.2.7"),
    ],
)
def test_one_rule_counts(bkctl: Bkctl, tmp_path: Path, words: tuple[str, ...], rule: str, gives: str) -> None:
    (counting,) = [item for item in items(bkctl, tmp_path, *words, "--explain") if item["counts"]]
    assert (counting["rule"], counting["gives"]) == (rule, gives)
    (item,) = items(bkctl, tmp_path, *words)
    assert item["bookie_id"] == (gives if rule == "bookieId" else f"{gives}:3181")


def test_a_bookie_keeps_the_name_in_its_cookie(
    bkctl: Bkctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(advertised_address, "_compatible_hosts", lambda _settings: iter(["192.0.2.1"]))
    current = tmp_path / "journal/current"
    current.mkdir(parents=True)
    stamped = cookie.make_cookie(
        "192.0.2.1:3181", [str(tmp_path / "journal")], [str(tmp_path / "ledgers")], "i"
    )
    (current / "VERSION").write_bytes(cookie.encode(stamped))
    (counting,) = [item for item in items(bkctl, tmp_path, "--explain") if item["counts"]]
    assert (counting["rule"], counting["gives"]) == ("the cookie on the disk", "192.0.2.1")


def test_an_id_that_will_not_last_is_warned_of(
    bkctl: Bkctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "when this machine gets another address" in items(bkctl, tmp_path)[0]["warning"]
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.0.0.1")
    assert "the address of a pod" in items(bkctl, tmp_path)[0]["warning"]
    assert items(bkctl, tmp_path, "--bookie-id", "b7")[0]["warning"] is None


def test_rules_are_shown_though_no_bookie_starts(bkctl: Bkctl, tmp_path: Path) -> None:
    words = ("-j", str(tmp_path), "-l", str(tmp_path), "--advertised-address", "127.0.0.1")
    result = bkctl("bookie", "id", *words, "--explain", "-o", "jsonl")
    assert (result.code, "a loopback address" in result.err) == (2, True)
    assert result.out.count("\n") == 4
