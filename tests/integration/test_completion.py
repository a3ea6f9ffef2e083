"""Tab completion in real, interactive bash, zsh and fish shells."""

import asyncio
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from bkctl.formats.cookie import make_cookie
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, Segment
from tests.integration.terminal import Terminal
from tests.support.bookie_process import bkctl
from tests.support.forking.process import run_bkctl
from tests.support.polling import TIMEOUT_S, eventually

SCRIPTS = Path(__file__).parents[2] / "completions"
BOOKIES = [BookieId(f"b{n}.example.org:3181") for n in (1, 2)]
LEDGERS = [4711, 4712, 4850]

_BASHRC = """
source /usr/share/bash-completion/bash_completion
bind 'set show-all-if-ambiguous on'
bind 'set page-completions off'
bind 'set bell-style none'
PS1='here> '
"""
_ZSHRC = """
fpath=($XDG_DATA_HOME/zsh/site-functions $fpath)
autoload -U compinit
compinit -u -d $ZDOTDIR/dump
setopt no_beep no_list_ambiguous
PS1='here> '
"""
_FISH_CONFIG = """
function fish_prompt; echo -n 'here> '; end
function fish_greeting; end
"""
_PLACES = {
    "bash": ("bkctl.bash", "bash-completion/completions/bkctl"),
    "zsh": ("_bkctl", "zsh/site-functions/_bkctl"),
    "fish": ("bkctl.fish", "fish/vendor_completions.d/bkctl.fish"),
}


class Prompt:
    """An interactive shell whose completions are where the wheel puts them."""

    def __init__(self, shell: str, home: Path, uri: str) -> None:
        self.shell = shell
        data = home / "share"
        script, place = _PLACES[shell]
        (data / place).parent.mkdir(parents=True)
        (data / place).symlink_to(SCRIPTS / script)
        (home / "fish").mkdir()
        (home / ".bashrc").write_text(_BASHRC)
        (home / ".zshrc").write_text(_ZSHRC)
        (home / "fish/config.fish").write_text(_FISH_CONFIG)
        environment = {
            "HOME": str(home),
            "ZDOTDIR": str(home),
            "XDG_CONFIG_HOME": str(home),
            "XDG_CACHE_HOME": str(home / "cache"),
            "XDG_DATA_HOME": str(data),
            "XDG_DATA_DIRS": f"{data}:/usr/local/share:/usr/share",
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "BKCTL_METADATA_URI": uri,
            "TERM": "xterm-256color",
            "LANG": "C.UTF-8",
        }
        command = ["bash", "--rcfile", str(home / ".bashrc"), "-i"] if shell == "bash" else [shell, "-i"]
        self.terminal = Terminal(command, 150, 60, environment)

    def __enter__(self) -> "Prompt":
        self.terminal.shows("here>")
        return self

    def __exit__(self, *_: object) -> None:
        self.terminal.__exit__()

    def tab(self, line: str, *words: str) -> str:
        """Type `line`, press Tab until all `words` appear, and return the screen's text.

        The first Tab loads the completion script, so a dynamic lookup may miss its deadline.
        """
        self._clear()
        deadline, answer_s = time.monotonic() + TIMEOUT_S, 2.0
        while time.monotonic() < deadline:
            self.terminal.press("C-u")
            self.terminal.type(line)
            self.terminal.press("Tab")
            next_tab = time.monotonic() + answer_s
            while time.monotonic() < next_tab:
                text = self.terminal.text
                if all(word in text for word in words):
                    return text
                time.sleep(0.05)
            answer_s *= 1.5  # so that a slow shell is not interrupted every time
        raise AssertionError(f"Tab does not show {words} behind '{line}':\n{text}")

    def _clear(self) -> None:
        """Clear the line. If the shell is still completing, the first Ctrl-C only cancels that."""
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            self.terminal.press("C-c", "C-l")
            next_press = time.monotonic() + 2.0
            while time.monotonic() < next_press:
                if len(self.terminal.text.split()) == 1:
                    return
                time.sleep(0.05)
        raise AssertionError(f"the line stays:\n{self.terminal.text}")


