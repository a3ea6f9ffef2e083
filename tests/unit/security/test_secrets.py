"""Where secrets come from, and who may read them."""

from pathlib import Path

import pytest

from bkctl.cli.context import configure_client_security
from bkctl.config.contexts import Context
from bkctl.errors import BadInputError
from bkctl.security import secrets

WHAT = "the password of alice"


def _file(folder: Path, data: bytes, mode: int = 0o600) -> Path:
    path = folder / "password"
    path.write_bytes(data)
    path.chmod(mode)
    return path


@pytest.mark.parametrize("data", [b"s3cret", b"s3cret\n", b"s3cret\r\n", b"\xef\xbb\xbfs3cret\n"])
@pytest.mark.parametrize("mode", [0o600, 0o640, 0o400])
def test_a_file_holds_a_secret_with_or_without_the_end_of_its_line(
    tmp_path: Path, data: bytes, mode: int
) -> None:
    assert secrets.read_secret(str(_file(tmp_path, data, mode)), WHAT) == "s3cret"


def test_spaces_belong_to_a_secret(tmp_path: Path) -> None:
    assert secrets.read_secret(str(_file(tmp_path, b" a b \n")), WHAT) == " a b "


@pytest.mark.parametrize("mode", [0o644, 0o604, 0o602])
def test_a_world_accessible_file_gives_one_warning(
    tmp_path: Path, mode: int, caplog: pytest.LogCaptureFixture
) -> None:
    path = _file(tmp_path, b"s3cret", mode)
    assert [secrets.read_secret(str(path), WHAT) for _ in range(2)] == ["s3cret", "s3cret"]
    access = "change" if mode == 0o602 else "read"
    assert caplog.messages == [f"{path} has {WHAT}, and every user may {access} it; run: chmod o-rwx {path}"]


@pytest.mark.parametrize("data", [b"abc123\n\n", b" abc123 \r\n\r\n", b"\nabc123"])
def test_white_space_around_a_token_is_ignored(tmp_path: Path, data: bytes) -> None:
    assert secrets.read_token(str(_file(tmp_path, data))) == "abc123"


@pytest.mark.parametrize("data", [b"abc123\ndef456\n", b"alice: abc123", b" \n\n", "abc123\u00e4".encode()])
def test_a_token_that_fits_no_header_is_refused_without_showing_it(tmp_path: Path, data: bytes) -> None:
    with pytest.raises(BadInputError, match="only the token itself") as refused:
        secrets.read_token(str(_file(tmp_path, data)))
    assert "abc123" not in str(refused.value)


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"", "is empty"),
        (b"\n", "is empty"),
        (b"x" * 5000, "is longer"),
        (("x" * 3000).encode("utf-16"), "is longer"),
    ],
)
def test_a_file_that_holds_no_secret_is_refused(tmp_path: Path, data: bytes, why: str) -> None:
    with pytest.raises(BadInputError, match=why):
        secrets.read_secret(str(_file(tmp_path, data)), WHAT)


def test_a_missing_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(BadInputError, match=f"cannot read {tmp_path}/none: No such file"):
        secrets.read_secret(f"{tmp_path}/none", WHAT)


@pytest.mark.parametrize("secret", ["hunter2", "hunter2" * 50, "hunter2\0"])
def test_a_secret_in_the_place_of_its_file_is_not_repeated(secret: str) -> None:
    with pytest.raises(BadInputError) as refused:
        secrets.read_secret(secret, WHAT)
    assert "hunter2" not in str(refused.value)
    assert "never the secret itself" in str(refused.value)


def test_the_environment_holds_a_secret(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ALICE", "s3cret")
    assert secrets.read_secret("env:ALICE", WHAT) == "s3cret"
    monkeypatch.delenv("ALICE")
    with pytest.raises(BadInputError, match="the environment variable ALICE is not set"):
        secrets.read_secret("env:ALICE", WHAT)


@pytest.fixture(autouse=True)
def prompted(monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """The process's memory of typed secrets, which starts empty."""
    monkeypatch.setattr(secrets, "_prompted", memory := {})
    return memory


def test_a_person_is_asked_once(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[str] = []
    monkeypatch.setattr("sys.stdin", type("Terminal", (), {"isatty": lambda _: True})())
    monkeypatch.setattr("getpass.getpass", lambda text: asked.append(text) or "s3cret")
    assert [secrets.read_secret("prompt", WHAT) for _ in range(2)] == ["s3cret", "s3cret"]
    assert asked == ["The password of alice: "]


def test_each_cluster_has_its_own_prompted_secrets(monkeypatch):
    answers = iter(["first", "second"])
    monkeypatch.setattr("sys.stdin", type("Terminal", (), {"isatty": lambda _: True})())
    monkeypatch.setattr("getpass.getpass", lambda _: next(answers))
    for name, expected in ("prod", "first"), ("test", "second"), ("prod", "first"):
        configure_client_security(Context(name, f"memory:///{name}"))
        assert secrets.read_secret("prompt", WHAT) == expected


def test_commands_of_a_process_need_not_ask_again(
    monkeypatch: pytest.MonkeyPatch, prompted: dict[str, str]
) -> None:
    monkeypatch.setattr("getpass.getpass", lambda _: "s3cret")
    with monkeypatch.context() as patch:
        patch.setattr("sys.stdin", type("Terminal", (), {"isatty": lambda _: True})())
        secrets.read_secret("prompt", WHAT)
    variables = secrets.prompted_secrets_environment()
    prompted.clear()  # as in a new process
    assert secrets.prompted_secrets_environment() == {}
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert secrets.read_secret("prompt", WHAT) == "s3cret"


def test_there_is_no_prompt_without_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", type("Pipe", (), {"isatty": lambda _: False})())
    with pytest.raises(BadInputError, match="cannot prompt without a terminal"):
        secrets.read_secret("prompt", WHAT)
