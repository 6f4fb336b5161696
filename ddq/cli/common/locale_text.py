"""Text in a locale that is not UTF-8, such as Latin-1.

Python 3.15 reads arguments and writes output as UTF-8 in every locale. A terminal still uses the
locale's encoding, and a task must have the same id wherever it is typed.
"""

from __future__ import annotations

import codecs
import locale
import os
import sys

_FILES_AND_PROGRAMS = frozenset(
    {"access_file", "database", "execute", "file", "store", "target", "token_file", "topics"}
)
"""These parameters and the tls_ options can name files, so their bytes must stay as typed."""


def output_encoding() -> str | None:
    """Return the encoding for stdout and stderr, or None to keep Python's choice."""
    return None if os.environ.get("PYTHONIOENCODING") else _ignored_encoding()


def decode_parameters(parameters: dict[str, object]) -> None:
    """Decode each text parameter that is not UTF-8 with the locale's encoding, in place."""
    if encoding := _ignored_encoding():
        for name, value in parameters.items():
            if name not in _FILES_AND_PROGRAMS and not name.startswith("tls_"):
                parameters[name] = _decoded(value, encoding)


def _decoded(value: object, encoding: str) -> object:
    if isinstance(value, list | tuple) and all(isinstance(each, str) for each in value):
        return type(value)(_decoded(each, encoding) for each in value)
    if isinstance(value, str) and any("\udc80" <= each <= "\udcff" for each in value):
        return os.fsencode(value).decode(encoding, "surrogateescape")
    return value


def _ignored_encoding() -> str | None:
    """Return the locale's encoding, if Python uses UTF-8 instead and PYTHONUTF8 did not ask so."""
    if os.name != "posix" or not sys.flags.utf8_mode or os.environ.get("PYTHONUTF8"):
        return None
    try:
        name = codecs.lookup(locale.getencoding()).name
    except LookupError:
        return None
    # ASCII is the C locale, in which every supported Python uses UTF-8.
    return None if name in {"ascii", "utf-8"} else name
