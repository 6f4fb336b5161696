"""The result of one simulation."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import NamedTuple

from chaos.checker.verdict import Verdict

NOT_JUDGED = "not judged"
_FAULT = re.compile(r"FAULT (\d+):")


class Line(NamedTuple):
    """One event of the timeline."""

    at_s: float
    text: str

    def __str__(self) -> str:
        return f"{self.at_s:10.2f} s  {self.text}"

    @property
    def is_fault(self) -> bool:
        """Return whether a fault begins or ends."""
        return self.text.lower().startswith("fault ")


class Finding(NamedTuple):
    """A broken rule.

    Attributes:
        rule: the id of a promise; or "needless failover", "no recovery", "spin", "crash" or
            NOT_JUDGED.
    """

    at_s: float
    rule: str
    summary: str

    def __str__(self) -> str:
        return (
            self.summary if self.summary.startswith(self.rule) else f"{self.rule}: {self.summary}"
        )


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a simulation has found, the gravest finding first.

    Attributes:
        digest: of every message and its time; equal in each replay.
        excused_share: the share of the virtual time in which lateness was excused.
    """

    seed: int
    digest: str
    findings: list[Finding]
    timeline: list[Line]
    failovers_count: int
    virtual_s: float
    excused_share: float

    def __str__(self) -> str:
        return f"{self.failovers_count} failovers in {self.virtual_s:.0f} s, digest {self.digest}"

    @property
    def verdict(self) -> Verdict:
        """Return UNKNOWN if no rule was broken, but the checker lacked evidence."""
        if not self.findings:
            return Verdict.VALID
        return Verdict.UNKNOWN if self.findings[0].rule == NOT_JUDGED else Verdict.INVALID

    @property
    def begun_numbers(self) -> set[int]:
        """Return the numbers of the faults that began before the first finding."""
        lines = (line for line in self.timeline if line.at_s <= self.findings[0].at_s)
        return {int(found[1]) for line in lines if (found := _FAULT.match(line.text))}
