"""Follows docs/tutorial.md from top to bottom, and compares the output of every step.

A command that the page leaves running appears a second time, with the output that it has printed since.
"""

import contextlib
import re
import shlex
import sys

from tests.integration.terminal import Terminal
from tests.support.forking.process import path_with_bkctl
from tests.support.manual import DOCS, TerminalCommand, missing_lines, steps_of
from tests.support.polling import eventually

STEPS = list(steps_of(DOCS / "tutorial.md"))
CODES = {"bkctl health": 10, "bkctl ledger diagnose 0": 10, 'echo "one more" | bkctl ledger write 0': 8}
PROMPT = "Continue? [y/N] "


def comparable(line):
    """Remove what depends on the order of the ensemble, or on the number of adds in flight."""
    if " (unavailable)" in line:
        line = line.replace(" (unavailable)", "") + " (unavailable)"
    return re.sub(r"entr(y|ies) rewritten", "entries rewritten", line)


def screen_texts(shown):
    """Split the lines of `top` into their texts, without graphs, bars, rates and truncated ends."""
    cells = (cell for line in shown for cell in re.split(r"  +|[⠀-⣿■·▸]+", line))
    return [cell.replace("; …", "") for cell in cells if re.search("[A-Za-z]", cell)]


class Reader:
    """Enters the commands of the page in its four terminals."""

    def __init__(self, bkctl, directory, stack):
        self._directory, self._stack = directory, stack
        path = path_with_bkctl()
        self._environment = bkctl.environment | {"PATH": path}
        self.writer = self.follower = self.top = None
        self.printed = {}

    def follow(self, step):
        shown = [comparable(self._here(line)) for line in step.shown]
        if step.command == "bkctl top":
            self._watch(shown)
        elif step.command.startswith("bkctl ledger tail"):
            self.follower = self._start(step.command)
            self.follower.wait_for(shown)
            eventually(lambda: "order 3" in self.follower.printed(), "the follower has four entries")
        elif step.command == "bkctl health":  # the auditor may not have noticed the lost bookie yet
            eventually(lambda: self._prints(step.command, shown), "health shows what the page does")
            self._run(step, shown)
        elif not step.command.startswith("for "):
            self._run(step, shown)
        elif self.writer is None:
            self.writer = self._start(step.command.replace("sleep 1", "sleep 0.2"))
        else:
            assert self.writer.wait() == 8
            self.writer.wait_for(shown)

    def _here(self, text):
        return text.replace("/tmp/tutorial", str(self._directory))

    def _start(self, command, typed=""):
        started = TerminalCommand(self._here(command), self._environment, typed=typed)
        return self._stack.enter_context(contextlib.closing(started))

    def _prints(self, command, shown):
        started = self._start(command)
        started.wait()
        return not missing_lines(shown, "\n".join(map(comparable, started.printed().splitlines())))

    def _run(self, step, shown):
        answers = [line.removeprefix(PROMPT) for line in shown if line.startswith(PROMPT)]
        command = self._start(step.command, "".join(f"{answer}\n" for answer in answers))
        assert command.wait() == CODES.get(step.command, 0), f"{step}: {command.printed()}"
        printed = "\n".join(map(comparable, command.printed().splitlines()))
        # The terminal has echoed the answer before the prompt.
        expected = [PROMPT if line.startswith(PROMPT) else line for line in shown]
        assert missing_lines(expected, printed) == [], f"{step}: {printed}"
        self.printed[step.command] = printed
        if step.command.startswith("bkctl cluster wait-healthy"):
            self.top.press("q")
            self.top.shows("ENDED 0")
        if step.command.startswith("bkctl ledger recover"):
            assert self.follower.wait() == 0

    def _watch(self, shown):
        if self.top is None:
            own = {name: value for name, value in self._environment.items() if name.startswith("XDG_")}
            command = [sys.executable, "-m", "bkctl", "top"]
            self.top = self._stack.enter_context(Terminal(command, 100, 40, own | {"LC_ALL": "C.UTF-8"}))
            self.top.shows("4 rw", "ENSEMBLE")
        else:
            self.top.shows("ensemble changed")
            self.top.until(lambda text: not missing_lines(screen_texts(shown), text), shlex.join(shown))


def test_the_tutorial_works_as_written(bkctl, tmp_path):
    directory = tmp_path / "tutorial"
    with contextlib.ExitStack() as stack:
        stack.callback(lambda: directory.exists() and bkctl.run("cluster", "down", "--dir", str(directory)))
        reader = Reader(bkctl, directory, stack)
        for step in STEPS:
            reader.follow(step)
        followed = re.findall(r"order (\d+)", reader.follower.printed())
        (acknowledged,) = re.findall(r"stored up to entry (\d+)", reader.writer.printed())

    # The comparison ignores numbers, so check what the page says about them.
    (last,) = map(int, re.findall(r"closed at entry (\d+)", reader.printed["bkctl ledger recover 0"]))
    assert last >= int(acknowledged)
    assert followed == [str(number) for number in range(last + 1)]
    assert f"{last + 1} entries, {3 * (last + 1):,} replicas" in reader.printed["bkctl ledger verify 0"]
    assert "unavailable" not in reader.printed["bkctl ledger show 0"]
    assert not directory.exists()
