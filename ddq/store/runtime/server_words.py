"""Splits and quotes the lines of a server's configuration and manifest, as the server does.

ddq needs some of these settings before a server runs, so it cannot ask the server. A shell's rules
do not fit: here a backslash escapes only within quotes. A test compares this with real servers.
"""

from __future__ import annotations

import re

_WORD = re.compile(
    rb"""(?:[^\s"'][^ \t\r\n"']*+|"(?:\\.|[^"\\])*+"|'(?:\\'|[^'])*+')++|(?P<open>["'])""",
    re.DOTALL,
)
_QUOTED = re.compile(rb""""((?:\\.|[^"\\])*+)"|'((?:\\'|[^'])*+)'""", re.DOTALL)
_ESCAPE = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)
# The surrogates stand for bytes that are not UTF-8.
_NEEDS_ESCAPE = re.compile(r'[\\"\x00-\x1f\udc80-\udcff]')
_CONTROL = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


def split_words(line: str) -> list[str]:
    """Return the words of a line; none for a comment, or if the server would reject the line."""
    if line.lstrip().startswith("#"):
        return []
    words = list(_WORD.finditer(line.encode(errors="surrogateescape")))
    if any(word["open"] for word in words):
        return []
    return [_QUOTED.sub(_unquoted, word[0]).decode(errors="surrogateescape") for word in words]


def quoted(text: str) -> str:
    """Return the text as one word."""
    escaped = _NEEDS_ESCAPE.sub(lambda each: f"\\x{ord(each[0]) & 0xFF:02x}", text)
    return f'"{escaped}"'


def _unquoted(part: re.Match[bytes]) -> bytes:
    if part[1] is None:
        return part[2].replace(b"\\'", b"'")
    return _ESCAPE.sub(_unescaped, part[1])


def _unescaped(escape: re.Match[bytes]) -> bytes:
    return bytes([int(escape[1], 16)]) if escape[1] else _CONTROL.get(escape[2], escape[2])
