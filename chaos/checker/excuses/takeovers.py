"""Excuses late promotions for the takeover time after a scheduler is killed in the calm phase."""

from __future__ import annotations

from chaos.checker.facts.spans import Interval
from chaos.checker.facts.timeline import MS
from chaos.history.reader import History


def takeovers(history: History) -> list[Interval]:
    """Return when a killed scheduler may still have held its leaderships."""
    return [
        (note.time_ns - note.value.sending_ms * MS, note.time_ns + note.value.takeover_ms * MS)
        for note in history.notes
        if note.op == "stop" and note.value.takeover_ms
    ]
