"""`undo` reverts the first value of a setting, and `last` reports the later changes that it passes over."""

import asyncio
import json
from pathlib import Path

import pytest

from bkctl.formats.events import OPERATION, OPERATION_STARTED, Event, Severity
from bkctl.formats.rack_map import RACK_MAP_PATH
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.store import MetadataStore
from bkctl.metadata.underreplication import Underreplication
from bkctl.operations import BlockingBookKeeperAdmin, Notice
from bkctl.operations.metadata.later_changes import operations_after
from bkctl.operations.metadata.undo_log import undo_files
from bkctl.runtime.timestamps import iso_time
from bkctl.types import MetadataState
from tests.support.sweeps import sweep
from tests.unit.cli.conftest import Bkctl, Result
from tests.unit.cli.json_output import items
from tests.unit.cli.metadata_fixtures import create_ledgers, in_store

pytestmark = pytest.mark.slow

_DELAY = "/ledgers/underreplication/lostBookieRecoveryDelay"
_SWITCH = "/ledgers/underreplication/disable"
_PAUSE = "/ledgers/underreplication/bkctl/deletions-paused"
_FIRST_VALUES = {
    "rack set /r1 b1 --yes": RACK_MAP_PATH,
    "autorecovery delay 600": _DELAY,
    "autorecovery off": _SWITCH,
    "gc pause --deletions": _PAUSE,
    "log subscribers orders --set me=1,0,0": "/logs/orders/<default>/subscribers/me",
    "shell lostbookierecoverydelay -s 600": _DELAY,
    "shell autorecovery -d": _SWITCH,
}


class Site:
    """Runs commands on a new cluster, and reads its nodes."""

    def __init__(self, bkctl: Bkctl, uri: str) -> None:
        self.bkctl, self.uri = bkctl, uri

    def run(self, line: str, code: int = 0) -> Result:
        result = self.bkctl(*line.split())
        assert result.code == code, result
        return result

    def newest_run(self) -> str:
        return items(self.bkctl, "undo", "list")[-1]["run"]

    def data(self, path: str) -> bytes | None:
        found = in_store(self.uri, lambda store: store.tree.get_if_exists(path))
        return None if found is None else found.data


@pytest.fixture
def site(bkctl: Bkctl, uri: str, monkeypatch: pytest.MonkeyPatch) -> Site:
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    return Site(bkctl, uri)


def _set_first(site: Site, line: str) -> str:
    """Run one of `_FIRST_VALUES`, and return the name of its run."""
    if line.startswith("log"):
        site.run("log create orders")
    site.run(line)
    return site.newest_run()


@sweep(("line", "path"), _FIRST_VALUES.items())
def test_a_first_value_is_undone_and_redone(site: Site, line: str, path: str) -> None:
    run = _set_first(site, line)
    value = site.data(path)
    assert value is not None
    assert [row["now"] for row in items(site.bkctl, "undo", "show", run)] == ["created"]
    assert [row["state"] for row in items(site.bkctl, "undo", "apply", run, "--dry-run")] == ["is removed"]
    assert "which did not exist before" in site.run(f"undo apply {run} --no-input", code=4).err
    for expected in (None, value, None):  # each undo reverts the one before
        for _ in range(2):  # as after an interruption
            site.run(f"undo apply {run} --yes")
            assert site.data(path) == expected
        run = site.newest_run()


@pytest.mark.parametrize("change", ["rewritten", "created again"])
@sweep(("line", "path"), list(_FIRST_VALUES.items())[:5])
def test_a_first_value_that_another_client_has_changed_stays(
    site: Site, line: str, path: str, change: str
) -> None:
    run = _set_first(site, line)
    value = site.data(path)

    async def write_the_same(store: MetadataStore) -> None:
        if change == "created again":
            await store.tree.delete(path, ANY_VERSION)
        await store.tree.set_or_create(path, value)

    in_store(site.uri, write_the_same)
    assert "it was changed later" in site.run(f"undo apply {run} --yes", code=8).out
    assert site.data(path) == value


def test_last_reverts_the_first_rack_and_not_the_command_before(site: Site) -> None:
    for line in ("autorecovery delay 60", "autorecovery delay 600", "rack set /r1 b1 --yes"):
        site.run(line)
    assert "warning" not in site.run("undo apply last --yes").err
    assert (site.data(RACK_MAP_PATH), site.data(_DELAY)) == (None, b"600")


def test_a_switch_that_replaces_a_temporary_pause_is_undone(site: Site) -> None:
    with asyncio.Runner() as runner:
        store = runner.run(MetadataStore.open(site.uri))
        runner.run(store.underreplication.pause())
        site.run("autorecovery off")
        runner.run(store.close())
    assert site.data(_SWITCH) == b""
    site.run("undo apply last --yes")
    assert site.data(_SWITCH) is None


