"""Reads which node the Sentinels have chosen as master. change.py chooses a term's leader."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

from ddq.config import MS_PER_SECOND
from ddq.node.guard.link import QUERY_TIMEOUT_S, Link, LinkError, as_pairs, checked, split_address
from ddq.store.topology.info import info_fields

_DOWN = frozenset({"s_down", "disconnected"})
_INFO_INTERVAL_MS = 10_000
_PROMOTING = ("select_slave", "send_slaveof_noone", "wait_promotion")


@dataclass(frozen=True, slots=True)
class Peer:
    """A Sentinel, as another Sentinel lists it."""

    address: str
    run_id: str
    is_up: bool


@dataclass(frozen=True, slots=True)
class Choice:
    """The report of one Sentinel, or the combined reports of all Sentinels.

    Attributes:
        named: the master's ip:port; None if no Sentinel responded.
        epoch: the number of the failover that promoted that node.
        is_promoting: whether another node is about to be named.
        is_agreed: whether a majority of the Sentinels names that node, and considers it up.
        sentinel: the address of a Sentinel that names that node; an idle Sentinel if possible.
        is_idle: whether that Sentinel could run a failover now: it runs none, and is not in TILT.
        idle_hosts: the host of each idle Sentinel that names that node, by the Sentinel's address.
        rivals: the other nodes that Sentinels name in the same epoch.
        run_id, peers: that Sentinel's id and the other Sentinels; empty if it does not show them.
        replicas: the replicas that it knows, including those that are down.
        is_down: whether that Sentinel considers the named node down, or is about to.
        promoting_s: for how long the guard has seen ``is_promoting``.
        reports: the reports that were combined.
    """

    named: str | None = None
    epoch: int = 0
    down_after_s: float = 5.0
    is_promoting: bool = False
    is_agreed: bool = False
    sentinel: str = ""
    is_idle: bool = True
    rivals: frozenset[str | None] = frozenset()
    run_id: str = ""
    peers: tuple[Peer, ...] = ()
    replicas: frozenset[str] = frozenset()
    idle_hosts: Mapping[str, str] = field(default_factory=dict)
    is_down: bool = False
    promoting_s: float = 0.0
    reports: tuple[Choice, ...] = ()

    def may_know(self, nodes: Collection[str]) -> bool:
        """Return False if the Sentinels show their replicas, and none is among these nodes."""
        return any(
            not each.run_id or not each.replicas.isdisjoint(nodes)
            for each in self.reports or [self]
        )

    def sentinel_apart_from(self, nodes: Collection[str]) -> str:
        """Return the Sentinel to ask for a failover; if possible, on no host of these nodes.

        A Sentinel syncs its file when it votes. On a slow disk, it then enters TILT for 30 s.
        """
        avoided = {split_address(node)[0] for node in nodes}
        apart = (at for at, host in self.idle_hosts.items() if host not in avoided)
        return next(apart, self.sentinel)


async def read_choice(master_name: str, sentinel: str, link: Link) -> Choice:
    """Return one Sentinel's report, or raise LinkError."""
    address, reply, info, *identities = await link.send(
        ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", master_name),
        ("SENTINEL", "MASTER", master_name),
        ("INFO", "sentinel"),
        ("SENTINEL", "MYID"),
        ("SENTINEL", "SENTINELS", master_name),
        ("SENTINEL", "REPLICAS", master_name),
        timeout_s=QUERY_TIMEOUT_S,
    )
    if address is None:
        raise LinkError(f"says: {reply}; check --master-name")
    state = as_pairs(*checked([reply]))
    run_id, others, replicas = "", [], []
    # The guard's user may lack the permission for the last four queries.
    acts = info_fields(info).get("sentinel_tilt") != "1"
    match identities:
        case [bytes(own), list(sentinels), list(nodes)]:
            run_id = own.decode()
            others, replicas = list(map(as_pairs, sentinels)), list(map(as_pairs, nodes))
    # Only the first reply has the new master while a failover waits for the other replicas.
    watched = f"{state['ip']}:{state['port']}"
    named = b":".join(address).decode() if isinstance(address, list) else watched
    return Choice(
        named=named,
        is_down=named == watched and _gives_up(state),
        epoch=int(state["config-epoch"]),
        down_after_s=int(state["down-after-milliseconds"]) / MS_PER_SECOND,
        is_promoting=acts and state.get("failover-state") in _PROMOTING,
        sentinel=sentinel,
        is_idle=acts and "failover-state" not in state,
        run_id=run_id,
        peers=tuple(
            Peer(
                f"{each['ip']}:{each['port']}",
                each["runid"],
                _DOWN.isdisjoint(each["flags"].split(",")),
            )
            for each in others
        ),
        replicas=frozenset(f"{each['ip']}:{each['port']}" for each in replicas),
    )


def _gives_up(state: Mapping[str, str]) -> bool:
    """Return whether a Sentinel considers its master down, or may do so before its next INFO.

    It gives up a master that has run as a replica for down-after plus two intervals of INFO.
    """
    limit_ms = int(state["down-after-milliseconds"]) + _INFO_INTERVAL_MS
    is_replica = state.get("role-reported") == "slave"
    is_overdue = is_replica and int(state.get("role-reported-time", 0)) > limit_ms
    return is_overdue or "s_down" in state.get("flags", "").split(",")


def combine(reports: Collection[Choice], sentinels_count: int) -> Choice:
    """Return the choice with the newest epoch, which all Sentinels adopt once they hear of it."""
    if not reports:
        return Choice()
    votes = Counter(report.named for report in reports)
    newest = max(
        reports, key=lambda each: (each.epoch, votes[each.named], each.named, each.is_idle)
    )
    current = [report for report in reports if report.epoch == newest.epoch]
    # A guard may know a Sentinel by a name, but the other Sentinels list its host as the nodes do.
    listed = {peer.run_id: peer.address for report in reports for peer in report.peers}
    agreeing_count = sum(each.named == newest.named and not each.is_down for each in reports)
    return replace(
        newest,
        reports=tuple(reports),
        idle_hosts={
            each.sentinel: listed.get(each.run_id, each.sentinel).rpartition(":")[0]
            for each in current
            if each.is_idle and each.named == newest.named
        },
        is_promoting=any(each.is_promoting for each in current),
        is_agreed=agreeing_count > sentinels_count // 2,
        rivals=frozenset(each.named for each in current) - {newest.named},
    )
