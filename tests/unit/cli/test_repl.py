"""`bkctl repl`: its syntax, its completions, its history and its scripts."""

import io
import random
import shlex
import sys

import pytest

from bkctl.cli.commands.repl import history
from bkctl.cli.commands.repl.pipelines import run_pipeline
from bkctl.cli.commands.repl.session import Session
from bkctl.cli.commands.repl.shell import is_own
from bkctl.cli.commands.repl.syntax import parse_line, tokens_of
from bkctl.cli.options import GlobalOptions
from bkctl.cli.shared.completer import candidates
from bkctl.errors import BadInputError
from tests.support.fuzzing import mutated_bytes
from tests.unit.cli.conftest import Bkctl
from tests.unit.inspection.scripted_cluster import scripted_cluster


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
    lines = (
        "# a comment\n\nbkctl version -o json\nexplain 'no such code'\nledger 'open\nrepl\nexit\nversion\n"
    )
    monkeypatch.setattr(sys, "stdin", io.StringIO(lines))
    result = bkctl("repl")
    assert result.code == 4, result.err
    assert result.out.count('"Version"') == 1
    assert "no closing quotation in this line" in result.err
    assert "this is a session already" in result.err


def parsed(line, *, typed=True):
    """Return the line with `[]` around each command of bkctl, and `{}` around each external one."""

    def text(stage):
        redirections = [f"({operator}{target.text})" for operator, target in stage.redirections]
        words = [word.expanded("7") for word in stage.words]
        return f"{{{stage.script}}}" if stage.script else f"[{','.join([*words, *redirections])}]"

    pipelines = parse_line(line, is_own, {"wc", "seq", "top"}.__contains__, splits_words=typed)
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
        ("health | top; wc; health | nothing", "[health]|[top];[wc];[health]|[nothing]"),
    ],
)
def test_a_line_is_split_like_that_of_a_shell(line, expected):
    assert parsed(line) == expected


def test_a_script_keeps_operators_within_a_word_as_text():
    assert (
        parsed("health --query items|length(@) | wc", typed=False) == "[health,--query,items|length(@)]|{wc}"
    )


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
        if plain.isprintable() and not set(plain) & set("#;&<>") and line[len(plain) - 1 :].startswith(" |"):
            try:
                words = shlex.split(plain)
            except ValueError:  # the pipe is within quotes
                continue
            assert [token.text for token in tokens_of(plain, splits_words=False)] == words


@pytest.mark.parametrize(
    ("last_id", "line"), [("--yes", "log delete $_"), ("../x", "version > $_"), (None, "log show $_")]
)
def test_an_id_from_the_cluster_never_becomes_an_option_or_a_path(
    last_id, line, capsys, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    (pipeline,) = parse_line(line, is_own, bool, splits_words=True)
    assert run_pipeline(Session(GlobalOptions(), False, last_id=last_id), pipeline.stages) == 2
    assert "$_ " in capsys.readouterr().err


def test_an_id_from_the_cluster_is_never_parsed(capsys):
    (pipeline,) = parse_line("explain $_", is_own, bool, splits_words=True)
    assert run_pipeline(Session(GlobalOptions(), False, last_id="a; exit 9 | b"), pipeline.stages) == 3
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
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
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
        ("ledger create -E 9", False),
    ],
)  # fmt: skip
def test_the_last_id_does_not_outlive_a_result_that_could_be_mistaken_for_it(bkctl, uri, between, is_kept):
    with scripted_cluster(uri, 2) as cluster:
        for ledger_id in 1, 2:
            cluster.ledger(ledger_id, sizes=(2, 2, 2))
        result = bkctl("repl", "-u", uri, "--keep-going", "-e", f"ledger show 1; {between}; ledger show $_")
    assert (result.code, "$_ has no value" in result.err) == ((0, False) if is_kept else (2, True))
