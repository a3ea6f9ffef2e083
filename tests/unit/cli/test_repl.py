"""`bkctl repl`: its syntax, its completions, its history and its scripts."""

import io
import os
import random
import shlex
import subprocess
import sys
import threading
from contextlib import nullcontext
from unittest.mock import MagicMock, Mock

import pytest

from bkctl.cli.commands.repl import history
from bkctl.cli.commands.repl.background import Background
from bkctl.cli.commands.repl.cluster import ShellCluster
from bkctl.cli.commands.repl.last_object import LastObject
from bkctl.cli.commands.repl.pipelines import _expand
from bkctl.cli.commands.repl.plan import plan_pipeline
from bkctl.cli.commands.repl.session import Session
from bkctl.cli.commands.repl.shell import COMMAND_NAMES, is_own, run_texts
from bkctl.cli.commands.repl.syntax import parse_lines
from bkctl.cli.options import GlobalOptions
from bkctl.cli.shared.completer import candidates
from bkctl.errors import BadInputError
from bkctl.formats.shell_words import CommandNames, tokens_of
from tests.support.fuzzing import mutated_bytes
from tests.unit.cli.conftest import Bkctl
from tests.unit.inspection.scripted_cluster import scripted_cluster

pytestmark = pytest.mark.slow


def offered(line: str) -> list[str]:
    *words, begun = line.split(" ")
    return candidates(words, begun, lambda kind: [f"{kind}-1", f"{kind}-2"])


def test_tab_offers_what_may_come_next() -> None:
    assert "ledger" in offered("le")
    assert offered("ledger sh") == ["show"]
    assert offered("ledger show ") == ["ledgers-1", "ledgers-2"]
    assert offered("ledger read 7 ") == []
    assert offered("ledger verify 7 led") == ["ledgers-1", "ledgers-2"]
    assert offered("bookie show --cont") == ["--context"]
    assert offered("bookie show -C ") == ["contexts-1", "contexts-2"]
    assert offered("ledger list --state op") == ["open"]
    assert offered("ledger list --limit ") == []
    assert offered("ledger list --columns ledger_id,sta") == ["ledger_id,state"]
    assert offered("bookie list --sort -sta") == ["-state"]
    assert offered("bookie start -j ") == ["directories-1", "directories-2"]


def test_a_script_runs_line_by_line_and_ends_with_the_last_code(
    bkctl: Bkctl, monkeypatch: pytest.MonkeyPatch
) -> None:
    lines = "# a comment\n\nbkctl version -o json\nexplain 'no such code'\nledger &\nrepl\nexit\nversion\n"
    monkeypatch.setattr(sys, "stdin", io.StringIO(lines))
    result = bkctl("repl")
    assert result.code == 4, result.err
    assert result.out.count('"Version"') == 1
    assert "line 5 of stdin: & is not supported" in result.err
    assert "this is a session already" in result.err


NAMES = CommandNames(is_own, {"wc", "seq", "top"}.__contains__)


def new_session(last_id=None, **options):
    options = GlobalOptions(**options)
    return Session(
        options, ShellCluster.resolve(options), False, last=last_id and LastObject("stream", last_id)
    )


