"""The entry browser, and the forms in which it shows a payload."""

import json
import random
import re

import pytest
from rich.cells import cell_len

from bkctl.monitoring.snapshot import Reading, StreamRow
from bkctl.tui.payload_text import FORMS, best_form, payload_lines
from tests.support.fuzzing import mutated_bytes
from tests.unit.monitoring.fake_source import START_MS
from tests.unit.monitoring.generated_entries import GeneratedLogs, GeneratedReader
from tests.unit.monitoring.snapshots import snapshot
from tests.unit.tui.recorded import WATCHED
from tests.unit.tui.stage import play, still

HOSTILE = "\x1b]2;taken\x07\x9b2J\u202e[/x]".encode()
DOCUMENT = b'{"a":1.10,"a":[1e999,{},"x,\\"}"],"b":[]}'


def test_json_is_indented_without_changing_a_token():
    assert payload_lines(DOCUMENT, best_form(DOCUMENT), 40) == [
        "{", '  "a": 1.10,', '  "a": [', "    1e999,", "    {},", '    "x,\\"}"', "  ],", '  "b": []', "}",
    ]  # fmt: skip


@pytest.mark.parametrize(
    "payload",
    [b"[" * 100_000, b"x" * (5 << 20), b"\n" * (5 << 20), b"[" + b"1," * 400_000 + b"1]"],
    ids=range(4),
)
def test_the_lines_of_a_huge_payload_are_bounded_and_say_so(payload):
    for form in "text", "json":
        lines = payload_lines(payload, form, 16)
        assert len(lines) < 5_010
        assert "the hex dump shows all" in lines[-1]
    assert payload_lines(payload, "hex", 80)[-1].startswith(f"{(len(payload) - 1) // 16 * 16:08x}  ")


def test_any_payload_becomes_printable_lines_that_fit():
    chance = random.Random(1)
    for _ in range(400):
        payload = mutated_bytes(chance.choice([DOCUMENT, HOSTILE, "红".encode() * 40]), chance)
        for form in FORMS:
            lines = list(payload_lines(payload, form, 44))
            assert all(line.isprintable() and cell_len(line) <= 44 for line in lines), (payload, form)
        if best_form(payload) == "json" and payload.isascii() and payload.decode().isprintable():
            assert json.loads("".join(payload_lines(payload, "json", 999))) == json.loads(payload)


def browsing(last, reader, story, size=(100, 30), **options):
    async def opened(stage):
        await stage.press("4", "e")
        await story(stage)

    play(still(last, entry_logs=GeneratedLogs(reader, **options))[0], opened, size)


def at(stage, entry_id):
    """Wait until the cursor is on an entry, and its payload is shown."""
    return stage.until(
        lambda: re.search(rf"▸ +{entry_id} ", stage.text) and f"─ entry {entry_id}, " in stage.text
    )


@pytest.mark.system
def test_it_pages_in_both_directions_and_goes_to_an_id(last):
    reader = GeneratedReader(10**9)

    async def story(stage):
        await at(stage, 0)
        await stage.until(lambda: "● 10.0.0.1:3181  ✗ 10.0.0.3:3181 missing" in stage.text)
        await stage.burst(*"#500,000,000", "enter")
        await at(stage, 500_000_000)
        assert " 499999999 " in stage.text
        for _ in range(3):
            before = stage.app.focused.chosen.position
            await stage.press("pageup")
            await stage.until(
                lambda before=before: (
                    stage.app.focused.cursor > 0 and stage.app.focused.chosen.position < before
                )
            )
        await stage.press("end")
        await at(stage, 999_999_999)
        await stage.burst(*"#1000000000", "enter")
        await stage.until(lambda: "no confirmed entry is at or after" in stage.text)
        await stage.burst(*"#x", "enter")
        await stage.until(lambda: "'x' is not an entry id" in stage.text)
        await stage.press("home", "x")
        await at(stage, 0)
        assert reader.counted["entries"] < 1_500
        await stage.press("escape")
        assert (stage.crumbs, reader.counted["closes"]) == ("Ledgers", 1)

    browsing(last, reader, story)