@pytest.mark.parametrize("checks_without_auditor", [0, 2])
def test_the_first_delay_stays_while_an_auditor_runs(
    site: Site, monkeypatch: pytest.MonkeyPatch, checks_without_auditor: int
) -> None:
    """With two such checks, of the plan and of the undo, the auditor starts just before the deletion."""
    site.run("autorecovery delay 600")
    auditors = iter([None] * checks_without_auditor)

    async def auditor(_manager: Underreplication) -> str | None:
        return next(auditors, "b1")

    monkeypatch.setattr(Underreplication, "auditor", auditor)
    assert "a running auditor needs it" in site.run("undo apply last --yes", code=8).out
    assert site.data(_DELAY) == b"600"


def test_a_record_cannot_remove_anything_but_a_setting(site: Site) -> None:
    site.run("autorecovery off")
    (file,) = undo_files()
    head, line = file.read_text().splitlines()
    assert "data" not in json.loads(line), "0.7.0 would take it for the earlier content"
    path = "/ledgers/available/readonly"
    created_ms = in_store(site.uri, lambda store: store.tree.exists(path)).ctime_ms
    file.write_text(f"{head}\n{json.dumps(json.loads(line) | {'path': path, 'created_ms': created_ms})}\n")
    assert "it is not a setting" in site.run("undo apply last --yes", code=8).out
    assert site.data(path) == b""


def test_a_first_value_is_set_even_if_the_undo_log_is_not_writable(site: Site, tmp_path: Path) -> None:
    (tmp_path / "state/bkctl").mkdir(parents=True, exist_ok=True)
    (tmp_path / "state/bkctl/changes").touch()
    assert "was created without an undo record" in site.run("autorecovery off").err
    assert site.data(_SWITCH) == b""


def test_a_full_restore_leaves_no_record_that_would_remove_its_settings(site: Site, tmp_path: Path) -> None:
    for line in ("rack set /r1 b1 --yes", "autorecovery off", f"metadata backup {tmp_path}/backup.gz"):
        site.run(line)
    earlier = undo_files()
    site.run(f"metadata restore {tmp_path}/backup.gz --yes -u sqlite://{tmp_path}/other.db")
    assert undo_files() == earlier


def test_last_never_ends_a_pause_of_deletions(site: Site) -> None:
    site.run("gc pause --deletions")
    assert "bkctl gc resume --deletions" in site.run("undo apply last --yes", code=3).err
    site.run("gc resume --deletions")
    (ledger_id,) = create_ledgers(site.uri, [MetadataState.CLOSED])
    site.run(f"ledger delete {ledger_id} --confirm 1")
    site.run("gc pause --deletions")
    shown = site.run("undo show last")
    assert ("ledger" in shown.out, "ran 'gc pause --deletions'" in shown.err) == (True, True)


def test_last_warns_of_later_changes_even_when_quiet(site: Site) -> None:
    site.run("log create before")
    site.run("rack set /r1 b1 --yes")
    site.run("log delete missing --confirm missing", code=3)
    site.run("log create unseen --dry-run")
    assert "passes over" not in site.run("undo apply last --dry-run").err
    site.run("log create a")
    site.run("log create b")
    assert "passes over" not in site.run(f"undo apply {site.newest_run()} --dry-run").err
    for _ in range(2):  # the undo is not such a change
        warning = site.run("undo apply last --yes --quiet").err
        assert "warning: 'last' passes over 2 later changes" in warning
        assert warning.endswith("ran 'log create b' - succeeded\n")
    assert site.data(RACK_MAP_PATH) is None


def test_a_program_has_a_record_for_each_setting_and_gets_the_warning(site: Site) -> None:
    notices: list[Notice] = []
    with BlockingBookKeeperAdmin(site.uri) as admin:
        admin.pause_deletions()
        admin.undo(admin.plan_undo(admin.list_undo_records()[-1]))
        assert site.data(_PAUSE) is None
        admin.pause_deletions()
        admin.resume_deletions()
        record = admin.last_undo_record(progress=notices.append)
        assert (record.command, notices) == ("BookKeeperAdmin.resume_deletions", [])
        admin.undo(admin.plan_undo(record))
        assert site.data(_PAUSE) == b""
        site.run("log create orders")
        assert admin.last_undo_record(progress=notices.append) == record
    assert ["ran 'log create orders'" in notice.message for notice in notices] == [True]


def test_a_long_operation_counts_from_its_start() -> None:
    def event(time_ms: int, call: str, outcome: str) -> Event:
        kind = OPERATION_STARTED if outcome == "started" else OPERATION
        return Event(time_ms, Severity.INFO, kind, call.split()[0], f"me@here ran '{call}' - {outcome}")

    history = [
        event(1, "write killed", "started"),
        event(2, "recover own", "started"),
        event(6, "recover own", "succeeded"),
        event(7, "write long", "started"),
        event(8, "write long", "succeeded"),
        event(9, "write short", "succeeded"),
        event(10, "write running", "started"),
    ]
    assert operations_after(history, iso_time(5)) == history[-3:]