def parsed(line):
    """Return the line with `[]` around each command of bkctl, and `{}` around each external one."""

    def text(stage):
        redirections = [f"({operator}{target.text})" for operator, target in stage.redirections]
        words = [word.expanded("7", os.path.expanduser) for word in stage.words]
        return f"{{{stage.script}}}" if stage.script else f"[{','.join([*words, *redirections])}]"

    pipelines = []
    for each in parse_lines([line], NAMES):
        if each.error:
            raise each.error
        pipelines += each.pipelines
    return "".join(each.connector + "|".join(map(text, each.stages)) for each in pipelines)[1:]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        (
            "ledger list|wc -l; health && version || exit;",
            "[ledger,list]|{wc -l};[health]&&[version]||[exit]",
        ),
        ("seq 3 | bkctl ledger write >out 2>&1 # note", "{seq 3}|[ledger,write,(>out),(2>&1)]"),
        ("ledger list --filter size>1G -u zk://a;b/l", "[ledger,list,--filter,size>1G,-u,zk://a;b/l]"),
        ("ledger read $_:1 \"$_\" '$_' \\$_ '|' ''", "[ledger,read,7:1,7,$_,$_,|,]"),
        (
            "!for i in $(a | top); do b; done | ledger write",
            "{for i in $(a | top); do b; done}|[ledger,write]",
        ),
        (
            "!X=1; echo $X; if a; then b; fi | ledger write",
            "{X=1; echo $X};{if a; then b; fi}|[ledger,write]",
        ),
        (
            "log create a;log list&&health --filter a=b|wc",
            "[log,create,a];[log,list]&&[health,--filter,a=b]|{wc}",
        ),
        (
            "health --query items[?a>`1`].{a:a,b:b} -u a://b?c&d",
            "[health,--query,items[?a>`1`].{a:a,b:b},-u,a://b?c&d]",
        ),
        ("\\q\n?", "[exit];[help]"),
        ("health | top; wc; health | nothing", "[health]|[top];[wc];[health]|[nothing]"),
    ],
)
def test_a_line_is_split_like_that_of_a_shell(line, expected):
    assert parsed(line) == expected


def test_operators_within_a_query_are_text():
    assert parsed("health --query items|length(@) | wc") == "[health,--query,items|length(@)]|{wc}"


@pytest.mark.parametrize(
    "line", ["| wc", "health |", "health &&", "health ; ; health", "health >", "> x", "a\\", "\0"]
)
def test_an_incomplete_line_is_rejected(line):
    with pytest.raises(BadInputError):
        parsed(line)


def test_words_are_those_of_earlier_releases_and_no_line_crashes_the_parser():
    chance, sample = random.Random(1), b"""ledger 'a b' "c\\"d\\e" f\\ g --x=y | !wc "$_" > out; health"""
    for _ in range(2_000):
        line = mutated_bytes(sample, chance).decode("ascii", "ignore")
        try:
            parsed(line)
        except BadInputError:
            continue
        plain = line.partition("|")[0]
        if (
            plain.isprintable()
            and not set(plain) & set("#;&<>$`")
            and line[len(plain) - 1 :].startswith(" |")
        ):
            try:
                words = shlex.split(plain)
            except ValueError:  # the pipe is within quotes
                continue
            assert [token.text for token in tokens_of(plain, NAMES)] == words


