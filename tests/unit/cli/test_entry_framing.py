"""What goes in comes out, for any bytes and however the stream is cut."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bkctl.errors import BadInputError
from bkctl.operations.ledgers.framing import (
    EntrySplitter,
    Framing,
    LengthPrefixSplitter,
    LineSplitter,
    frame_entries,
    frame_lines,
)
from bkctl.operations.ledgers.unterminated_lines import UNTERMINATED_LINES_KEY, UnterminatedLines
from bkctl.types import BookieId, EntryId, LedgerMetadata, Segment


def metadata(custom_metadata: dict[str, bytes]) -> LedgerMetadata:
    segment = Segment(EntryId(0), (BookieId("b1:3181"),))
    return LedgerMetadata(1, 1, 1, (segment,), custom_metadata=custom_metadata)


def cut(cutter: EntrySplitter, *chunks: bytes) -> list[bytes]:
    entries = [entry for chunk in chunks for entry in cutter.feed(chunk)]
    return entries + cutter.finish()


def chunks_of(data: bytes, sizes: list[int]) -> list[bytes]:
    chunks = []
    for size in sizes:
        chunks.append(data[:size])
        data = data[size:]
    return [*chunks, data]


@pytest.mark.system
@given(st.binary(max_size=200) | st.text("a\n", max_size=60).map(str.encode), st.lists(st.integers(1, 20)))
def test_any_bytes_come_back_by_lines(data: bytes, sizes: list[int]) -> None:
    unended = UnterminatedLines()
    entries = cut(LineSplitter(7, unended), *chunks_of(data, sizes))
    stored = UnterminatedLines.of(metadata({UNTERMINATED_LINES_KEY: unended.pack()}))
    assert frame_lines(entries, 0, stored) == data
    assert b"".join(frame_lines([entry], n, stored) for n, entry in enumerate(entries)) == data
    assert not any(b"\n" in entry or len(entry) > 7 for entry in entries)


@pytest.mark.slow
@given(st.lists(st.binary(max_size=40), max_size=10), st.lists(st.integers(1, 30), max_size=20))
def test_length_frames_carry_any_bytes(payloads: list[bytes], sizes: list[int]) -> None:
    stream = frame_entries(payloads, Framing.LEN)
    assert cut(LengthPrefixSplitter(1000), *chunks_of(stream, sizes)) == payloads


def test_empty_lines_are_empty_entries() -> None:
    assert cut(LineSplitter(10, UnterminatedLines()), b"\n\na\n") == [b"", b"", b"a"]


def test_what_follows_the_last_newline_is_an_entry() -> None:
    assert cut(LineSplitter(10, UnterminatedLines()), b"a\nb") == [b"a", b"b"]


def test_empty_input_gives_no_entry() -> None:
    assert cut(LineSplitter(10, UnterminatedLines())) == cut(LengthPrefixSplitter(10)) == []


def test_framing_none_joins() -> None:
    assert frame_entries([b"a", b"", b"bc"], Framing.NONE) == b"abc"


@pytest.mark.parametrize(
    "chunks", [(b"12345678901\nz",), (b"123456", b"78901", b"\nz"), (b"12345678901", b"\nz")]
)
def test_a_line_that_is_too_long_becomes_several_entries(chunks: tuple[bytes, ...]) -> None:
    unended = UnterminatedLines()
    assert cut(LineSplitter(10, unended), *chunks) == [b"1234567890", b"1", b"z"]
    assert unended.pack() == b"0,2"


def test_ledgers_that_name_no_unended_lines_print_a_newline_after_each() -> None:
    for custom_metadata in (
        {},
        {UNTERMINATED_LINES_KEY: b""},
        {UNTERMINATED_LINES_KEY: b"yes"},
        {UNTERMINATED_LINES_KEY: b"5-1"},
        {UNTERMINATED_LINES_KEY: b"1,"},
    ):
        assert frame_lines([b"a", b"b"], 0, UnterminatedLines.of(metadata(custom_metadata))) == b"a\nb\n"


def test_an_announced_length_beyond_the_limit_is_refused_at_once() -> None:
    with pytest.raises(BadInputError, match="announces 11 bytes"):
        LengthPrefixSplitter(10).feed(b"\0\0\0\x0b")


def test_a_line_and_a_frame_of_exactly_the_limit_pass() -> None:
    assert cut(LineSplitter(10, UnterminatedLines()), b"1234567890\n") == [b"1234567890"]
    assert cut(LengthPrefixSplitter(10), b"\0\0\0\x0a1234567890") == [b"1234567890"]


@pytest.mark.parametrize("rest", [b"\0", b"\0\0\0\x02", b"\0\0\0\x02a"])
def test_input_that_ends_within_a_frame_is_refused(rest: bytes) -> None:
    cutter = LengthPrefixSplitter(10)
    assert cutter.feed(b"\0\0\0\x01x" + rest) == [b"x"]
    with pytest.raises(BadInputError, match=f"{len(rest)} bytes after"):
        cutter.finish()
