"""The faults that are an operator's tasks. Each round of generated runs includes all of them."""

from __future__ import annotations

from itertools import permutations

from chaos.clusters import Ability
from chaos.faults.model import EVERY, QUORUM, FaultRow, Kind, Topology
from chaos.faults.operator.cold_start import DISKS, ColdStartFault
from chaos.faults.operator.data_loss import DataLossFault
from chaos.faults.operator.membership import (
    ExtraReplicaFault,
    MovedEndpointFault,
    ReplaceHostFault,
)
from chaos.faults.operator.rolling import RollingRestartFault

_KILL_AND_DISK = frozenset({Ability.KILL, Ability.DISK})
_WITH_SENTINELS = frozenset({Topology.SENTINEL, Topology.ENDPOINT})
_BOOT_ORDERS = tuple(
    ",".join(order)
    for order in permutations(("master", "stale", "current"))
    # Most often the worst case: the stale replica is the only one that Sentinel could elect.
    for _ in range(10 if order[-1] == "current" else 1)
)

OPERATOR_KINDS: tuple[Kind, ...] = (
    Kind(
        "cold-start",
        FaultRow.OPERATOR,
        "one replica misses writes, then the whole store shuts down, one disk may lose data, the "
        "Sentinels may lose their files, and the hosts boot in turn; the last host boots when "
        "healed",
        {"all-hosts": QUORUM},
        ColdStartFault,
        needs=_KILL_AND_DISK | {Ability.GUARD},
        strengths={
            "order": _BOOT_ORDERS,
            "disk": DISKS,
            "gap_ms": (0, 1_500),
            "sentinels_last": (True, True, True, False),
            "elect": (True, True, False),
            "sentinel_files": ("kept", "lost"),
        },
        hold=(0.0, 0.0),
    ),
    Kind(
        "replace-host",
        FaultRow.OPERATOR,
        "a host is switched off for good, ddq is restarted with new addresses, a new host joins, "
        "and the Sentinels are reset",
        {"master-host": QUORUM, "replica-host": EVERY},
        ReplaceHostFault,
        needs=_KILL_AND_DISK,
        strengths={"hand_over": (True, False)},
        hold=(0.0, 0.0),
    ),
    Kind(
        "extra-replica",
        FaultRow.OPERATOR,
        "a further replica attaches without a failover; it is removed, and the Sentinels are reset",
        {"master": EVERY},
        ExtraReplicaFault,
        needs=frozenset({Ability.UNCONFIGURED}),
        hold=(0.5, 1.5),
        topologies=_WITH_SENTINELS,
    ),
    Kind(
        "endpoint-moved",
        FaultRow.OPERATOR,
        "a provider promotes a replica and adds a new one; the old primary stays a master, and "
        "keeps its connections",
        {"master": QUORUM},
        MovedEndpointFault,
        needs=_KILL_AND_DISK,
        hold=(0.0, 0.0),
        topologies=frozenset({Topology.ENDPOINT}),
    ),
    Kind(
        "rolling-restart",
        FaultRow.OPERATOR,
        "SIGTERM and a restart for each server, scheduler, Sentinel and data node in turn",
        {"all-hosts": QUORUM},
        RollingRestartFault,
        needs=frozenset({Ability.KILL}),
        hold=(0.0, 0.0),
        topologies=_WITH_SENTINELS,
    ),
    Kind(
        "data-loss",
        FaultRow.OPERATOR,
        "every data node returns from an outage with an older or an empty disk; the operator "
        "restores a backup and accepts the loss",
        {"all-hosts": QUORUM},
        DataLossFault,
        needs=_KILL_AND_DISK,
        strengths={"disks": ("older", "empty"), "idle_ms": (4_000, 6_000)},
        hold=(2.0, 2.5),
        topologies=frozenset(Topology),
        last=True,
    ),
)