@pytest.mark.parametrize(
    ("last_id", "line"), [("--yes", "log delete $_"), ("../x", "version > $_"), (None, "log show $_")]
)
def test_an_id_from_the_cluster_never_becomes_an_option_or_a_path(
    last_id, line, capsys, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    assert run_texts(new_session(last_id), [line], "test") == 2
    assert "$_ " in capsys.readouterr().err


def test_an_id_from_the_cluster_is_never_parsed(capsys):
    assert run_texts(new_session("a; exit 9 | b"), ["explain $_"], "test") == 3
    assert "a; exit 9 | b" in capsys.readouterr().err.lower()


@pytest.mark.parametrize(
    ("line", "is_private"),
    [
        (" health", True), ("!BKCTL_LEDGER_PASSWORD=x bkctl ledger read 1", True),
        ("bookie config set tlsKeyStorePassword=x", True), ("shell x -password y", True),
        ("health -u zk://alice:x@zk1/l", True), ("health -u zk://zk1:2181/l", False),
        ("ledger read 1 --password-file p", False), ("bookie config set bkctl.adminToken=env:T", False),
    ],
)  # fmt: skip
def test_the_history_omits_secrets(line, is_private):
    assert history.is_private(line) == is_private


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_a_file_stops_at_its_first_error_and_names_the_line(bkctl, tmp_path, encoding, newline):
    script = tmp_path / "nightly.bk"
    lines = ["version", "explain nothing || version", "", "explain nothing; version", "version"]
    script.write_bytes(newline.join(lines).encode(encoding))
    stopped, continued = (bkctl("repl", str(script), "-o", "json", *more) for more in ([], ["--keep-going"]))
    assert (stopped.code, stopped.out.count('"Version"')) == (3, 2)
    assert f"stopped at line 4 of {script}, which failed with exit code 3" in stopped.err
    assert (continued.code, continued.out.count('"Version"')) == (0, 4)


def test_stdin_stops_at_an_error_only_on_request_and_is_never_written_to_a_ledger(bkctl, uri, monkeypatch):
    for options, code, count in ([], 0, 1), (["--stop-on-error"], 2, 0):
        monkeypatch.setattr(sys, "stdin", io.StringIO("ledger write\nledger list --count\n"))
        result = bkctl("repl", "-u", uri, *options)
        assert (result.code, result.out) == (code, "0\n" * count)
        assert "stdin is the script itself" in result.err


def test_use_and_set_last_for_this_shell_alone(bkctl, uri):
    for name in "first", "second":
        assert bkctl("context", "add", name, uri).code == 0
    assert bkctl("context", "use", "first").code == 0
    lines = ["use second", "set output name; set timing on", "context show", "use none || set x", "exit 7"]
    result = bkctl("repl", "--keep-going", *(word for line in lines for word in ("-e", line)))
    assert (result.code, result.out) == (7, "second\n")
    assert " ms\n" in result.err
    assert "no setting 'x'" in result.err
    assert bkctl("context", "show", "-o", "name").out == "first\n"


@pytest.mark.parametrize(
    ("between", "is_kept"),
    [
        ("bookie list", True), ("ledger list --limit 1", True), ("ledger list", False),
        ("ledger list --state open", False), ("ledger list --filter nonsense", False),
        ("ledger create -E 9", False), ("ledger show 9", False), ("ledger show 2 9", False),
        ("ledger shwo 2", False), ("ledger show 2 > /no/such/file", False), ("ledger verify $_ 2", False),
        ("explain nothing && ledger show 2", False), ("ledger show 2 &\nversion", False),
        ("ledger lac 0x1", True), ("help ledger", True), ("metadata get 9", False),
    ],
)  # fmt: skip
def test_the_last_id_does_not_outlive_a_result_that_could_be_mistaken_for_it(bkctl, uri, between, is_kept):
    with scripted_cluster(uri, 2) as cluster:
        for ledger_id in 1, 2:
            cluster.ledger(ledger_id, sizes=(2, 2, 2))
        result = bkctl("repl", "-u", uri, "--keep-going", "-e", f"ledger show 1\n{between}; ledger show $_")
    assert (result.code, "$_ has no value" in result.err) == ((0, False) if is_kept else (2, True))


@pytest.fixture
def commands(monkeypatch):
    """The words of each command that the shell runs. None of them has an effect."""
    found = []

    def record(_session, command):
        found.append(command.words)
        return 0

    monkeypatch.setattr("bkctl.cli.commands.repl.pipelines._run_command", record)
    return found


@pytest.fixture(params=["pasted", "stdin", "file", "--execute"])
def enter(request, bkctl, monkeypatch, tmp_path):
    """Gives a text to a shell in one of the possible ways."""
    monkeypatch.chdir(tmp_path)

    def run(text, encoding="utf-8"):
        (tmp_path / "script").write_bytes(text.encode(encoding))
        with open("script", newline="\n") as stdin:
            monkeypatch.setattr(sys, "stdin", stdin)
            if request.param == "pasted":
                monkeypatch.setattr(stdin, "isatty", lambda: True)
                monkeypatch.setattr("bkctl.cli.commands.repl.shell.terminal_restored", nullcontext)
                monkeypatch.setattr(
                    "bkctl.cli.commands.repl.editor.entered_texts", lambda _: (each for each in [text])
                )
            return bkctl("repl", *{"file": ["script"], "--execute": ["-e", text]}.get(request.param, []))

    return run


@pytest.mark.parametrize(
    ("newline", "encoding"), [("\n", "utf-8-sig"), ("\r\n", "utf-16"), ("\r", "latin-1")]
)
def test_every_source_of_text_gives_the_same_commands(enter, commands, monkeypatch, newline, encoding):
    monkeypatch.setenv("HOME", "/home/a b")
    lines = [
        "# it's a runbook \\",
        "explain é  # note",
        "explain \\",
        " ~/a '~' &&",
        "",
        "explain 'a",
        "b'",
        "\\q",
        "x",
    ]
    assert enter(newline.join(lines), encoding).code == 0
    assert commands == [["explain", "é"], ["explain", "/home/a b/a", "~"], ["explain", "a\nb"]]


def test_unsupported_syntax_never_becomes_an_argument_or_a_file(enter, commands, tmp_path):
    endings = (
        "&", "b&", ">&2", "1>&2", "&>f", "1>f", ">|f", "<>f", "<<<x", "<(x)", "|& cat", "$X", '"${X}"',
        "$(x)", "`x`", "$?", "$'x'", "b*", "b?", "{b,c}", "{1..3}", "(b)", "--meta k=$X",
        "--filter length > 5", "--filter=length >= 5", "\\ ", "'b", "\\", "<<END\nlog create b\nEND",
    )  # fmt: skip
    blocks = ("if false\nthen\nlog create b\nfi", "!for a in b; do\nlog create b\ndone")
    for text in (*(f"log create a {ending}" for ending in endings), *blocks):
        assert (enter(text).code, commands) == (2, []), text
    assert os.listdir(tmp_path) == ["script"]


def test_a_list_is_not_read_from_the_script_itself(bkctl, uri, monkeypatch):
    monkeypatch.setattr(sys, "stdin", io.StringIO("log create -\nledger list --count\n"))
    result = bkctl("repl", "-u", uri)
    assert (result.out, "stdin is the script itself" in result.err) == ("0\n", True)


_PIECES = (
    "a", "b7", "é", "-x", "/", ".", "x#", "%", "~", "~/", "~root",
    "''", '""', "' a  b'", "'$x;|\\'", "'a\nb'",
    '"a\'b"', r'"\$\`\"\\\a"', '"a\\\nb"', '"#>&*"',
    r"\ a", r"\;", r"\#", r"\~", r"\$", r"\'", "\\\\", "a\\\n",
)  # fmt: skip
_SHELL_ONLY = ("$HOME", '"$#"', "`echo x`", "$(echo x)", "{a,b}", "*", "$((1))")
_SEPARATORS = (
    "\n",
    "\n\n",
    ";",
    " ; ",
    ";\n",
    "&&",
    " &&\n",
    " && # it's\n",
    " # a \\\n",
    "\n# 'x\n",
    " || ",
    "||",
)


def generated_text(chance):
    """Return commands without the documented differences: `$_`, and operators as text within a word."""
    text = ""
    for _ in range(chance.randint(1, 4)):
        text += "version "
        for _ in range(chance.randint(0, 4)):
            pieces = chance.choices(_PIECES * 12 + _SHELL_ONLY, k=chance.randint(1, 3))
            text += chance.choice([" ", "\t", " \\\n", " \\\n  "]) + "".join(pieces)
        text += chance.choice(_SEPARATORS)
    return f"{text}version end\n"


@pytest.mark.parametrize("shell", ["sh", pytest.param("bash", marks=pytest.mark.system)])
def test_generated_text_is_split_as_by_a_posix_shell_or_rejected(shell, monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", "/home/a b")
    chance = random.Random(1)
    texts = [generated_text(chance) for _ in range(1_500)]
    script = "version() { printf '<%s>' version \"$@\"; }\n" + "printf @\n".join(texts)
    (tmp_path / "script").write_text(script, encoding="utf-8")
    outputs = subprocess.check_output([shell, "script"], cwd=tmp_path, encoding="utf-8").split("@")
    for text, expected in zip(texts, outputs, strict=True):
        lines = list(parse_lines([text], NAMES))
        if any(line.error for line in lines):
            assert any(piece in text for piece in _SHELL_ONLY), text
            continue
        run = [each for line in lines for each in line.pipelines if each.connector != "||"]
        words = [word.expanded("", os.path.expanduser) for each in run for word in each.stages[0].words]
        assert "".join(f"<{word}>" for word in words) == expected, text


@pytest.mark.parametrize(
    ("line", "places"),
    [
        ("ledger list", "SHELL"), ("top", "PROCESS"), ("ledger list | wc", "SHELL PROCESS"),
        ("ledger list | wc | ledger verify -", "STORED PROCESS SHELL"),
        ("ledger list --watch | ledger write", "PROCESS SHELL"), ("history | ledger write", "STORED SHELL"),
        ("seq 3 | ledger write | ledger show -", "PROCESS PROCESS SHELL"),
    ],
)  # fmt: skip
def test_the_plan_of_a_pipeline(line, places):
    (pipeline,) = next(parse_lines([line], COMMAND_NAMES)).pipelines
    plan = plan_pipeline([_expand(new_session(), stage) for stage in pipeline.stages])
    assert " ".join(place.name for place in plan) == places


@pytest.mark.parametrize("line", ["ledger list | history | version", "ledger list | version > /no/such/file"])
def test_no_part_of_an_invalid_pipeline_runs(commands, line):
    assert run_texts(new_session(), [line], "test") != 0
    assert commands == []


def test_the_status_line_does_not_keep_a_state_that_a_command_has_put_in_doubt(uri, monkeypatch):
    session, first, second = (
        new_session(metadata_uri=uri),
        MagicMock(returncode=0),
        MagicMock(returncode=None),
    )
    monkeypatch.setattr(Background, "_start", Mock(side_effect=[first, second]))
    background = Background(session, lambda: None)
    background.check_health()
    assert background.health()[0] == "healthy"
    assert run_texts(session, ["health"], "test") == 10
    background.check_health()
    for code, state in (
        (None, "checking …"),
        (10, "unhealthy"),
        (124, "health unknown"),
        (-9, "health unknown"),
    ):
        second.returncode = code
        assert background.health()[0] == state


@pytest.mark.parametrize(
    ("codes", "state"), [([0], "healthy"), ([11, 124, 0], "healthy"), ([10] * 4, "unhealthy")]
)
def test_an_idle_status_line_rechecks_a_problem_a_few_times(uri, monkeypatch, codes, state):
    start, clock = Mock(side_effect=[MagicMock(returncode=code) for code in codes]), Mock(return_value=0)
    monkeypatch.setattr(Background, "_start", start)
    monkeypatch.setattr("bkctl.cli.commands.repl.background.time", Mock(monotonic=clock))
    background = Background(new_session(metadata_uri=uri), lambda: None)
    background.check_health()
    for _ in range(10):
        clock.return_value += 30
        background.recheck_problem()
    assert (start.call_count, background.health()[0]) == (len(codes), state)


def test_the_status_line_reports_that_no_bookie_is_reachable(uri, monkeypatch):
    rows = b'{"code": "NO_BOOKIE_REACHABLE", "muted": false}', b'{"code": "AUDI'
    monkeypatch.setattr("subprocess.Popen", Mock(return_value=MagicMock(returncode=10, stdout=rows)))
    checked = threading.Event()
    background = Background(new_session(metadata_uri=uri), checked.set)
    background.check_health()
    checked.wait()
    assert background.health()[0] == "no bookie reachable"
