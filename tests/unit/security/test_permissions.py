"""Permissions files: their meaning, their errors, and reloading."""

import asyncio
import logging
import os
from pathlib import Path

import pytest

from bkctl.errors import BadInputError, UnauthorizedAccessError
from bkctl.security import reloading_file
from bkctl.security.permissions import (
    ALL_PERMISSIONS,
    ANONYMOUS,
    NO_PERMISSIONS,
    Identity,
    Permission,
    PermissionsFile,
    parse,
    permissions_of,
)

FILE = """\
# who may do what
producer: read, write recover   # a note: with a colon
bookkeeper/*@EXAMPLE.COM: Read
role  operators: all

anonymous: read
"""


@pytest.mark.parametrize(
    ("identity", "rights"),
    [
        (Identity("producer"), Permission.READ | Permission.WRITE | Permission.RECOVER),
        (Identity("Producer"), NO_PERMISSIONS),
        (Identity("bookkeeper/host1@EXAMPLE.COM"), Permission.READ),
        (Identity("bookkeeper/host1@EXAMPLE.COM.evil"), NO_PERMISSIONS),
        (Identity("eve", ("others", "operators")), ALL_PERMISSIONS),
        (Identity("operators"), NO_PERMISSIONS),
        (Identity("role operators"), NO_PERMISSIONS),
        (Identity("producer", ("operators",)), ALL_PERMISSIONS),
        (ANONYMOUS, Permission.READ),
    ],
    ids=str,
)
def test_an_identity_has_the_permissions_of_all_matching_lines(
    identity: Identity, rights: Permission
) -> None:
    assert permissions_of(identity, parse(FILE, "rights")) == rights
    assert permissions_of(identity, parse(FILE.replace("\n", "\r\n"), "rights")) == rights


def test_a_star_matches_every_authenticated_client() -> None:
    lines = parse("*: read", "rights")
    assert permissions_of(Identity("alice"), lines) == Permission.READ
    assert permissions_of(ANONYMOUS, lines) == NO_PERMISSIONS


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("alice: read\nbob: wirte", "rights:2: unknown permission 'wirte'; did you mean write?"),
        ("alice: fly", "rights:1: unknown permission 'fly'; choose from read, write, recover,"),
        ("alice read", "rights:1: expected 'NAME: PERMISSION, PERMISSION'"),
        (": read", "rights:1: expected 'NAME: PERMISSION, PERMISSION'"),
        ("\nalice:", "rights:2: alice has no permissions; specify one of read,"),
        (
            "alice: read\nalice: write",
            "rights:2: alice already has permissions in line 1; merge the two lines",
        ),
        ("# nothing", "rights: the file grants no permissions"),
        ("a: x\nb: y\nc: z\nd: v\ne: w\nf: u\ng: t", "and 2 more errors"),
        pytest.param("a: " + " ".join(f"w{n}" for n in range(1000)), "and many more errors", id="one line"),
        pytest.param("".join(f"a{n}: x\n" for n in range(1000)), "and many more errors", id="many lines"),
        ("al\x1b[2Jice: fly\nbob \x1b[2J", r"rights:2: expected"),
    ],
)
def test_every_fault_is_reported_with_its_line(text: str, fault: str) -> None:
    with pytest.raises(BadInputError) as told:
        parse(text, "rights")
    assert fault in str(told.value)
    assert str(told.value).isprintable()


def _write(path: Path, text: str) -> None:
    """As editors and Kubernetes do it: another file takes the place of the old one."""
    new = path.with_suffix(".new")
    new.write_text(text)
    os.replace(new, path)


def test_a_changed_file_gets_in_force_and_a_wrong_one_does_not(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "rights"
    path.write_text("alice: read")
    rights, alice = PermissionsFile(path), Identity("alice")
    assert not rights.refresh()

    _write(path, "alice: read, write")
    assert rights.refresh()
    assert rights.of(alice) == Permission.READ | Permission.WRITE
    assert not rights.refresh()

    _write(path, "alice: everything")
    with caplog.at_level(logging.WARNING):
        assert not rights.refresh()
        assert not rights.refresh()
    [line] = caplog.messages
    assert line.startswith(
        f"cannot reload {path}, so its previous content stays in effect: "
        f"{path}:1: unknown permission 'everything'"
    )
    path.unlink()
    assert not rights.refresh()
    assert rights.of(alice) == Permission.READ | Permission.WRITE


def test_a_world_writable_file_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "rights"
    path.write_text("alice: read")
    path.chmod(0o666)
    with pytest.raises(BadInputError, match=f"run: chmod o-w {path}"):
        PermissionsFile(path)


async def test_a_mistake_does_not_restore_old_permissions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reloading_file, "POLL_INTERVAL_S", 0.001)
    path = tmp_path / "rights"
    path.write_text("alice: all")
    rights, alice = PermissionsFile(path), Identity("alice")
    _write(path, "alice: read")
    while rights.of(alice) != Permission.READ:  # though nobody asks for a refresh
        await asyncio.sleep(0.001)
    _write(path, "alice: everything")
    assert rights.refresh()
    assert rights.of(alice) == Permission.READ
    assert not rights.refresh()


def test_a_missing_permission_is_named(tmp_path: Path) -> None:
    path = tmp_path / "rights"
    path.write_text("alice: read")
    rights = PermissionsFile(path)
    rights.require(Identity("alice"), Permission.READ)
    with pytest.raises(
        UnauthorizedAccessError, match=r"^alice \(staff\) has no permission to write; .* bkctl\.rightsFile$"
    ):
        rights.require(Identity("alice", ("staff",)), Permission.WRITE)


def test_a_bookie_does_not_start_with_a_missing_file(tmp_path: Path) -> None:
    with pytest.raises(BadInputError, match="cannot read the permissions file: No such file"):
        PermissionsFile(tmp_path / "none")
