"""Prompts for confirmation like BookieShell. Source: upstream IOUtils.confirmPrompt."""

import sys

from bkctl.cli.commands.shell.text import print_lines
from bkctl.cli.confirm import name_cluster
from bkctl.runtime.text import one_line


def confirm_prompt(question: str) -> bool:
    """Prompt until the answer is yes or no. Existing scripts supply it through a pipe."""
    if sys.stdin.isatty():
        name_cluster()
    while True:
        sys.stdout.write(f"{one_line(question)} (Y or N) ")
        sys.stdout.flush()
        line = sys.stdin.readline()
        answer = line.strip().lower()
        if answer in ("y", "yes", "n", "no") or not line:
            return answer.startswith("y")
        print_lines([f"Invalid input: {line.strip()}"])
