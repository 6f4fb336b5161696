"""The result types of the checks: verdicts, anomalies, and the findings of one checker."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from enum import IntEnum
from typing import Any


class Verdict(IntEnum):
    """The outcome of a check, ordered by severity. A run gets the worst verdict of its parts."""

    VALID = 0
    UNKNOWN = 1
    INVALID = 2

    @property
    def exit_code(self) -> int:
        """Return the exit code for this verdict. See also ``HARNESS_FAILED``."""
        return {Verdict.VALID: 0, Verdict.UNKNOWN: 2, Verdict.INVALID: 1}[self]


HARNESS_FAILED = 3
"""Exit code when there is no verdict because the harness failed."""


@dataclass(frozen=True, slots=True)
class Anomaly:
    """One violation of a promise.

    Attributes:
        promise: G1 to G17.
        summary: what happened, in one line, with times and the indexes of events.
        topic, task: the affected task; ``task`` is "" if a whole shard or topic is affected.
        events: sorted indexes of the history events that prove the violation.
        entries: positions of the journal entries that prove it.
        lost_lineage: whether one of these events was confirmed in a lineage (history of writes)
            that the surviving store does not have, for example by a master that was then replaced.
        at_ns: the time of the violation if no event or entry gives that time; otherwise 0.
        is_late: whether ddq only took too long. A wrong due time, for example, is not lateness.
    """

    promise: str
    summary: str
    topic: str = ""
    task: str = ""
    events: tuple[int, ...] = ()
    entries: tuple[int, ...] = ()
    lost_lineage: bool = False
    at_ns: int = 0
    is_late: bool = False

    def as_late(self) -> Anomaly:
        """Return a copy that is marked as lateness."""
        return replace(self, is_late=True)


@dataclass(slots=True)
class Found:
    """The findings of one checker.

    Attributes:
        anomalies: any anomaly makes the verdict INVALID.
        unknown: reasons why the check is incomplete; any of them rules out VALID.
        figures: measurements and the limits that were used, for the report.
        looked_at: how many items were checked. A checker that saw nothing proves nothing.
        late_spans: the waits and stalls that were too long, in the controller's time.
    """

    anomalies: list[Anomaly] = field(default_factory=list)
    unknown: list[str] = field(default_factory=list)
    figures: dict[str, Any] = field(default_factory=dict)
    looked_at: int = 0
    late_spans: list[tuple[int, int]] = field(default_factory=list)

    @property
    def verdict(self) -> Verdict:
        """Return INVALID if there is an anomaly, else UNKNOWN if the check is incomplete."""
        if self.anomalies:
            return Verdict.INVALID
        return Verdict.UNKNOWN if self.unknown else Verdict.VALID


__all__ = ["HARNESS_FAILED", "Anomaly", "Found", "Verdict"]
