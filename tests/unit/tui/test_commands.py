"""Commands in the view: direct keys, marks, the command line, dry runs, prompts and undo."""

import asyncio
import os
import random
import sys

import pytest
from rich.cells import cell_len

from bkctl.cli.commands.top.subcommands import Subcommands, _run_on_terminal
from bkctl.cli.shared.command_words import parse_command
from bkctl.cli.traits import traits_of
from bkctl.config.contexts import Context
from bkctl.errors import BadInputError, RefusedError
from bkctl.tui import transcript
from bkctl.tui.actions import DIRECT_KEYS, Danger, Selection, actions_on
from bkctl.tui.command_pane import CommandPane
from bkctl.tui.commands import INTERRUPT, CommandTerminal, Outcome
from bkctl.tui.dialogs import ActionMenu
from bkctl.tui.transcript import Transcript
from tests.support.fuzzing import mutated_bytes
from tests.unit.tui.fake_commands import FakeCommands
from tests.unit.tui.recorded import WATCHED
from tests.unit.tui.stage import play, still

SELECTIONS = [
    *(Selection(kind, ids) for kind in ("bookie", "ledger", "stream") for ids in (("42",), ("42", "43"))),
    Selection("bookie", ("b1",), "-path"),
]


@pytest.mark.slow
@pytest.mark.parametrize("selection", SELECTIONS, ids=lambda selection: selection.title)
def test_every_action_is_a_valid_command_for_all_selected_rows(selection):
    actions = actions_on(selection)
    keys = [action.key for action in actions if action.key]
    assert len(set(keys)) == len(keys)
    assert set(keys) <= set(DIRECT_KEYS)
    for action in actions:
        assert set(selection.subjects) <= set(action.words)
        for words in filter(None, (action.words, action.undo)):
            command = parse_command(words).command
            assert action.changes == traits_of(command).changes or action.title == "probe"
            assert not action.changes or Subcommands(Context("", "")).inspect(words).dry_run
        arguments = [each for each in command.params if each.param_type_name == "argument"]
        assert len(selection.subjects) == 1 or arguments[-1].nargs == -1


def test_an_id_that_looks_like_an_option_has_no_actions():
    assert actions_on(Selection("bookie", ("b1", "--write"))) == []


@pytest.mark.parametrize(
    ("line", "dry_run"),
    [
        ("disk offline b1 /d --reason", "disk offline --dry-run b1 /d --reason"),
        ("disk offline b1 /d --reason --dry-run", "disk offline --dry-run b1 /d --reason --dry-run"),
        ("log create -- a", "log create --dry-run -- a"),
        ("-o json ledger rm 5 --yes", "-o json ledger rm --dry-run 5 --yes"),
    ],
)
def test_a_dry_run_cannot_be_mistaken_for_an_argument(line, dry_run):
    info = Subcommands(Context("", "")).inspect(line.split())
    if line.endswith("--reason"):  # it lacks a value, so it runs with --read-only and explains that
        assert not info.changes
        assert not info.is_dry_run
    else:
        assert " ".join(info.dry_run) == dry_run


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("top", BadInputError), ("-q repl", BadInputError), ("ledger list -qCother", RefusedError),
        ("--metadata-uri=zk://h/l health", RefusedError), ("gc status -c other.conf", RefusedError),
        ("context rm prod", RefusedError), ("shell --conf other.conf listledgers", RefusedError),
    ],
)  # fmt: skip
def test_a_read_only_view_rejects_what_could_escape_it(line, error):
    with pytest.raises(error):
        Subcommands(Context("", "", read_only=True)).inspect(line.split())


def terminal_of(output):
    return CommandTerminal(57, 20, output.append, asyncio.Queue())


@pytest.mark.system
async def test_a_command_has_a_terminal_and_can_be_interrupted():
    program = "import os; print(os.get_terminal_size().columns, input('sure? ')); input('again: ')"
    output = []
    terminal = terminal_of(output)
    running = asyncio.create_task(_run_on_terminal([sys.executable, "-c", program], os.environ, terminal))
    for awaited, key in (("sure? ", "é\n"), ("again: ", INTERRUPT)):
        while awaited not in "".join(output):
            assert not running.done(), output
            await asyncio.sleep(0.01)
        terminal.keys.put_nowait(key)
    assert (await running)[1] == 130
    assert "57 é" in "".join(output)


