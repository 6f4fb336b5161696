"""Sizes as people write them: 4096, 10MB, 1.5 GiB."""

from __future__ import annotations

import re
from fractions import Fraction

SIZE_FORMS = "a number of bytes, or a size such as 500kB, 10MB (10^6) or 1.5GiB (2^30)"

_PREFIXES = "kmgtp"
_SIZE = re.compile(
    rf"\+?(?P<number>[0-9](?:_?[0-9]){{0,30}}(?:\.[0-9]{{1,30}})?)\s*"
    rf"(?:(?P<prefix>[{_PREFIXES}])(?P<binary>i)?)?b?",
    re.IGNORECASE | re.ASCII,
)


def parse_size(text: str) -> int:
    """Return a size in bytes. kB, MB, … are powers of 1000, and KiB, MiB, … powers of 1024.

    The letter case does not matter, and the B may be left out.

    Raises:
        ValueError: the text is not a size.
    """
    match = _SIZE.fullmatch(text.strip())
    if match is not None:
        power = _PREFIXES.index(match["prefix"].lower()) + 1 if match["prefix"] else 0
        size = (
            Fraction(match["number"].replace("_", ""))
            * (1024 if match["binary"] else 1000) ** power
        )
        # Rounded down, 0.5 would become 0, which means "no limit".
        if size.denominator == 1 or (power and size >= 1):
            return int(size)
    raise ValueError(f"invalid size {text!r}; expected {SIZE_FORMS}")
