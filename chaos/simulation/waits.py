"""The table "When QUORUM waits" of docs/GUARANTEES.md, which ``make gen`` writes from this file.

outages.py judges each outage by this table. The numbers are not imported from ddq, because a wrong
value there would then excuse itself.
"""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple

MARGIN_S = 1.0
"""The store may exceed each limit by this, and servers and schedulers get as long to follow it."""
ELECTION_S = 5.0
SILENCE_S = 2.0
TERM_S = 0.5
COORDINATED_S = 2.5
DROPPED_LINKS_S = 6.0
CHOICE_S = 2.0
RETURN_S = 2.0
OVERLAP_S = 8.0
SICK_S = 2.0
"""A sick node costs this much more than its crash."""
BLOCKING_S = 1.0
"""A leader is replaced if its disk keeps blocking it for longer at a time."""
TAKEOVER_S = 2.0
"""G6 gives a standby scheduler this long beyond the leadership timeout."""


class Row(NamedTuple):
    """A case, and when writes resume."""

    case: str
    resumes: str


class Wait(Enum):
    """The rows of the table."""

    LOST = Row(
        "The leader's host is lost, or its disk is full",
        "when the Sentinels have chosen a master, about 2 s after their `down-after` (5 s in a new "
        f"deployment). If they start no election, the guards choose {ELECTION_S:g} s after "
        f"`down-after`, or up to {SILENCE_S:g} s later if the host has only fallen silent.",
    )
    TERM = Row(
        "A node returns, or a leader hands over",
        f"within {TERM_S:g} s; the leader finishes its barriers, and clients retry the calls that "
        "it then rejects",
    )
    COORDINATED = Row(
        "An operator orders a `COORDINATED` failover",
        f"when the Sentinel has seen the promotion, within {COORDINATED_S:g} s. The guards end a "
        "failover whose target is lost or stale after 2 s.",
    )
    DROPPED_LINKS = Row(
        "A firewall silently drops open connections to the leader, and lets new ones pass",
        f"within {DROPPED_LINKS_S:g} s of a connection's next use. A copy in flight begins again "
        "after about 15 s, or after `repl-timeout` (60 s) if only its own connection was dropped.",
    )
    CHOICE = Row(
        "The guards make the Sentinels choose again, because their choice takes over 10 s to copy "
        "the data, or because they name different masters after a partition",
        f"within {CHOICE_S:g} s",
    )
    COPY = Row(
        "No majority is up and in sync. For example, a host is down and the remaining replica is "
        "stale, or a plain `SENTINEL FAILOVER` has left both other nodes with a full copy.",
        "when enough replicas have a copy of the leader's data on disk. The leader sends one copy "
        "at a time.",
    )
    MISSING = Row(
        "One host is down, and another node restarts, or has restarted and not caught up. With "
        "five hosts, that takes three such hosts. The missing host may hold a write's only copy.",
        "when the missing host returns, or an operator "
        f"[continues without it](RUNBOOKS.md#cold-start). The guards notice within {RETURN_S:g} s "
        "that a cut-off host is back.",
    )
    SICK = Row(
        "A new term is needed, and cannot start without a [sick node](#sick-nodes)",
        "when that node has stored its promise, or the missing host returns",
    )
    OVERLAP = Row(
        "A fault begins or ends, or the Sentinels act, beside another fault or during a recovery",
        f"within {OVERLAP_S:g} s, unless another row applies. A step of the guards may first have "
        "to time out.",
    )
    EVERY_NODE = Row(
        "A data node is down or out of sync, at ALL or on a store without terms",
        "when every data node is in sync again",
    )
    UNSAFE = Row(
        "A data node has a setting that can lose a confirmed write",
        "when an operator has run the command that the error gives",
    )
    STRAY = Row(
        "An [unexpected replica](reference/stores.md#unexpected-replicas) is attached",
        "when that replica has left",
    )