@pytest.mark.system
@pytest.mark.parametrize(("read_only", "may_change"), [(True, True), (False, False)])
async def test_the_runner_refuses_a_change_that_was_not_confirmed(tmp_path, read_only, may_change):
    output, commands = [], Subcommands(Context("", f"sqlite://{tmp_path}/metadata.db", read_only))
    outcome = await commands.run(["ledger", "delete", "1"], terminal_of(output), may_change=may_change)
    assert outcome == Outcome(4)
    assert "is read-only here; nothing was changed" in " ".join("".join(output).split())


def test_a_transcript_keeps_only_the_last_state_of_a_progress_bar():
    text = Transcript(20)
    text.begin("$ x")
    for piece in (
        "\x1b[?25l1%\r\x1b[2",
        "K50%\r\x1b[2K99%\r\n\x1b[?25h\r\x1b[1A\x1b[2K",
        "a line that is too long\r\nab\b \b",
    ):
        text.write(piece)
    assert text.lines == ["$ x", "a line that is too ", "long", "a"]
    text.write("\x1b[A" * 9 + "\x1b[2J")
    assert text.lines == ["$ x", ""]


def test_a_transcript_is_bounded_and_has_no_control_characters(monkeypatch):
    monkeypatch.setattr(transcript, "LINES_MAX", 30)
    chance, text = random.Random(1), Transcript(12)
    sample = "a\tb\x1b[31m红\x1b]2;title\x07\x9b2J\u202e\r\n".encode() * 3
    for _ in range(500):
        text.write(mutated_bytes(sample, chance).decode(errors="replace"))
        assert len(text.lines) <= 30
        assert all(
            cell_len(line) <= 12 and "\x1b" not in line and "\u202e" not in line for line in text.lines
        )
    assert text.dropped


def shown(stage, text):
    return stage.until(lambda: text in stage.text)


@pytest.mark.system
def test_a_check_shows_its_output_as_text_and_stops_when_it_is_closed(last):
    commands = FakeCommands(outcome=Outcome(10), output="no: [/bold] \x1b]2;x\x07ledger 7 blocks\r\n")

    async def story(stage):
        await stage.press("O")
        await shown(stage, "✗ exit code 10")
        assert "no: [/bold] ledger 7 blocks" in stage.text
        assert commands.ran == ["--read-only bookie ok-to-stop 10.0.0.4:3181 --explain"]
        commands.may_finish.clear()
        await stage.press("r")
        await shown(stage, "running for")
        await stage.press("escape")
        await stage.until(lambda: commands.ran[-1] == "stopped")

    play(still(last, commands=commands)[0], story, (80, 24))


@pytest.mark.slow
def test_a_change_shows_its_dry_run_prompts_and_offers_its_undo(last):
    undo = ("undo", "apply", "run-1")
    commands = FakeCommands(prompt="Type the number of ledgers to continue: ", outcome=Outcome(0, undo))
    app, feed = still(last, commands=commands)

    async def story(stage):
        await stage.press("4", "m", "m")
        assert "2 marked" in stage.lines[2]
        ids = " ".join(str(row.ledger_id) for row in last.page.value.rows[:2])
        await stage.press("ctrl+d")
        await shown(stage, "Press y to run it")
        await stage.press("enter")
        assert commands.ran == [f"ledger delete --dry-run {ids}"]
        commands.may_finish.clear()
        await stage.burst("y", "enter", "9", "enter")  # nothing before the prompt may answer it
        commands.may_finish.set()
        await shown(stage, "Type your answer")
        await stage.burst("2", "enter")
        await shown(stage, "u: undo")
        assert commands.ran[1:] == [f"ledger delete {ids}", "answered '2\\n'"]
        assert feed.refreshed == 1
        await stage.press("u")
        await shown(stage, "Press y to run it")
        assert commands.ran[-1] == "undo apply --dry-run run-1"
        await stage.press("n", "escape")
        assert "marked" not in stage.lines[2]
        assert len(commands.ran) == 4

    play(app, story)


