"""Every kind of fault, its targets, and the durability levels that promise to survive it.

The claims are those of docs/GUARANTEES.md. QUORUM and ALL survive the same faults, with or without
terms: any partition, promotion and loss of power. A lost or older disk is covered only under
``ddq node``, so such a fault needs ``Ability.GUARD``. FAST survives faults that cause no failover.
"""

from __future__ import annotations

from chaos.clusters import Ability, NotAvailableError
from chaos.faults import partitions
from chaos.faults.cables import CableFault
from chaos.faults.clocks import ClockDriftFault, ClockJumpFault
from chaos.faults.disks import (
    FullDiskFault,
    KillInRewriteFault,
    ReturnFault,
    SlowDiskFault,
    SpoiltLogFault,
)
from chaos.faults.guards import GuardFault
from chaos.faults.hosts import SilentHostFault
from chaos.faults.images import OLDER_DISK, DiskImageFault, OlderDiskFault
from chaos.faults.leaders import DeposeFault
from chaos.faults.model import EVERY, LEADER_LINK, NO_MODE, QUORUM, FaultRow, Kind, Topology
from chaos.faults.network import CutLinkFault, toxic
from chaos.faults.operator.catalogue import OPERATOR_KINDS
from chaos.faults.orders import (
    ClientKillFault,
    FailoverFault,
    ScriptFlushFault,
    SentinelCrashFault,
)
from chaos.faults.partitions import SIDES, partition
from chaos.faults.power import PowerLossFault
from chaos.faults.promotions import LaggingFailoverFault, ManualPromotionFault
from chaos.faults.replies import LostRepliesFault
from chaos.faults.restarts import RestartThenIsolateFault
from chaos.faults.settings import PriorityFault, UnconfiguredReplicaFault, WritesRejectedFault
from chaos.faults.signals import (
    FailpointFault,
    KillFault,
    PauseFault,
    PauseUntilReplacedFault,
    StutterFault,
)
from chaos.faults.stranding import STRAND, StrandFault

_SIGNAL_TARGETS = {
    "master": QUORUM,
    "replica": EVERY,
    "sentinel": EVERY,
    "master-host": QUORUM,
    "replica-host": EVERY,
    "api": EVERY,
    "scheduler": EVERY,
    "scheduler-leader": EVERY,
}
_LINK_TARGETS = {"api-store": EVERY, "scheduler-store": EVERY, "client-api": EVERY}
_HOSTS = frozenset({"master-host", "replica-host"})
_WITH_SENTINELS = frozenset({Topology.SENTINEL, Topology.ENDPOINT})
_WITHOUT_ENDPOINT = frozenset({Topology.SENTINEL, Topology.CLUSTER})
_LOSES_A_DISK = frozenset({Ability.KILL, Ability.DISK, Ability.GUARD})
_STREAMS = ("upstream", "downstream")