@pytest.mark.system
def test_it_follows_until_the_cursor_moves_up(last):
    reader = GeneratedReader(50, closed=False)

    async def story(stage):
        await at(stage, 49)
        reader.append(1_000_000)
        await at(stage, 1_000_049)
        assert reader.counted["entries"] < 500
        await stage.press("up")
        assert "following" not in stage.text
        reader.append(5)
        await at(stage, 1_000_048)
        await stage.press("f")
        await at(stage, 1_000_054)
        reader.closed = True
        reader.append(1)
        await at(stage, 1_000_055)
        await stage.until(lambda: "following" not in stage.text)

    browsing(last, reader, story)


@pytest.mark.system
def test_a_search_wraps_around_and_can_be_cancelled(last):
    reader = GeneratedReader(
        3_000, lambda entry_id: b"Needle" if entry_id in (7, 2_000) else b"hay", lost={900}
    )

    async def story(stage):
        await at(stage, 0)
        await stage.burst(*"/needle", "enter")
        await at(stage, 7)
        for key, found in ("n", 2_000), ("n", 7), ("N", 2_000):
            await stage.press(key)
            await at(stage, found)
        await stage.burst(*"/NEEDLE", "enter")
        await stage.until(lambda: "'NEEDLE' is not in 3,000 entries; 1 could not be read" in stage.text)
        reader.open_gate.clear()
        await stage.press("n")
        await stage.until(lambda: "searching …" in stage.text)
        await stage.press("escape")
        assert "the search was cancelled" in stage.text
        assert stage.crumbs == f"Ledgers › Entries of ledger {WATCHED}"

    browsing(last, reader, story)


@pytest.mark.slow
def test_a_payload_stays_text_in_every_form(last):
    async def story(stage):
        await at(stage, 0)
        assert stage.text.count(r"\x1b]2;taken\x07\x9b2J\u202e[/x]") == 2
        await stage.press("h", "h", "enter")
        await stage.until(lambda: "1b 5d 32 3b" in stage.text and "PAYLOAD" not in stage.text)
        await stage.press("escape")
        assert "PAYLOAD" in stage.text

    browsing(last, GeneratedReader(1, lambda _: HOSTILE), story)


@pytest.mark.system
def test_it_asks_for_a_password_once_and_never_shows_it(last):
    async def story(stage):
        await stage.until(lambda: "has a password" in stage.text)
        await stage.burst(*"wrong", "enter")
        await stage.until(lambda: "That password is wrong" in stage.text)
        await stage.type("sesame ")
        assert "sesame" not in stage.text
        await stage.press("enter")
        await at(stage, 0)
        await stage.press("escape", "enter")
        await stage.until(lambda: "entry 2." in stage.text)
        assert stage.crumbs == f"Ledgers › Ledger {WATCHED}"

    browsing(last, GeneratedReader(3), story, (120, 35), password=b"sesame ")


@pytest.mark.system
def test_a_recording_says_that_it_has_no_entries(last):
    async def story(stage):
        await stage.press("4", "e")
        await stage.until(lambda: "a recording contains no entries" in stage.text)
        await stage.burst("f", "n", "h", "s", "S", "m", "!", "end", "down", "enter")
        assert stage.app.is_running

    play(still(last)[0], story)


@pytest.mark.system
def test_streams_are_read_only_while_they_are_shown_and_that_is_labelled():
    taken = snapshot(streams=Reading((StreamRow("orders", "idle"),), START_MS))
    app, feed = still(snapshot(), entry_logs=GeneratedLogs(GeneratedReader(3)))

    async def story(stage):
        assert not feed.watches_streams
        assert "incl. top" not in stage.text
        await stage.press("8")
        assert feed.watches_streams
        feed.give(taken)
        await stage.until(lambda: "orders" in stage.text)
        await stage.press("enter")
        await stage.until(lambda: "entry 2." in stage.text)
        assert stage.crumbs == "Streams › Records of orders"
        await stage.press("1")
        assert not feed.watches_streams
        await stage.until(lambda: "reads incl. top" in stage.text)

    play(app, story)