@pytest.mark.system
def test_escape_interrupts_a_change_and_keeps_its_output(last):
    commands = FakeCommands(prompt="Continue? [y/N] ", outcome=Outcome(130))

    async def story(stage):
        await stage.press("4", "C")
        await shown(stage, "Press y to run it")
        await stage.press("y", "escape")
        await shown(stage, "✗ exit code 130")
        assert commands.ran[1:] == [f"ledger recover {WATCHED}", f"answered {INTERRUPT!r}"]
        assert "u: undo" not in stage.text

    play(still(last, commands=commands)[0], story)


@pytest.mark.system
def test_a_command_that_cannot_start_says_why(last):
    async def story(stage):
        await stage.press("d")
        await shown(stage, "cannot start bkctl: Cannot allocate memory")

    play(still(last, commands=FakeCommands(outcome=OSError(12, "Cannot allocate memory")))[0], story)


@pytest.mark.system
def test_a_read_only_view_offers_and_runs_no_change(last):
    commands = FakeCommands(read_only=True)
    app, _ = still(last, commands=commands)

    async def story(stage):
        await stage.press("4", "ctrl+d", "F", "a")
        assert isinstance(app.screen, ActionMenu)
        assert {action.danger for action in app.screen.rows} == {Danger.SCREEN, Danger.CHECK}
        await stage.burst("escape", *":ledger delete 1 --confirm 1", "enter")
        await shown(stage, "exit code")
        assert commands.ran == ["--read-only ledger delete 1 --confirm 1"]

    play(app, story)


@pytest.mark.system
def test_a_directory_has_its_own_actions(last):
    commands = FakeCommands()

    async def story(stage):
        await stage.press("7", "ctrl+d")
        await shown(stage, "Press y to run it")
        assert commands.ran == ["disk offline --dry-run 10.0.0.2:3181 /data/ledgers-1"]

    play(still(last, commands=commands)[0], story)


@pytest.mark.system
def test_the_command_line_completes_recalls_and_opens_screens(last):
    commands = FakeCommands()
    app, _ = still(last, commands=commands)

    async def story(stage):
        await stage.burst(*":booki", "tab", *" why", "tab", *"10.0.0.2", "tab", "enter")
        await shown(stage, "exit code 0")
        await stage.burst("q", ":", "up", "enter")
        await stage.until(lambda: len(commands.ran) == 2)
        assert set(commands.ran) == {"--read-only bookie why-readonly 10.0.0.2:3181"}
        await stage.press("escape")
        for line, crumbs in (
            ("bookies", "Bookies"),
            ("bookie 10.0.0.5", "Bookies › Bookie 10.0.0.5:3181"),
            ("ledger 777", "Bookies › Bookie 10.0.0.5:3181 › Ledger 777"),
            ("ledger list | wc", "Bookies › Bookie 10.0.0.5:3181 › Ledger 777"),
            ("ledger 'x", "Bookies › Bookie 10.0.0.5:3181 › Ledger 777"),
        ):
            await stage.burst(":", *line, "enter")
            assert not isinstance(app.screen, CommandPane)
            assert stage.crumbs == crumbs

    play(app, story)


@pytest.mark.system
def test_keys_that_arrive_together_are_handled_in_order(last, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    app, feed = still(last)

    async def story(stage):
        await stage.burst(*"4/orders", "enter", *"2/10.0.0.3", "enter", "enter")
        assert stage.crumbs == "Bookies › Bookie 10.0.0.3:3181"
        assert "orders" in {query.text for query, _ in feed.asked if query is not None}

    play(app, story)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.system
def test_a_key_waits_until_a_new_screen_has_its_size(last, monkeypatch):
    monkeypatch.setattr("textual.screen.UPDATE_PERIOD", 0.3)  # the keys are faster than the next frame
    app, _ = still(last)

    async def story(stage):
        await stage.burst(*"2ss")  # s selects the next of the columns that fit
        assert "DISK▲" in stage.lines[3]

    play(app, story)
