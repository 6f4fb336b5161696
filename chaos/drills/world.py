"""Simulated hosts, disks and Sentinels, whose data nodes start by the real decisions.

Two limits of ADR 013 are left out. A running replica is never cut off from a running master. And
without --peers, a running replica that nobody knows may copy a node that has followed a new master.
"""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field, replace

from ddq.node.decision import SentinelAnswer, named_master
from ddq.node.position import Position, Start, State
from ddq.node.promotion import Exclusion, exclusion
from ddq.node.without_terms.step import (
    MakeElectable,
    Restart,
    Route,
    next_step,
    objection_to_master,
)
from ddq.node.without_terms.survey import Survey, unqueried

DOWN_AFTER_MS = 5_000
REPLICA = {"flags": "slave", "last-ok-ping-reply": 0, "info-refresh": 0, "slave-priority": 100}


@dataclass(frozen=True)
class Disk:
    """A data folder. A write is its shard and its time, which is unique."""

    writes: tuple[tuple[str, int], ...] = ()
    starts: tuple[Start, ...] = ()
    followed: str | None = None
    master_since_ms: int | None = None
    restored: bool = False

    def truncated(self, count: int) -> Disk:
        """Return the disk without its last writes, and without the starts that followed them."""
        writes = self.writes[:-count]
        cut_ms = self.writes[len(writes)][1] if self.writes else 0
        starts = tuple(start for start in self.starts if start.at_ms < cut_ms)
        return replace(self, writes=writes, starts=starts)

    @property
    def position(self) -> Position:
        """Return the position that a node reads from this disk."""
        shards: dict[str, tuple[int, int]] = {}
        for shard, time_ms in self.writes:
            shards[shard] = (shards.get(shard, (0, 0))[0] + 1, time_ms)
        role = (self.followed, self.master_since_ms)
        return Position(
            shards, not self.writes, *role, self.starts, any(role) and not self.restored
        )


@dataclass
class Sentinel:
    """A Sentinel's file, and how long the Sentinel has seen its master down."""

    master: str
    epoch: int = 0
    replicas: set[str] = field(default_factory=set)
    others: set[str] = field(default_factory=set)
    master_down_ms: int = 0


@dataclass
class Host:
    """A data node and its Sentinel. A *waiting* node has started, but its port is closed."""

    address: str
    sentinel: Sentinel
    disk: Disk = field(default_factory=Disk)
    older_disks: list[Disk] = field(default_factory=list)
    sentinel_up: bool = False
    waiting: bool = False
    running: bool = False
    gone: bool = False
    elected: bool = False
    problem: str | None = None
    # None if the server has had no link to a master since it started or was a master itself.
    link_down_ms: int | None = None

    @property
    def is_master(self) -> bool:
        return self.running and self.disk.followed is None


