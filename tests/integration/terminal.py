"""A real terminal for tests, in a private tmux server."""

import os
import shlex
import subprocess
import time
import uuid
from collections.abc import Callable

from tests.support.polling import ConditionTimeoutError, eventually


class Terminal:
    """A context manager that runs one program in a window of `width` x `height`.

    After the program exits, the window stays open and shows `ENDED` and the exit code.
    """

    def __init__(self, command: list[str], width: int, height: int, environment: dict[str, str]) -> None:
        self._socket = f"bkctl-test-{uuid.uuid4().hex[:12]}"
        words = shlex.join(["env", *(f"{key}={value}" for key, value in environment.items()), *command])
        script = f"trap : INT; {words}; echo ENDED $?; exec sleep 600"
        size = ["-x", str(width), "-y", str(height)]
        self._tmux("-f", os.devnull, "new-session", "-d", *size, "sh", "-c", script)

    def __enter__(self) -> "Terminal":
        return self

    def __exit__(self, *_: object) -> None:
        self._tmux("kill-server")

    def press(self, *keys: str) -> None:
        """Press keys by their tmux names, such as Enter, Escape, C-c or a character."""
        for key in keys:
            self._tmux("send-keys", key)
            time.sleep(0.05)  # otherwise a program may read two keys as one escape sequence

    def type(self, text: str) -> None:
        """Type literal text all at once."""
        self._tmux("send-keys", "-l", "--", text)

    def resize(self, width: int, height: int) -> None:
        self._tmux("resize-window", "-x", str(width), "-y", str(height))

    @property
    def text(self) -> str:
        return self._tmux("capture-pane", "-p")

    @property
    def colored_text(self) -> str:
        """The screen's text, including escape sequences."""
        return self._tmux("capture-pane", "-p", "-e")

    @property
    def pid(self) -> int:
        """The pid of the shell, whose child is the program."""
        return int(self._tmux("display-message", "-p", "#{pane_pid}"))

    @property
    def modes(self) -> dict[str, str]:
        """The modes that a full-screen program changes: alternate screen, cursor and mouse."""
        names = ("alternate_on", "cursor_flag", "mouse_any_flag")
        values = self._tmux("display-message", "-p", " ".join(f"#{{{name}}}" for name in names)).split()
        return dict(zip(names, values, strict=True))

    def shows(self, *words: str) -> str:
        """Wait until all of `words` are on the screen."""
        return self.until(lambda text: all(word in text for word in words), f"shows {words}")

    def until(self, condition: Callable[[str], bool], what: str) -> str:
        """Wait until the text on the screen satisfies `condition`, and return that text."""
        text = ""

        def is_shown() -> bool:
            nonlocal text
            text = self.text
            return condition(text)

        try:
            eventually(is_shown, what)
        except ConditionTimeoutError as error:
            error.add_note(text)
            raise
        return text

    def _tmux(self, *arguments: str) -> str:
        result = subprocess.run(
            ["tmux", "-L", self._socket, *arguments], capture_output=True, text=True, check=False, timeout=60
        )
        assert result.returncode == 0, result.stderr
        return result.stdout
