"""The result of one simulation."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from chaos.checker.verdict import Verdict

NOT_JUDGED = "not judged"


class Line(NamedTuple):
    """One event of the timeline."""

    at_s: float
    text: str

    def __str__(self) -> str:
        return f"{self.at_s:10.2f} s  {self.text}"

    @property
    def is_request(self) -> bool:
        """Return whether the line shows a request about the task of a finding."""
        return self.text.startswith("client ")

    @property
    def is_fault(self) -> bool:
        """Return whether a fault begins or ends."""
        return self.text.lower().startswith("fault ")


class Finding(NamedTuple):
    """A broken rule.

    Attributes:
        rule: the id of a promise, the name of a rule of the simulation, or NOT_JUDGED.
        is_late: whether ddq only took too long, or did needless work.
    """

    at_s: float
    rule: str
    summary: str
    is_late: bool = False

    @property
    def harm(self) -> str:
        """Return what the finding means for an application's work."""
        if self.rule in ("spin", "no recovery"):
            # Such a run may end before the stored tasks are read, which would show a loss.
            return "ddq was stuck, and no loss had shown by then"
        if self.is_late:
            return "no work was lost, but ddq was late"
        harms = {NOT_JUDGED: "not judged", "crash": "a process crashed", "G2": "work was lost"}
        return harms.get(self.rule, "work was lost, repeated or wrongly reported")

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
        decided: the keys of the defences that have decided; see chaos/simulation/defences.
    """

    seed: int
    digest: str
    findings: list[Finding]
    timeline: list[Line]
    failovers_count: int
    virtual_s: float
    excused_share: float
    decided: frozenset[int] = field(default=frozenset(), compare=False)

    def __str__(self) -> str:
        return f"{self.failovers_count} failovers in {self.virtual_s:.0f} s, digest {self.digest}"

    @property
    def verdict(self) -> Verdict:
        """Return UNKNOWN if no rule was broken, but the checker lacked evidence."""
        if not self.findings:
            return Verdict.VALID
        return Verdict.UNKNOWN if self.findings[0].rule == NOT_JUDGED else Verdict.INVALID
