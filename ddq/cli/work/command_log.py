"""Makes the stderr of a task's command safe for the worker's log, since it may quote the task."""

from __future__ import annotations

import codecs
import io
import re

_CONTROLS = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029]")
_OWN_LINE = "\nddq"
_FORGED = re.compile(f"(?<={_OWN_LINE}):")


class CommandLog:
    """Escapes control characters, and marks lines that start like ddq's own, chunk by chunk."""

    def __init__(self) -> None:
        utf8 = codecs.getincrementaldecoder("utf-8")(errors="backslashreplace")
        # A carriage return becomes a line break, so that it cannot overwrite a line.
        self._decoder = io.IncrementalNewlineDecoder(utf8, translate=True)
        self._recent = "\n"

    def safe(self, chunk: bytes) -> bytes:
        """Return what to write for the next chunk. An empty chunk ends the output."""
        text = self._decoder.decode(chunk, final=not chunk)
        before = self._recent
        self._recent = (before + text)[-len(_OWN_LINE) :]
        text = _FORGED.sub(" (command):", before + text)[len(before) :]
        return _CONTROLS.sub(lambda found: f"\\u{ord(found[0]):04x}", text).encode()
