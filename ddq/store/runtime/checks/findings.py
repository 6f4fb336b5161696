"""The results of the store checks, by severity.

| severity | meaning | `ddq store check` | a server or scheduler |
|---|---|---|---|
| ``fatal`` | requests fail | fails | does not start, or becomes unready |
| none given | QUORUM and ALL are not confirmed | fails | the same, or only warns |
| ``risk`` | the next failure is an outage | fails | warns |
| ``advisory`` | | warns | warns |

A finding only reports. The connections in pipeline/ are what stops confirmations.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Finding:
    """One setting or state that breaks a promise.

    Attributes:
        where: the node, Sentinel or setting of ddq.
    """

    where: str
    found: str
    why: str
    remedy: str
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
        unreachable: replicas whose settings could not be read.
        masters_away: the same of masters of a Cluster; the shards of the others work.
        warnings: the advisory findings.
        risks: the findings that only fail `ddq store check`.
    """

    findings: tuple[Finding, ...]
    unreachable: tuple[str, ...] = ()
    masters_away: tuple[str, ...] = ()
    warnings: tuple[Finding, ...] = ()
    risks: tuple[Finding, ...] = ()


def listed(items: Iterable[object], separator: str = ", ") -> str:
    """Return the items sorted and joined, for a message."""
    return separator.join(sorted(map(str, items)))
