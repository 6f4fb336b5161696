"""One failover of a simulated Sentinel, from its election to the change of its master."""

from __future__ import annotations

import math
from collections import Counter
from typing import TYPE_CHECKING

from chaos.simulation.machine.network import Address
from chaos.simulation.store.watch import INFO_S, PING_S, Watch

if TYPE_CHECKING:
    from chaos.simulation.store.sentinel import Sentinel

ELECTION_TIMEOUT_S = 10.0
_END_SESSIONS = (
    ("CONFIG", "REWRITE"),
    ("CLIENT", "KILL", "TYPE", "normal"),
    ("CLIENT", "KILL", "TYPE", "pubsub"),
)


def point(node: Watch, master: Address | None) -> None:
    """Tell a node to copy a master, or to become a master."""
    abort = [("FAILOVER", "ABORT")] * node.is_failing_over
    order = ("REPLICAOF", *(master or ("NO", "ONE")))
    node.send(("MULTI",), *abort, order, *_END_SESSIONS, ("EXEC",))


def best_replica(sentinel: Sentinel) -> Watch | None:
    """Return the replica to promote, according to the last INFO of each replica."""
    now_s, master = sentinel.loop.now_s, sentinel.master
    link_down_max_s = 10 * sentinel.down_after_s + (now_s - master.down_s if master.is_down else 0)
    usable = [
        each
        for each in sentinel.replicas
        if each.is_connected and not each.is_down and now_s <= each.valid_s + 5 * PING_S
        if now_s <= each.info_s + (5 * PING_S if master.is_down else 3 * INFO_S)
        if each.as_replica.get("slave_priority", 100)
        if each.info.get("master_link_down_since_seconds", 0) <= link_down_max_s
    ]

    def rank(replica: Watch) -> tuple[int, int, str]:
        info, run_id = replica.as_replica, replica.info["run_id"]
        return info.get("slave_priority", 100), -info.get("slave_repl_offset", 0), run_id

    return min(usable, key=rank, default=None)


class Failover:
    """Takes one step at each tick of its Sentinel.

    Args:
        kind: "elected"; "forced", which needs no votes; or "coordinated".

    Attributes:
        state, since_s: its state as SENTINEL MASTER shows it, and when that state began.
    """

    def __init__(self, sentinel: Sentinel, kind: str) -> None:
        self._sentinel, self.kind, self.epoch = sentinel, kind, sentinel.epoch
        self.state, self.since_s = "wait_start", sentinel.loop.now_s
        self.chosen: Watch | None = None
        self.is_coordinated = kind == "coordinated"

    @property
    def has_promoted(self) -> bool:
        """Return whether the Sentinel has seen the promotion, and names the new master."""
        return self.state == "reconf_slaves"

    def _enter(self, state: str) -> None:
        self.state, self.since_s = state, self._sentinel.loop.now_s
        self._sentinel.publish(f"+failover-state-{state.replace('_', '-')}", "")

    def step(self) -> None:
        """Continue, abort or finish the failover."""
        sentinel, chosen = self._sentinel, self.chosen
        now_s = sentinel.loop.now_s
        is_late = now_s > self.since_s + sentinel.failover_timeout_s
        if self.state == "wait_start":
            if self._count_votes() or self.kind == "forced":
                self._enter("select_slave")
            elif now_s > sentinel.tried_s + min(ELECTION_TIMEOUT_S, sentinel.failover_timeout_s):
                sentinel.abort("it was not elected")
        elif chosen is None:
            self.chosen = best_replica(sentinel)
            self._enter("send_slaveof_noone")
            if self.chosen is None:
                sentinel.abort("no replica is usable")
        elif self.has_promoted:
            self._repoint(chosen, is_late=is_late)
        elif self.state == "send_slaveof_noone" and chosen.is_connected:
            self._promote(chosen)
        elif is_late:
            sentinel.abort("it has not seen the promotion")

    def _count_votes(self) -> bool:
        """Vote for the leading candidate, and return whether this Sentinel has won."""
        sentinel = self._sentinel
        votes = Counter(p.vote[0] for p in sentinel.peers if p.vote[1] == sentinel.epoch)
        votes.pop("*", None)
        sentinel.cast(max(votes, key=votes.__getitem__, default=sentinel.run_id), self.epoch)
        votes[sentinel.vote[0]] += sentinel.vote[1] == self.epoch
        return votes[sentinel.run_id] >= sentinel.quorum

    def _promote(self, chosen: Watch) -> None:
        sentinel = self._sentinel
        sentinel.tell(f"promotes {chosen.address[0]}")
        if self.is_coordinated:
            timeout_ms = round(sentinel.failover_timeout_s * 1_000)
            order = ("FAILOVER", "TO", *chosen.address, "TIMEOUT", timeout_ms)
            sentinel.master.send(("MULTI",), ("CLIENT", "PAUSE", timeout_ms), order, ("EXEC",))
        else:
            point(chosen, None)
        self._enter("wait_promotion")

    def on_info(self, replica: Watch) -> None:
        """Take in the role and the master that a replica has reported."""
        sentinel, chosen = self._sentinel, self.chosen
        if replica is chosen and self.state == "wait_promotion" and replica.source is None:
            self._enter("reconf_slaves")
            sentinel.config_epoch = self.epoch
            sentinel.store()
            sentinel.tell(f"names {replica.address[0]}")
            for each in (sentinel.master, *sentinel.replicas, *sentinel.peers):
                each.hello_s = -math.inf
            for each in (sentinel.master, replica) if self.is_coordinated else ():
                each.send(("MULTI",), *_END_SESSIONS, ("CLIENT", "UNPAUSE"), ("EXEC",))
        if chosen and replica.progress == "sent" and replica.source == chosen.address:
            replica.progress = "syncing"
        if replica.progress == "syncing" and replica.info.get("master_link_status") == "up":
            replica.progress = "done"

    def _repoint(self, chosen: Watch, *, is_late: bool) -> None:
        """Point the other replicas at the new master, one at a time until the timeout."""
        sentinel = self._sentinel
        left = [
            each for each in sentinel.replicas if each is not chosen and each.progress != "done"
        ]
        is_over = not chosen.is_down and (is_late or all(each.is_down for each in left))
        for replica in left:
            is_busy = any(each.progress in {"sent", "syncing"} for each in left)
            if (
                not replica.progress
                and replica.is_connected
                and (not is_busy or (is_late and is_over))
            ):
                sentinel.tell(f"points {replica.address[0]} at {chosen.address[0]}")
                point(replica, chosen.address)
                replica.progress = "sent"
        if is_over:
            sentinel.switch(chosen.address)
