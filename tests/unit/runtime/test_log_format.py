"""Log records are formatted as text, for journald or as JSON, even if they contain untrusted text."""

import io
import json
import logging
import os
import re
import subprocess
import sys
import termios

import pytest

from bkctl.runtime.log_format import log_to, message_line, print_ready

pytestmark = pytest.mark.slow


def test_untrusted_text_cannot_add_log_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logging.getLogger(), "handlers", [])
    stream = io.StringIO()
    log_to(stream, logging.INFO, "%(levelname)s %(message)s")
    logging.getLogger("bkctl.test").warning("closing %s", "\x1b[2Jpeer\nERROR all is lost")
    assert stream.getvalue() == "WARNING closing \\x1b[2Jpeer\\nERROR all is lost\n"


PROGRAM = r"""
import logging, sys, threading, warnings
from bkctl.runtime.log_format import configured_level, log_to, message_line
log_to(sys.stderr, configured_level(logging.INFO), "TIME %(message)s")
for level in (10, 20, 30):
    logging.getLogger("part").log(level, "level %d%s", level, "\n<0>\udcff")
sys.stderr.write(message_line(sys.stderr, logging.ERROR, "100% full"))
warnings.warn("deprecated")
thread = threading.Thread(target=lambda: 1 / 0)
thread.start()
thread.join()
raise ValueError("two\n<0>lines\0" + "x" * 60_000)
"""


def logged(tmp_path, **variables):
    """Run the program, and return its log. `{stderr}` in a variable stands for the identity of its stderr."""
    with (tmp_path / "log").open("w+") as log:
        status = os.fstat(log.fileno())
        own = {
            name: text.format(stderr=f"{status.st_dev}:{status.st_ino}") for name, text in variables.items()
        }
        subprocess.run([sys.executable, "-c", PROGRAM], stderr=log, env=os.environ | own, check=False)
        log.seek(0)
        return log.read().splitlines()


@pytest.mark.parametrize("variables", [{"JOURNAL_STREAM": "{stderr}"}, {"BKCTL_LOG_FORMAT": "journald"}])
def test_every_line_for_journald_has_a_priority_and_no_time(tmp_path, variables):
    lines = logged(tmp_path, BKCTL_LOG_LEVEL="DEBUG", **variables)
    assert lines[0] == r"<7>level 10\n<0>\udcff"
    assert [line[:3] for line in lines[1:5]] == ["<6>", "<4>", "<3>", "<4>"]
    assert "<2>ZeroDivisionError: division by zero" in lines
    assert all(line.startswith("<2>") and line.isprintable() and len(line) < 48 << 10 for line in lines[5:])


@pytest.mark.parametrize(
    "variables", [{"JOURNAL_STREAM": "8:1"}, {"JOURNAL_STREAM": "{stderr}", "BKCTL_LOG_FORMAT": "text"}]
)
def test_the_log_is_text_if_stderr_is_redirected_or_text_is_requested(tmp_path, variables):
    assert logged(tmp_path, **variables)[1:3] == [r"TIME level 30\n<0>\udcff", "100% full"]


def test_every_line_of_a_json_log_is_one_record(tmp_path):
    records = [*map(json.loads, logged(tmp_path, BKCTL_LOG_FORMAT="json", JOURNAL_STREAM="{stderr}"))]
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT[\d:]{8}\.\d{3}Z", records[0].pop("time"))
    assert records[0] == {"level": "info", "logger": "part", "message": "level 20\n<0>\\udcff"}
    assert [each["level"] for each in records[1:]] == ["warning", "error", "warning", "critical", "critical"]
    assert "ValueError: two\n" in records[-1]["exception"]


def test_invalid_variables_are_reported_and_ignored(tmp_path):
    assert logged(tmp_path, BKCTL_LOG_FORMAT="xml", BKCTL_LOG_LEVEL="loud")[:3] == [
        "TIME BKCTL_LOG_FORMAT=xml is ignored; choose from text, journald, json",
        "TIME BKCTL_LOG_LEVEL=loud is ignored; choose from debug, info, warning, error",
        r"TIME level 20\n<0>\udcff",
    ]


@pytest.mark.parametrize(
    ("variables", "line"),
    [
        ({"JOURNAL_STREAM": "{stdout}"}, "<6>ready b1"),
        ({"JOURNAL_STREAM": "{stdout}", "BKCTL_LOG_FORMAT": "json"}, "ready b1"),
        ({"JOURNAL_STREAM": "8:1", "BKCTL_LOG_FORMAT": "journald"}, "ready b1"),
        ({}, "ready b1"),
    ],
)
def test_the_ready_line_has_a_priority_only_in_the_journal(tmp_path, monkeypatch, variables, line):
    with (tmp_path / "out").open("w") as out, monkeypatch.context() as patch:
        status = os.fstat(out.fileno())
        for name, text in variables.items():
            patch.setenv(name, text.format(stdout=f"{status.st_dev}:{status.st_ino}"))
        patch.setattr(sys, "stdout", out)
        print_ready("b1")
        assert (tmp_path / "out").read_text() == f"{line}\n"


def test_a_message_wraps_between_words_only_on_a_terminal():
    controller, device = os.openpty()
    with open(controller), open(device, "w") as terminal:
        termios.tcsetwinsize(device, (24, 10))
        assert message_line(terminal, logging.ERROR, "no such ledger") == "no such   ledger\n"
    assert message_line(io.StringIO(), logging.ERROR, "no such ledger") == "no such ledger\n"