@pytest.fixture(scope="module")
def uri(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Return the URI of a cluster with two lost bookies and three ledgers."""
    uri = f"sqlite://{tmp_path_factory.mktemp('store')}/metadata.db"
    assert bkctl("cluster", "init", "-u", uri).returncode == 0

    async def fill() -> None:
        store = await MetadataStore.open(uri)
        for bookie in BOOKIES:
            cookie = make_cookie(bookie, ["/journal"], ["/ledgers"], instance_id="1")
            await store.cookies.create(bookie, cookie)
        metadata = LedgerMetadata(2, 2, 2, (Segment(EntryId(0), tuple(BOOKIES)),), ctime_ms=0, password=b"")
        for ledger_id in LEDGERS:
            await store.ledgers.create(metadata, LedgerId(ledger_id), creator_token=7)
        await store.close()

    asyncio.run(fill())
    return uri


@pytest.fixture(params=["bash", "zsh", "fish"])
def prompt(request: pytest.FixtureRequest, tmp_path: Path, uri: str) -> Iterator[Prompt]:
    with Prompt(request.param, tmp_path, uri) as prompt:
        yield prompt


def test_tab_knows_commands_options_and_values(prompt: Prompt) -> None:
    """Completes a noun, verbs with descriptions, an option and its values, also after a global option."""
    prompt.tab("bkctl led", "bkctl ledger")
    text = prompt.tab("bkctl ledger ", "show", "recover", "tail")
    if prompt.shell != "bash":
        assert "Show the state, quorums, segments" in text
    prompt.tab("bkctl ledger list --cou", "list --count")
    prompt.tab("bkctl ledger list --state ", "in_recovery", "closed")
    prompt.tab("bkctl -C x --timeout 3 ledger list --st", "--state")
    prompt.tab("bkctl -o ", "jsonl", "yaml")
    prompt.tab("bkctl ledgers ls --cou", "ls --count")  # aliases
    prompt.tab("bkctl context new --prot", "new --protect")
    prompt.tab("bkctl shell listledgers -booki", "-bookieid")
    text = prompt.tab("bkctl ledger delete --", "--yes", "--no-input", "--confirm")
    if prompt.shell != "bash":
        assert "Never prompt" in text


def test_tab_knows_bookies_ledgers_and_contexts(prompt: Prompt, uri: str, tmp_path: Path) -> None:
    environment = os.environ | {"XDG_CONFIG_HOME": str(tmp_path), "XDG_CACHE_HOME": str(tmp_path / "cache")}
    run = partial(run_bkctl, env=environment, capture_output=True, check=True)
    run(["context", "add", "staging", uri])
    # A refresh of the cache is killed after 5 s, which a new interpreter on a busy machine can spend on
    # imports. A forked command has none to do, and Tab uses its results even when they are stale.
    eventually(lambda: run(["__values", "bookies", "-u", uri]).stdout, "the bookies are cached")
    eventually(lambda: run(["__values", "ledgers", "-u", uri]).stdout, "the ledgers are cached")

    text = prompt.tab("bkctl bookie show ", *BOOKIES)
    if prompt.shell != "bash":
        assert "lost" in text
    prompt.tab("bkctl bookie show b2", f"bkctl bookie show {BOOKIES[1]}")
    prompt.tab(f"bkctl bookie show {BOOKIES[1][:-2]}", f"bkctl bookie show {BOOKIES[1]}")
    prompt.tab("bkctl ledger show ", *map(str, LEDGERS))
    prompt.tab("bkctl ledger show 48", "bkctl ledger show 4850")
    prompt.tab("bkctl context use ", "staging")
    prompt.tab("bkctl -C stag", "bkctl -C staging")


def test_tab_knows_files_and_directories(prompt: Prompt, tmp_path: Path) -> None:
    (tmp_path / "conf-directory").mkdir()
    (tmp_path / "bk_server.conf").touch()
    prompt.tab(f"bkctl bookie files -c {tmp_path}/bk_s", "bk_server.conf")
    prompt.tab(f"bkctl bookie files -j {tmp_path}/conf-d", "conf-directory/")


def values(home: Path, *words: str) -> tuple[str, str]:
    """Run the lookup behind one Tab, and return its stdout and stderr."""
    command = [str(Path(sys.executable).with_name("bkctl")), "__values", *words]
    environment = {**os.environ, "XDG_CACHE_HOME": str(home), "XDG_CONFIG_HOME": str(home)}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
    return done.stdout, done.stderr


def test_completion_does_not_wait_for_a_store_that_hangs(tmp_path: Path) -> None:
    """The store accepts the connection and never responds, so a background process waits for 5 s.

    tests/unit/cli/test_dynamic_completion.py checks the deadline, which a busy machine could miss here.
    """
    with socket.create_server(("127.0.0.1", 0)) as store:
        uri = f"zk://127.0.0.1:{store.getsockname()[1]}/ledgers"

        def is_asked() -> bool:
            assert values(tmp_path, "bookies", "bkctl", "-u", uri, "bookie", "show") == ("", "")
            return any((tmp_path / "bkctl/completion").glob("bookies-*"))

        eventually(is_asked, "the store is asked")


def test_old_values_are_shown_while_the_store_hangs(tmp_path: Path, uri: str) -> None:
    """A lookup that misses its deadline prints nothing, so the test retries as a user would."""
    known = "".join(f"{ledger_id}\t\n" for ledger_id in LEDGERS)

    def answers() -> bool:
        out, err = values(tmp_path, "ledgers", "bkctl", "-u", uri, "ledger", "show")
        assert (out in ("", known), err) == (True, "")
        return out == known

    def answers_with_old_values() -> bool:
        os.utime(cached, (0, 0))
        return answers()

    eventually(answers, "the store told its ledgers")
    (cached,) = (path for path in (tmp_path / "bkctl/completion").iterdir() if not path.suffix)
    Path(uri.removeprefix("sqlite://")).rename(tmp_path / "away")
    try:
        eventually(answers_with_old_values, "old values are shown")
    finally:
        (tmp_path / "away").rename(uri.removeprefix("sqlite://"))


@pytest.mark.parametrize("words", [[], ["nothing"], ["bookies"], ["journals", "-j", "/nonexistent"]])
def test_what_cannot_be_answered_is_answered_by_nothing(tmp_path: Path, words: list[str]) -> None:
    assert values(tmp_path, *words) == ("", "")