class World:
    """A store whose first node keeps --bootstrap."""

    def __init__(self, count: int, *, with_peers: bool) -> None:
        self.count, self.with_peers = count, with_peers
        self.began_without_peers = not with_peers
        self.majority = count // 2 + 1
        self.clock = itertools.count(1)
        self.addresses = (f"10.0.0.{n}:7000" for n in itertools.count(1))
        names = list(itertools.islice(self.addresses, count))
        self.first = names[0]
        self.hosts = [Host(name, Sentinel(self.first)) for name in names]
        self.confirmed: set[tuple[str, int]] = set()
        self.last_epoch = 0

    def host(self, address: str | None) -> Host | None:
        return next((host for host in self.hosts if host.address == address), None)

    def existing(self, address: str) -> Host:
        host = self.host(address)
        assert host is not None, address
        return host

    def master(self) -> Host | None:
        """Return the running master that a majority of the Sentinels names."""
        host = self.host(named_master(self.views(), sentinels_count=self.count))
        return host if host and host.is_master else None

    def replicas(self, master: Host) -> list[Host]:
        return [h for h in self.hosts if h.running and h.disk.followed == master.address]

    def write(self, shard: str) -> bool:
        """Write at QUORUM; return whether the write was confirmed."""
        master = self.master()
        if master is None or len(self.replicas(master)) < self.majority - 1:
            return False
        self.append(master, shard)
        for replica in self.replicas(master):
            self.copy(master, replica)
        self.confirmed.add(master.disk.writes[-1])
        return True

    def append(self, master: Host, shard: str) -> None:
        master.older_disks.append(master.disk)
        master.disk = replace(master.disk, writes=(*master.disk.writes, (shard, next(self.clock))))

    def copy(self, master: Host, replica: Host) -> None:
        """Synchronize a replica. This is the only way in which ddq discards a write."""
        discarded = self.confirmed & set(replica.disk.writes) - set(master.disk.writes)
        assert not discarded, f"{replica.address} discards confirmed writes for {master.address}"
        disk = Disk(master.disk.writes, master.disk.starts, followed=master.address)
        if disk != replica.disk:
            replica.older_disks.append(replica.disk)
        replica.disk, replica.link_down_ms = disk, 0

    def promote(self, host: Host) -> None:
        host.disk = replace(
            host.disk, followed=None, master_since_ms=next(self.clock), restored=False
        )
        host.link_down_ms = None
        # A replica reconnects to its master's address by itself, and asks nobody.
        for replica in self.replicas(host):
            self.copy(host, replica)

    def start_node(self, host: Host) -> None:
        host.waiting = not host.gone and not host.running

    def stop_node(self, host: Host) -> None:
        host.waiting = host.running = host.elected = False
        host.problem = host.link_down_ms = None

    def stop_sentinel(self, host: Host) -> None:
        host.sentinel_up, host.sentinel.master_down_ms = False, 0

    def pass_time(self, duration_ms: int) -> None:
        for host in self.hosts:
            if host.link_down_ms is not None and not self.is_running(host.disk.followed):
                host.link_down_ms += duration_ms
            if host.sentinel_up and not self.is_running(host.sentinel.master):
                host.sentinel.master_down_ms += duration_ms

    def replace_host(self, host: Host) -> None:
        """Add a host at a new address, whose Sentinel monitors what another Sentinel names."""
        named = next((h.sentinel.master for h in self.hosts if not h.gone), host.sentinel.master)
        self.hosts[self.hosts.index(host)] = Host(next(self.addresses), Sentinel(named))

    def reconfigure_sentinels(self, master: str) -> None:
        for host in self.hosts:
            if host.sentinel_up:
                host.sentinel = Sentinel(master)

    # The Sentinels

    def views(self) -> list[SentinelAnswer]:
        return [
            SentinelAnswer(
                host.sentinel.master,
                len(host.sentinel.replicas),
                host.sentinel.epoch,
                frozenset(host.sentinel.replicas),
                self.has_quorum(host),
                self.is_running(host.sentinel.master)
                and not self.existing(host.sentinel.master).is_master,
                self.excluded(host.sentinel),
            )
            for host in self.hosts
            if host.sentinel_up
        ]

    def excluded(self, sentinel: Sentinel) -> dict[str, Exclusion]:
        """Return ddq's reading of the Sentinel's replies. ``candidates`` is what Sentinel does."""
        master = {"s-down-time": sentinel.master_down_ms, "down-after-milliseconds": DOWN_AFTER_MS}
        reasons = {
            host.address: exclusion(master, {**REPLICA, "master-link-down-time": host.link_down_ms})
            for host in self.hosts
            if host.link_down_ms and host.address in sentinel.replicas
        }
        return {address: reason for address, reason in reasons.items() if reason}

    def candidates(self, sentinel: Sentinel) -> list[Host]:
        limit_ms = sentinel.master_down_ms + 10 * DOWN_AFTER_MS
        known = [host for host in self.hosts if host.running and host.address in sentinel.replicas]
        return [host for host in known if (host.link_down_ms or 0) <= limit_ms]

    def voters(self, host: Host) -> list[Host]:
        known = {host.address, *host.sentinel.others}
        return [each for each in self.hosts if each.sentinel_up and each.address in known]

    def has_quorum(self, host: Host) -> bool:
        needed = max(self.majority, (len(host.sentinel.others) + 1) // 2 + 1)
        return len(self.voters(host)) >= needed

    def run_sentinels(self) -> None:
        up = [host for host in self.hosts if host.sentinel_up]
        for host, other in itertools.permutations(up, 2):
            mine, theirs = host.sentinel, other.sentinel
            shared = {mine.master, *mine.replicas} & {theirs.master, *theirs.replicas}
            if other.address in mine.others or any(self.is_running(node) for node in shared):
                theirs.others.add(host.address)
                if mine.epoch > theirs.epoch:
                    self.switch(theirs, mine.master, mine.epoch)
        for host in up:
            master = self.host(host.sentinel.master)
            if master and master.is_master:
                self.watch(host.sentinel, master)
            else:
                self.fail_over(host)

    def is_running(self, address: str | None) -> bool:
        return any(host.running and host.address == address for host in self.hosts)

    def watch(self, sentinel: Sentinel, master: Host) -> None:
        sentinel.master_down_ms = 0
        sentinel.replicas |= {replica.address for replica in self.replicas(master)}
        if master is self.master():
            for host in self.hosts:
                if host.running and host.address in sentinel.replicas:
                    self.copy(master, host)

    def fail_over(self, leader: Host) -> None:
        sentinel = leader.sentinel
        agreeing = [each for each in self.voters(leader) if each.sentinel.master == sentinel.master]
        candidates = self.candidates(sentinel)
        if candidates and self.has_quorum(leader) and len(agreeing) >= self.majority:
            winner = candidates[-1]
            self.last_epoch += 1
            for host in self.voters(leader):
                self.switch(host.sentinel, winner.address, self.last_epoch)
            self.promote(winner)
            self.watch(sentinel, winner)

    @staticmethod
    def switch(sentinel: Sentinel, master: str, epoch: int) -> None:
        sentinel.replicas = {sentinel.master, *sentinel.replicas} - {master}
        sentinel.master, sentinel.epoch, sentinel.master_down_ms = master, epoch, 0

    # The data nodes

    @property
    def peers(self) -> tuple[str, ...]:
        return tuple(host.address for host in self.hosts) if self.with_peers else ()

    def report(self, address: str, named: str, views: list[SentinelAnswer]) -> Position | State:
        host = self.host(address)
        if host is None or not host.waiting:
            return State.RUNNING if host and host.running else State.UNREACHABLE
        heard = set()
        if not self.with_peers and not any(view.replicas_count for view in views):
            heard = {each.address for each in self.replicas(host)}
            heard |= {each.address for each in self.hosts if each.waiting and address == named}
        return replace(
            host.disk.position,
            peers=self.peers,
            heard=tuple(heard),
            min_replicas_count=self.count // 2,
            problem=host.problem,
        )

    def survey(self, *known: str) -> Survey | None:
        views = self.views()
        named = named_master(views, sentinels_count=self.count)
        if named is None:
            return None
        reports: dict[str, Position | State] = {}
        while nodes := unqueried(views, [*known, *self.peers], reports):
            reports |= {node: self.report(node, named, views) for node in nodes}
        silent = [host.address for host in self.hosts if not host.sentinel_up]
        survey = Survey(named, dict(sorted(reports.items())), views, self.peers, silent)
        survivors = {node: self.existing(node).disk.position for node in survey.stranded}
        return replace(survey, survivors=survivors)

    def run_node(self, host: Host) -> None:
        """Take one step of ddq/node/without_terms/startup.py."""
        survey = self.survey(host.address) if host.waiting else None
        if survey is None:
            return
        host.problem = None
        if survey.running:
            host.elected = False
        if survey.reports[survey.master] is State.RUNNING:
            self.follow_if_safe(host, survey)
            return
        step = next_step(
            survey,
            host.address,
            sentinels_count=self.count,
            bootstrap=host.address == self.first,
            elected_by_operator=host.elected,
        )
        if isinstance(step, Restart):
            self.restart_from(host, step, survey.with_survivors())
        elif isinstance(step, MakeElectable):
            self.existing(step.node).link_down_ms = None

    def follow_if_safe(self, host: Host, survey: Survey) -> None:
        master = self.existing(survey.master)
        elected = any(view.config_epoch for view in survey.views if view.master == survey.master)
        host.problem = objection_to_master(
            host.disk.position, master.disk.position, master.address, elected=elected
        )
        if not host.problem and master.is_master:
            self.copy(master, host)
            host.waiting, host.running = False, True
            for replica in self.replicas(host):
                if self.began_without_peers:
                    self.confirmed -= set(replica.disk.writes) - set(host.disk.writes)
                self.copy(host, replica)

    def restart_from(self, host: Host, step: Restart, survey: Survey) -> None:
        if step.route is Route.RECONFIGURE:
            if len(survey.views) < self.count and not step.by_operator:
                return
            self.reconfigure_sentinels(host.address)
        now_ms = next(self.clock)
        starts = host.disk.position.restarted(
            str(now_ms), now_ms, survey.positions.values(), by_operator=step.by_operator
        )
        host.disk = replace(host.disk, starts=starts)
        host.waiting, host.running, host.elected = False, True, False
        if step.route is Route.ELECTION:
            host.disk = replace(host.disk, followed=survey.master, master_since_ms=None)
        else:
            self.promote(host)

    def settle(self) -> None:
        for _ in range(3):
            for host in self.hosts:
                self.run_node(host)
            self.run_sentinels()
