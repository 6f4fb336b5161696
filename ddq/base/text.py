"""Reads text files: UTF-8, with or without a byte order mark, and with any line ending.

Errors are OSError. Their ``strerror`` has the cause and the remedy, and never quotes the content.
"""

from __future__ import annotations

import codecs
import errno
import io
import re
from pathlib import Path

SECRET_MAX_KIB = 64
SETTINGS_MAX_KIB = 1024
PEM_MAX_KIB = 4 * 1024
ACCESS_MAX_KIB = 16 * 1024

_NOT_TEXT = re.compile("[\0\udc80-\udcff]")
_SAVE = "save the file as uncompressed UTF-8 text"


def decoder() -> io.IncrementalNewlineDecoder:
    """Return a decoder that ends lines with LF, and leaves invalid bytes for ``check_text``."""
    utf8 = codecs.getincrementaldecoder("utf-8-sig")("surrogateescape")
    return io.IncrementalNewlineDecoder(utf8, translate=True)


def check_text(text: str, path: Path, first_line: int = 1, remedy: str = _SAVE) -> None:
    """Raise OSError if the output of ``decoder`` has an invalid byte or a NUL."""
    if found := _NOT_TEXT.search(text):
        line = first_line + text.count("\n", 0, found.start())
        cause = "has a NUL byte" if found[0] == "\0" else "is not valid UTF-8"
        raise OSError(errno.EILSEQ, f"line {line} {cause}; {remedy}", str(path))


def read_text(path: Path, max_kib: int = SETTINGS_MAX_KIB, remedy: str = _SAVE) -> str:
    """Return the text of a file; raise OSError if it is unreadable, too large or not text."""
    with path.open("rb") as file:
        data = file.read(max_kib * 1024 + 1)
    if len(data) > max_kib * 1024:
        problem = f"it is larger than the limit of {max_kib:,} KiB; check that it is the right file"
        raise OSError(errno.EFBIG, problem, str(path))
    text = decoder().decode(data, final=True)
    check_text(text, path, remedy=remedy)
    return text


def read_pem(path: Path) -> str:
    """Return the text of a file with certificates or a key; see ``read_text``."""
    remedy = "save the file as PEM in UTF-8 (openssl converts DER and PKCS #12)"
    # Concatenated files have marks in the middle, and gRPC skips a certificate that follows one.
    return read_text(path, PEM_MAX_KIB, remedy).replace("\ufeff", "")
