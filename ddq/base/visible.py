"""Finds the characters that could hide text, reorder it or control a terminal.

``str.isprintable`` also rejects characters that some scripts and emoji cannot be written without.
Those count as text where such writing needs them, so ``pay<ZWJ>pal`` still differs from ``paypal``.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Callable

_JOINER = "[\u180e\u200c\u200d\u2060\U00013430-\U0001343f\U0001bca0-\U0001bca3]"
# Hebrew to Mongolian and the other scripts of Asia, symbols and emoji; not Latin, Greek, Cyrillic.
_JOINING = (
    f"(?!{_JOINER})[\u0590-\u1c7f\u2190-\u2bff\ua800-\uabff\ufb1d-\ufefc\U00010000-\U0001faff]"
)
# Thai, Lao, Tibetan, Burmese and Khmer separate words with a zero-width space.
_UNSPACED = "[\u0e00-\u109f\u1780-\u17ff]"
_WRITING = re.compile(
    f"""
    (?<={_JOINING}){_JOINER} | {_JOINER}(?={_JOINING})
    | (?<={_UNSPACED})\u200b
    # The flag of a region, such as Scotland
    | \U0001f3f4[\U000e0030-\U000e0039\U000e0061-\U000e007a]{{3,6}}\U000e007f
    # Signs of Arabic, Syriac and Kaithi that have a shape
    | [\u0600-\u0605\u06dd\u070f\u0890\u0891\u08e2\U000110bd\U000110cd]
    # The spaces of French and East Asian text, and of numbers
    | [\u00a0\u2007\u2009\u202f\u3000]
    """,
    re.VERBOSE,
)
_DIRECTION_MARKS = "\u061c\u200e\u200f"
"""Each acts like one letter of its direction. Unlike an override, it cannot reverse a word."""


def replace_hidden(text: str, replace: Callable[[str], str], *, kept: str = "") -> str:
    """Return the text with ``replace(char)`` for each such character that is not in ``kept``."""
    if text.isprintable():
        return text
    if any(unicodedata.bidirectional(char) in {"R", "AL"} for char in set(text) if char.isalpha()):
        kept += _DIRECTION_MARKS
    needed = {at for found in _WRITING.finditer(text) for at in range(*found.span())}
    return "".join(
        char if char.isprintable() or char in kept or at in needed else replace(char)
        for at, char in enumerate(text)
    )
