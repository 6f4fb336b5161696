"""Writing is shown as it is, and what could deceive is not."""

# ruff: noqa: RUF001 - other scripts are the subject

import pytest

from ddq.base.visible import replace_hidden
from ddq.cli.common.exits import one_line
from ddq.cli.common.output import escaped
from ddq.telemetry.logs import within_one_event

WRITING = {
    "family": "👨\u200d👩\u200d👧",
    "rainbow flag": "🏳\ufe0f\u200d🌈",
    "heart on fire": "❤\ufe0f\u200d🔥",
    "keycap": "1\ufe0f\u20e3",
    "Scotland": "🏴\U000e0067\U000e0062\U000e0073\U000e0063\U000e0074\U000e007f",
    "Persian": "می\u200cخواهم",
    "Persian suffix": "PDF\u200cها",
    "Arabic verse number": "\u06dd١٢",
    "Hebrew": "שלום!\u200f",
    "Sinhala": "ශ්\u200dරී",
    "Malayalam": "അവന്\u200d",
    "Khmer": "ខ្មែរ\u200bភាសា",
    "Mongolian": "ᠬᠠᠷ\u180eᠠ",
    "Japanese": "山田\u3000葛\U000e0100",
    "French": "Erreur\u00a0: 1\u202f000",
}


@pytest.mark.parametrize("text", WRITING.values(), ids=WRITING)
def test_writing_is_kept(text: str) -> None:
    assert replace_hidden(text, ascii) == text


@pytest.mark.parametrize("char", "\u200b\u200c\u200d\u200e\u200f\u061c\u2060\u00ad\u180e")
def test_format_characters_in_latin_text_are_replaced(char: str) -> None:
    assert replace_hidden(f"é{char}pay{char}{char}pal", lambda _: "?") == "é?pay??pal"


@pytest.mark.parametrize("char", "\0\x1b\n\x85\u2028\u202a\u202d\u202e\u2066\u2069\ufeff\U000e0061")
def test_controls_and_overrides_are_replaced_in_any_script(char: str) -> None:
    for text in WRITING.values():
        assert replace_hidden(text + char + text, lambda _: "?") == f"{text}?{text}"


def test_commands_and_logs_keep_writing() -> None:
    text = f"{WRITING['Persian']} {WRITING['family']}"
    assert escaped(f"{text}\u202e") == within_one_event(f"{text}\u202e") == f"{text}\\u202e"
    assert one_line(f"{text}\u202e") == text
