"""The result of one simulation. Imports nothing of ddq."""

from __future__ import annotations

from typing import NamedTuple

import msgspec


class Line(NamedTuple):
    """One event of the timeline."""

    at_s: float
    text: str

    def __str__(self) -> str:
        return f"{self.at_s:8.2f} s  {self.text}"


class Finding(msgspec.Struct):
    """A broken rule.

    Attributes:
        rule: the id of a promise; or "needless failover", "no recovery", "spin", "crash" or
            "not judged".
    """

    rule: str
    summary: str
    at_s: float


class Outcome(msgspec.Struct):
    """What a simulation has found, and what it has cost.

    Attributes:
        digest: of every message and its time; equal in each replay.
        excused_s: the virtual time in which lateness was excused.
    """

    seed: int
    digest: str
    findings: list[Finding]
    timeline: list[Line]
    failovers_count: int
    virtual_s: float
    excused_s: float
    cpu_s: float
