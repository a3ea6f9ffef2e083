"""Commands for tests of the view. They are inspected for real, but their processes are scripted."""

import asyncio

from bkctl.cli.commands.top.subcommands import Subcommands
from bkctl.config.contexts import Context
from bkctl.tui.commands import INTERRUPT, Outcome


class FakeCommands(Subcommands):
    """Notes what is run. A change prints `prompt`, if there is one, and succeeds if the answer is `y`."""

    def __init__(self, *, read_only=False, prompt="", outcome=Outcome(0), output="done\r\n"):  # noqa: B008
        super().__init__(Context("", "memory://", read_only=read_only))
        self.ran = []
        self.may_finish = asyncio.Event()
        self.may_finish.set()
        self._prompt, self._outcome, self._output = prompt, outcome, output

    async def run(self, words, terminal, *, may_change):
        self.ran.append(" ".join(words if may_change else ["--read-only", *words]))
        if "--dry-run" in words:
            terminal.write("dry run: this changes something\r\n")
            return Outcome(0)
        try:
            await self.may_finish.wait()
        except asyncio.CancelledError:
            self.ran.append("stopped")
            raise
        if self._prompt and may_change:
            terminal.write(self._prompt)
            answer = ""
            while not answer.endswith(("\n", INTERRUPT)):
                answer += await terminal.keys.get()
            self.ran.append(f"answered {answer!r}")
            terminal.write("\r\n")
        if isinstance(self._outcome, Exception):
            raise self._outcome
        terminal.write(self._output)
        return self._outcome

    def stopped(self, snapshot):
        return None
