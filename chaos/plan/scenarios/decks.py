"""The faults that a storm deals to its rounds, so that every run meets every class of faults.

A *card* lists the faults of one class, of which the seed picks one. A *deck* is shuffled, and each
of its cards is dealt before any card comes again.
"""

from __future__ import annotations

from collections.abc import Mapping

from chaos.faults import KINDS, FaultRow
from chaos.faults.images import OLDER_DISK
from chaos.faults.model import LEADER_LINK
from chaos.faults.stranding import STRAND

Choice = tuple[str, str]
"""The kind and the target of a fault."""
Card = tuple[Choice, ...]


def _card(kinds: str, targets: str) -> Card:
    return tuple((name, target) for name in kinds.split() for target in targets.split())


def _row(row: FaultRow, targets: str) -> Card:
    return _card(" ".join(each.name for each in KINDS if each.row is row), targets)


RESTART_THEN_ISOLATE = _card("restart-then-isolate", "master replica")
STORE_CARDS = (
    _card("kill", "master master-host"),
    _card("kill", "replica replica-host"),
    _card("empty-disk truncated-log spoilt-log kill-in-rewrite", "master replica"),
    _card("partition-host partition-through cable", "master master-host"),
    _row(FaultRow.SETTINGS, "master replica"),
    RESTART_THEN_ISOLATE,
    _card(OLDER_DISK, "master replica"),
    _card("power-loss-everywhere", "all-hosts"),
)
STRANDING = (STRAND, "master-host")
STRANDINGS_COUNT = 2
"""How many of a deck's rounds begin with a stranded leader, before their overlapping faults."""
SECOND_CARDS = (
    _row(FaultRow.CLOCK, "master replica master-host"),
    _card("pause", "master replica"),
    _card("failover failover-plain failover-lagging", "master replica"),
    _card("partition-any", "all-hosts"),
    _card("promote", "replica"),
)
"""Faults of the store that cost no node its data, and can therefore overlap the others."""
SCHEDULER_CARDS = (_card("depose", LEADER_LINK),) * 6
SERVER_CARDS = (
    _card("kill", "api"),
    _card("kill", "worker"),
    _card("pause", "api"),
    _card("lost-replies", "api"),
    _row(FaultRow.CONNECTIONS, "api-store"),
    _row(FaultRow.CONNECTIONS, "client-api"),
)

LOST_HOST = _card("silent-host kill", "master-host")
LASTING: Mapping[Card, str] = {
    LOST_HOST: "the leader's host stays away",
    _card("full-disk", "master"): "the leader's disk stays full",
    _card("slow-disk", "replica"): "a replica's disk stays slow",
    _card("stop-guard", "guard"): "a guard stays stopped",
    _card("kill", "scheduler-leader"): "a scheduler stays dead",
    _card("kill", "api"): "a server stays dead",
}
"""The faults that are left in place at the end of a round, and their names in reports."""
RESTART_BEFORE = {"master-host": "kill", "master": "empty-disk"}
"""The target of a lasting fault, and the kind of a replica's restart that precedes it.

Among overlapping faults, the next failover admits a restarted node even if the guards have failed
to. This restart comes alone, and the store then cannot recover without that replica.
"""

# The rest of a round is filled mostly from these weighted tables.
OF_THE_MASTER = {
    ("kill", "master"): 8,
    ("kill", "master-host"): 1,
    ("failover", "master"): 3,
    ("pause", "master"): 1,
    ("partition-host", "master-host"): 2,
}
OF_OTHER_NODES = {("partition-host", "replica-host"): 6, ("pause", "replica"): 1}
OF_SCHEDULERS = {
    ("depose", LEADER_LINK): 1,
    ("lost-replies", "scheduler"): 1,
    ("pause", "scheduler-leader"): 1,
}
OF_SERVERS = {("lost-replies", "api"): 3, ("stalled", "api-store"): 1, ("pause", "api"): 1}
SECOND_FAULTS = {
    ("partition-host", "replica-host"): 2,
    ("failover-plain", "master"): 4,
    ("partition-any", "all-hosts"): 2,
    ("failover-lagging", "replica"): 1,
    ("promote", "replica"): 1,
    ("stop-guard", "guard"): 1,
}