KINDS: tuple[Kind, ...] = (
    Kind(
        "kill",
        FaultRow.SIGNALS,
        "SIGKILL; healing restarts the process",
        {**_SIGNAL_TARGETS, "worker": EVERY},
        KillFault,
        needs=frozenset({Ability.KILL}),
        hold=(0.1, 5.0),
        topologies=frozenset(Topology),
        stays=frozenset(_SIGNAL_TARGETS),
    ),
    Kind(
        "pause",
        FaultRow.SIGNALS,
        "SIGSTOP; with WAIT alone, a pause of about down-after loses majority-confirmed writes",
        _SIGNAL_TARGETS,
        PauseFault,
        needs=frozenset({Ability.PAUSE}),
        hold=(1.0, 3.0),
        topologies=frozenset(Topology),
        stays=frozenset({"replica", "scheduler-leader"}),
    ),
    Kind(
        "stutter",
        FaultRow.SIGNALS,
        "alternating SIGSTOP and SIGCONT: slow, but never silent for as long as down-after",
        dict.fromkeys(_SIGNAL_TARGETS, EVERY),
        StutterFault,
        needs=frozenset({Ability.PAUSE}),
        strengths={"pause_ms": (100, 300), "run_ms": (20, 100)},
        hold=(1.0, 4.0),
        topologies=_WITHOUT_ENDPOINT,
    ),
    Kind(
        "failpoint",
        FaultRow.SIGNALS,
        "a process of ddq crashes before, during or after sending scripts to the store",
        {"api": EVERY, "scheduler-leader": EVERY},
        FailpointFault,
        needs=frozenset({Ability.FAILPOINT}),
        strengths={
            "failpoint": ("before-send", "after-send", "after-first-reply", "after-replies")
        },
        hold=(0.1, 1.0),
    ),
    Kind(
        "pause-until-replaced",
        FaultRow.SIGNALS,
        "SIGSTOP only until a replica is promoted, so the other replica still follows the old "
        "master",
        {"master": QUORUM},
        PauseUntilReplacedFault,
        needs=frozenset({Ability.PAUSE}),
        hold=(0.0, 2.0),
    ),
    Kind(
        "silent-host",
        FaultRow.SIGNALS,
        "a host's data node and Sentinel stop responding together and never continue; the host is "
        "rebooted when healed",
        {"master-host": QUORUM, "replica-host": EVERY},
        SilentHostFault,
        needs=frozenset({Ability.PAUSE, Ability.KILL}),
        hold=(10.0, 15.0),
        # Longer than an election that is repeated after a split vote.
        hold_min_ms=25_000,
        stays=_HOSTS,
    ),
    Kind(
        "partition-host",
        FaultRow.PARTITION,
        "a host is cut off, in one or both directions; clients may still reach it",
        {"master-host": QUORUM, "replica-host": EVERY},
        partition(partitions.around),
        needs=frozenset({Ability.PARTITION}),
        strengths={"direction": ("both", "in", "out"), "clients": SIDES},
        hold=(1.0, 12.0),
        topologies=_WITHOUT_ENDPOINT,
    ),
    Kind(
        STRAND,
        FaultRow.PARTITION,
        "the leader's host is cut off while it applies enqueues, cancels and acks, until the next "
        "term has discarded them",
        {"master-host": QUORUM},
        StrandFault,
        needs=frozenset({Ability.PARTITION}),
        hold=(0.0, 0.0),
        topologies=frozenset(),
    ),
    Kind(
        "packet-loss",
        FaultRow.PARTITION,
        "random packets between a host and the rest of the store are dropped",
        {"master-host": QUORUM, "replica-host": EVERY},
        partition(partitions.around),
        needs=frozenset({Ability.PARTITION}),
        strengths={"share": (0.05, 0.2, 0.5)},
        hold=(1.0, 6.0),
        topologies=_WITHOUT_ENDPOINT,
    ),
    Kind(
        "partition-short",
        FaultRow.PARTITION,
        "the master's host is cut off for about Sentinel's down-after",
        {"master-host": QUORUM},
        partition(partitions.around),
        needs=frozenset({Ability.PARTITION}),
        strengths={"clients": SIDES},
        hold=(1.0, 3.0),
        topologies=_WITHOUT_ENDPOINT,
    ),
    Kind(
        "partition-node",
        FaultRow.PARTITION,
        "a data node or a Sentinel is cut off, also from the other process on its host",
        {"master": QUORUM, "replica": EVERY, "sentinel": EVERY},
        partition(partitions.around),
        needs=frozenset({Ability.PARTITION}),
        strengths={"direction": ("both", "in", "out"), "clients": SIDES},
        hold=(1.0, 12.0),
        topologies=_WITHOUT_ENDPOINT,
    ),
    Kind(
        "partition-through",
        FaultRow.PARTITION,
        "the master and one replica are cut off from the rest, with or without a Sentinel",
        {"master": QUORUM},
        partition(partitions.through),
        needs=frozenset({Ability.PARTITION}),
        strengths={"sentinels": (0, 1), "clients": ("both", "inside")},
        hold=(5.0, 12.0),
        topologies=_WITHOUT_ENDPOINT,
    ),
    Kind(
        "partition-ring",
        FaultRow.PARTITION,
        "two hosts lose each other but still reach the third: every host sees a majority",
        {"master": QUORUM},
        partition(partitions.ring),
        needs=frozenset({Ability.PARTITION}),
        hold=(1.0, 12.0),
        topologies=_WITHOUT_ENDPOINT,
    ),
    Kind(
        "partition-any",
        FaultRow.PARTITION,
        "the data nodes and Sentinels are split into two random groups",
        {"all-hosts": QUORUM},
        partition(partitions.anyhow),
        needs=frozenset({Ability.PARTITION}),
        strengths={"direction": ("both", "in"), "clients": SIDES, "seed": range(1_000)},
        hold=(1.0, 6.0),
        topologies=frozenset(),
    ),
    Kind(
        "partition-clients",
        FaultRow.PARTITION,
        "clients cannot reach a healthy node",
        # Clients have no connection to a replica.
        {"master": EVERY, "sentinel": EVERY, "sentinels": EVERY},
        partition(partitions.clients),
        needs=frozenset({Ability.PARTITION}),
        strengths={"direction": ("both", "in", "out")},
        hold=(1.0, 12.0),
        topologies=_WITHOUT_ENDPOINT,
    ),
    Kind(
        "cable",
        FaultRow.PARTITION,
        "a host is taken off the network: its addresses are gone, and its processes run on",
        {"master-host": QUORUM, "replica-host": EVERY},
        CableFault,
        needs=frozenset({Ability.CABLE}),
        hold=(1.0, 12.0),
        topologies=_WITHOUT_ENDPOINT,
    ),
    Kind(
        "slow",
        FaultRow.CONNECTIONS,
        "every packet is delayed",
        _LINK_TARGETS,
        toxic("latency", lambda strength: {"latency": strength["latency_ms"], "jitter": 20}),
        strengths={"latency_ms": (50, 200, 1_000), "stream": _STREAMS},
    ),
    Kind(
        "stalled",
        FaultRow.CONNECTIONS,
        "half-open connections: nothing arrives, and neither side closes",
        _LINK_TARGETS,
        toxic("timeout", lambda _: {"timeout": 0}),
        strengths={"stream": _STREAMS},
    ),
    Kind(
        "reset",
        FaultRow.CONNECTIONS,
        "every connection is reset",
        _LINK_TARGETS,
        toxic("reset_peer", lambda _: {"timeout": 0}),
        strengths={"stream": _STREAMS},
    ),
    Kind(
        "sliced",
        FaultRow.CONNECTIONS,
        "data arrives in small pieces, with pauses between them",
        _LINK_TARGETS,
        toxic("slicer", lambda _: {"average_size": 64, "size_variation": 32, "delay": 500}),
        strengths={"stream": _STREAMS},
    ),
    Kind(
        "throttled",
        FaultRow.CONNECTIONS,
        "the bandwidth is limited",
        _LINK_TARGETS,
        toxic("bandwidth", lambda strength: {"rate": strength["rate_kib_s"]}),
        strengths={"rate_kib_s": (8, 64), "stream": _STREAMS},
    ),
    Kind(
        "cut",
        FaultRow.CONNECTIONS,
        "connections are closed, and new ones refused",
        _LINK_TARGETS,
        CutLinkFault,
    ),
    Kind(
        "depose",
        FaultRow.CONNECTIONS,
        "only the leading scheduler is cut off; its requests arrive after a standby has taken over",
        {LEADER_LINK: EVERY},
        DeposeFault,
        hold=(0.0, 0.3),
        topologies=frozenset(),
    ),
    Kind(
        "lost-replies",
        FaultRow.CONNECTIONS,
        "all servers or all schedulers lose replies of scripts and RPCs that have taken effect",
        {"api": EVERY, "scheduler": EVERY},
        LostRepliesFault,
        needs=frozenset({Ability.REPLIES}),
        strengths={"share": (0.5, 0.8), "seed": range(1_000)},
        hold=(6.0, 7.0),
        topologies=frozenset(Topology),
    ),
    Kind(
        "clock-jump",
        FaultRow.CLOCK,
        "a clock jumps forward or back; calls may fail with CLOCK_UNSAFE",
        {
            "master": EVERY,
            "replica": EVERY,
            "master-host": EVERY,
            "api": EVERY,
            "scheduler": EVERY,
            "scheduler-leader": EVERY,
        },
        ClockJumpFault,
        needs=frozenset({Ability.CLOCK}),
        strengths={"offset_ms": (-60_000, -2_500, -500, 500, 2_500, 3_600_000)},
        hold=(2.0, 6.0),
    ),
    Kind(
        "clock-drift",
        FaultRow.CLOCK,
        "a clock runs at the wrong speed",
        # Not ddq's processes: they report their time in whole seconds, too coarse to verify a
        # drift.
        {"master": EVERY, "replica": EVERY, "master-host": EVERY},
        ClockDriftFault,
        needs=frozenset({Ability.CLOCK}),
        strengths={"rate_ppm": (-50_000, -5_000, 5_000, 50_000)},
        hold=(2.0, 10.0),
    ),
    Kind(
        "failover",
        FaultRow.ORDER,
        "an unnecessary failover, with COORDINATED",
        {"master": QUORUM},
        FailoverFault,
        strengths={"coordinated": (True,)},
        hold=(0.0, 1.0),
        topologies=frozenset(Topology),
    ),
    Kind(
        "failover-plain",
        FaultRow.ORDER,
        "an unnecessary failover that Sentinel makes without waiting for the replica",
        {"master": QUORUM},
        FailoverFault,
        strengths={"coordinated": (False,)},
        hold=(0.0, 1.0),
        topologies=frozenset(Topology),
    ),
    Kind(
        "failover-lagging",
        FaultRow.ORDER,
        "a forced failover to a replica that has been cut off from the master",
        {"replica": QUORUM},
        LaggingFailoverFault,
        needs=frozenset({Ability.PARTITION}),
        hold=(1.8, 2.5),
        topologies=frozenset(),
    ),
    Kind(
        "promote",
        FaultRow.ORDER,
        "REPLICAOF NO ONE on a replica, without the Sentinels",
        {"replica": QUORUM},
        ManualPromotionFault,
        strengths={"followed": (False, True)},
        hold=(0.0, 1.0),
        topologies=frozenset(),
    ),
    Kind(
        "sentinel-crash",
        FaultRow.ORDER,
        "the master dies, and the leading Sentinel crashes during the failover",
        {"master": QUORUM},
        SentinelCrashFault,
        needs=frozenset({Ability.KILL}),
        strengths={"moment": ("crash-after-election", "crash-after-promotion")},
        hold=(0.0, 1.0),
    ),
    Kind(
        "script-flush",
        FaultRow.ORDER,
        "SCRIPT FLUSH: the node forgets every script",
        {"master": EVERY},
        ScriptFlushFault,
        hold=(0.0, 0.0),
        topologies=frozenset(Topology),
    ),
    Kind(
        "client-kill",
        FaultRow.ORDER,
        "CLIENT KILL: every client's connection is closed, hints included",
        {"master": EVERY},
        ClientKillFault,
        hold=(0.0, 0.0),
        topologies=frozenset(Topology),
    ),
    Kind(
        "empty-disk",
        FaultRow.DISK,
        "a node is killed, and restarted at once through ddq node with an empty disk",
        {"master": QUORUM, "replica": EVERY},
        ReturnFault,
        needs=_LOSES_A_DISK,
        hold=(0.0, 1.0),
    ),
    Kind(
        "truncated-log",
        FaultRow.DISK,
        "a node is killed, and restarted at once through ddq node with a truncated append-only "
        "file",
        {"master": QUORUM, "replica": EVERY},
        ReturnFault,
        needs=_LOSES_A_DISK,
        strengths={"tail_bytes": (1_000, 100_000)},
        hold=(0.0, 1.0),
    ),
    Kind(
        OLDER_DISK,
        FaultRow.DISK,
        "an image is taken of a node's disk; when healed, the node restarts from that image",
        {"master": QUORUM, "replica": EVERY},
        OlderDiskFault,
        needs=_LOSES_A_DISK | {Ability.PAUSE},
        hold=(1.0, 3.0),
    ),
    Kind(
        "spoilt-log",
        FaultRow.DISK,
        "a node is killed, and the middle of its append-only file is zeroed; it starts again only "
        "with an empty disk",
        {"master": QUORUM, "replica": EVERY},
        SpoiltLogFault,
        needs=_LOSES_A_DISK,
        hold=(0.0, 1.0),
    ),
    Kind(
        "kill-in-rewrite",
        FaultRow.DISK,
        "SIGKILL while the append-only file is rewritten",
        {"master": QUORUM, "replica": EVERY},
        KillInRewriteFault,
        needs=frozenset({Ability.KILL}),
        hold=(0.1, 2.0),
    ),
    Kind(
        "power-loss",
        FaultRow.DISK,
        "a host loses power: its processes end, and data that was not fsynced is lost",
        {"master-host": QUORUM, "replica-host": EVERY},
        PowerLossFault,
        needs=frozenset({Ability.KILL, Ability.POWER}),
        hold=(0.1, 4.0),
    ),
    Kind(
        "power-loss-everywhere",
        FaultRow.DISK,
        "all hosts lose power at once, or all but one replica's host",
        {"all-hosts": QUORUM},
        PowerLossFault,
        needs=frozenset({Ability.KILL, Ability.POWER}),
        strengths={"spares_one": (False, True)},
        hold=(0.1, 2.0),
    ),
    Kind(
        "returning-master",
        FaultRow.DISK,
        "like empty-disk, but without ddq node: every replica copies the empty master",
        {"master": NO_MODE},
        ReturnFault,
        needs=frozenset({Ability.KILL, Ability.DISK}),
        strengths={"guarded": (False,)},
        hold=(0.0, 1.0),
    ),
    Kind(
        "full-disk",
        FaultRow.DISK,
        "no room for the append-only file: the node exits",
        {"master": EVERY, "replica": EVERY},
        FullDiskFault,
        needs=frozenset({Ability.FULL_DISK}),
        hold=(1.0, 5.0),
    ),
    Kind(
        "slow-disk",
        FaultRow.DISK,
        "each write to the append-only file is delayed",
        {"master": EVERY, "replica": EVERY},
        SlowDiskFault,
        strengths={"sleep_ms": (20, 100, 400)},
        hold=(1.0, 5.0),
    ),
    Kind(
        "priorities",
        FaultRow.SETTINGS,
        "Sentinel prefers one replica however stale it is, or never promotes it",
        {"replica": QUORUM},
        PriorityFault,
        strengths={"priority": (0, 1)},
        hold=(2.0, 10.0),
        topologies=_WITH_SENTINELS,
    ),
    Kind(
        "stray-replica",
        FaultRow.SETTINGS,
        "a replica outside data_nodes answers WAIT like any other",
        {"master": QUORUM},
        UnconfiguredReplicaFault,
        needs=frozenset({Ability.UNCONFIGURED}),
        hold=(2.0, 10.0),
        topologies=_WITH_SENTINELS,
    ),
    Kind(
        "writes-rejected",
        FaultRow.SETTINGS,
        "the master rejects every write for lack of replicas, and all connections stay open",
        {"master": EVERY},
        WritesRejectedFault,
        hold=(6.0, 6.0),
        # Long enough for the backoff of every retry to reach its limit of 5 s.
        hold_min_ms=12_000,
        topologies=_WITH_SENTINELS,
    ),
    Kind(
        "stop-guard",
        FaultRow.SIGNALS,
        "SIGKILL or SIGSTOP for the guard of a data node, whose server keeps running",
        {"guard": EVERY},
        GuardFault,
        needs=frozenset({Ability.GUARD}),
        strengths={"of": ("master", "replica"), "signal": ("SIGKILL", "SIGSTOP")},
        hold=(2.0, 5.0),
        topologies=frozenset(),
    ),
    Kind(
        "restart-then-isolate",
        FaultRow.DISK,
        "a node restarts with a truncated append-only file while a replica lags, and the only "
        "other host with the newest writes is cut off",
        {"master": QUORUM, "replica": QUORUM},
        RestartThenIsolateFault,
        needs=_LOSES_A_DISK | {Ability.PARTITION},
        strengths={"tail_bytes": (100_000,)},
        hold=(3.0, 3.0),
        topologies=frozenset(),
    ),
    Kind(
        "disk-image",
        FaultRow.DISK,
        "the master's host is cut off and replaced; the other hosts crash, and the replica's host "
        "returns first, from a disk image taken before the cut",
        {"master-host": QUORUM},
        DiskImageFault,
        needs=_LOSES_A_DISK | {Ability.PAUSE, Ability.PARTITION},
        hold=(5.0, 5.0),
        topologies=frozenset(),
    ),
    *OPERATOR_KINDS,
)


def kind(name: str) -> Kind:
    """Return the kind with this name, or raise NotAvailableError."""
    for found in KINDS:
        if found.name == name:
            return found
    raise NotAvailableError(
        f"no fault is called {name!r}; there are {', '.join(k.name for k in KINDS)}"
    )
