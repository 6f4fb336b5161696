"""The results of the store checks, in four severities.

| severity | `ddq store check` | a server or scheduler |
|---|---|---|
| ``fatal`` | fails | does not start, or becomes unready |
| none given | fails | the same, but only warns at FAST or with --no-store-checks |
| ``risk`` | fails | warns |
| ``advisory`` | warns | warns |
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from ddq.config import MS_PER_SECOND, Settings
from ddq.store.without_terms.timing_rule import Timing


@dataclass(frozen=True, slots=True)
class Finding:
    """One setting or state that breaks a promise.

    Attributes:
        where: the node, Sentinel or setting of ddq.
        may_pass: whether a store that is being started loses it by itself.
        fatal: requests would fail, so --no-store-checks does not waive it.
        advisory: it is reported, and stops nothing.
        risk: the store works now, but its next failover is not safe. Stopping the servers would
            only turn the risk into an outage.
    """

    where: str
    found: str
    why: str
    remedy: str
    may_pass: bool = False
    fatal: bool = False
    advisory: bool = False
    risk: bool = False

    def __str__(self) -> str:
        return f"{self.where}: {self.found}; {self.why}; {self.remedy}"


@dataclass(frozen=True, slots=True)
class Examination:
    """The findings of one check of the store.

    Attributes:
        findings: those that can stop a process.
        down_after_ms: the shortest silence after which the store replaces a master, of all nodes
            and Sentinels that were asked; None where a master is never replaced.
        unreachable: replicas whose settings could not be read.
        masters_away: the same of masters of a Cluster; the shards of the others work.
        warnings: the advisory findings.
        risks: the findings that only fail `ddq store check`.
    """

    findings: tuple[Finding, ...]
    down_after_ms: int | None
    unreachable: tuple[str, ...] = ()
    masters_away: tuple[str, ...] = ()
    warnings: tuple[Finding, ...] = ()
    risks: tuple[Finding, ...] = ()

    def timing(self, settings: Settings) -> Timing | None:
        """Return the barrier's timing by what the store says; None if it does not say."""
        known_ms = [each for each in (settings.down_after_ms, self.down_after_ms) if each]
        return Timing.of(min(known_ms) / MS_PER_SECOND) if known_ms else None


def listed(items: Iterable[object], separator: str = ", ") -> str:
    """Return the items sorted and joined, for a message."""
    return separator.join(sorted(map(str, items)))
