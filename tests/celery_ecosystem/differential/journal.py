"""The record of one run. The test and all workers append to one file, which orders their events."""

import json
import time
from typing import NamedTuple


class Event(NamedTuple):
    """One line of a journal.

    Attributes:
        kind: the test writes publishing, revoked, launched, stalled, resumed, exited, and what it
            does to a worker: warm, cold, killed, abandoned, container-ended. A worker writes ready
            and stopping, and for a task: accepted (before Celery acks), entered (before ddq acks),
            started, ended, left or skipped, and acked (with acks_late).
    """

    kind: str
    worker: str = ""
    task: str = ""
    at_s: float = 0.0


class Journal:
    def __init__(self, folder):
        self._path = folder / "journal"

    def write(self, kind, worker="", task=""):
        with self._path.open("ab", buffering=0) as file:
            file.write(json.dumps([kind, worker, task, time.time()]).encode() + b"\n")

    def read(self):
        lines = self._path.read_text().split("\n")[:-1] if self._path.exists() else []
        return [Event(*json.loads(line)) for line in lines]


def select(events, *kinds, **fields):
    """Return the events that have one of these kinds, and these values."""
    return [
        each
        for each in events
        if each.kind in kinds and all(getattr(each, name) == fields[name] for name in fields)
    ]


def taken_count(events, **fields):
    """Count the attempts that may have sent an ack. With prefork, either event can be first."""
    return max(len(select(events, kind, **fields)) for kind in ("accepted", "entered"))
