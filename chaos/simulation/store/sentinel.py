"""One process of a simulated Sentinel, which monitors one master."""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from chaos.clusters.resp import ReplyError
from chaos.simulation.machine.disk import Disk
from chaos.simulation.machine.loop import Process
from chaos.simulation.machine.network import Address, Network
from chaos.simulation.store.failover import Failover, best_replica, point
from chaos.simulation.store.protocol import OK, Info, Server, Session, flat
from chaos.simulation.store.watch import HELLO_S, INFO_S, PING_S, Watch

PORT = 26379
MASTER_NAME = "main"
TILT_GAP_S = 2.0
TILT_S = 30.0


@dataclass(slots=True)
class SentinelFile:
    """What outlasts a Sentinel's process. It knows all data nodes and Sentinels from the start."""

    run_id: str
    master: Address
    nodes: list[Address]
    peers: Mapping[Address, str]
    down_after_s: float
    failover_timeout_s: float = 10.0
    epoch: int = 0
    config_epoch: int = 0
    vote_epoch: int = 0


class Hello(NamedTuple):
    """A Sentinel's announcement of its current epoch, its master and that master's epoch."""

    epoch: int
    master: Address
    config_epoch: int


class Sentinel(Server):
    """A Sentinel whose quorum is a majority.

    Args:
        wall_s: returns the time of the host's clock, a jump of which causes TILT.
        tell: adds a line about the Sentinel to the timeline.

    Attributes:
        tried_s: when it last began a failover or voted for another Sentinel.
        vote: the candidate and the epoch of its newest vote.
    """

    def __init__(
        self,
        network: Network,
        process: Process,
        disk: Disk,
        file: SentinelFile,
        *,
        wall_s: Callable[[], float],
        tell: Callable[[str], None],
    ) -> None:
        super().__init__(network, process, disk, PORT)
        self._file, self._wall_s, self.tell = file, wall_s, tell
        self._random = random.Random(f"{file.run_id} {self.loop.now_s}")
        self.run_id, self.down_after_s = file.run_id, file.down_after_s
        self.failover_timeout_s = file.failover_timeout_s
        self.epoch, self.config_epoch = file.epoch, file.config_epoch
        self.vote = ("*", file.vote_epoch)
        self.peers = [Watch(self, at, "sentinel", run_id) for at, run_id in file.peers.items()]
        self.quorum = (len(self.peers) + 1) // 2 + 1
        self.failover: Failover | None = None
        self.tilt_until_s = self.tried_s = -math.inf
        self.is_agreed_down = False
        self._watch(file.master)
        self._ticked_s = wall_s()
        self.timer = process.later(0.0, self._tick)
        """Cancelling it leaves a Sentinel that only responds, with whatever state a test sets."""

    def _watch(self, master: Address) -> None:
        self.master = Watch(self, master, "master")
        self.replicas = [Watch(self, at, "slave") for at in self._file.nodes if at != master]

    @property
    def named(self) -> Address:
        """Return the master that this Sentinel gives to clients."""
        failover = self.failover
        has_promoted = failover and failover.has_promoted
        return (
            failover.chosen if failover and has_promoted and failover.chosen else self.master
        ).address

    @property
    def is_tilted(self) -> bool:
        """Return whether the Sentinel only collects information."""
        return self.loop.now_s < self.tilt_until_s

    def store(self) -> None:
        """Replace the Sentinel's file. After a failure, the Sentinel goes on from memory."""
        if self.disk.replace_file(self.process):
            file = self._file
            file.master, file.epoch, file.config_epoch = self.named, self.epoch, self.config_epoch
            file.vote_epoch = self.vote[1]

    def _tick(self) -> None:
        now_s, ticked_s, self._ticked_s = self.loop.now_s, self._ticked_s, self._wall_s()
        self.timer = self.process.later(1 / (10 + 10 * self._random.random()), self._tick)
        if not 0 <= self._ticked_s - ticked_s <= TILT_GAP_S:
            if not self.is_tilted:
                self.tell("enters TILT")
            self.tilt_until_s = now_s + TILT_S
        is_urgent, acts = self.is_agreed_down or self.failover is not None, not self.is_tilted
        for each in (self.master, *self.replicas, *self.peers):
            is_master = each is self.master
            each.poll(now_s, is_master=is_master, is_urgent=is_urgent)
            if acts:
                each.check(now_s, is_master=is_master)
        if acts and (self.master.is_down or is_urgent):
            self._act(now_s)

    def _act(self, now_s: float) -> None:
        for peer in self.peers:
            if now_s > peer.voted_s + 5 * PING_S:
                peer.says_down, peer.vote = False, ("*", 0)
        was_agreed, master = self.is_agreed_down, self.master
        count = master.is_down and 1 + sum(peer.says_down for peer in self.peers)
        self.is_agreed_down = count >= self.quorum
        if self.is_agreed_down and not was_agreed:
            self.publish("+odown", f"master {MASTER_NAME} {master.address[0]} {master.address[1]}")
        is_due = now_s >= self.tried_s + 2 * self.failover_timeout_s
        if self.is_agreed_down and is_due and not self.failover:
            self.begin("elected")
        if self.failover:
            self.failover.step()
        if self.master.is_down:
            self._ask([peer for peer in self.peers if now_s >= peer.voted_s + PING_S])

    def _ask(self, peers: list[Watch]) -> None:
        def take(peer: Watch, reply: list[Any]) -> None:
            peer.says_down, peer.voted_s = bool(reply[0]), self.loop.now_s
            peer.vote = peer.vote if reply[1] == "*" else (reply[1], reply[2])

        question = (*self.master.address, self.epoch, self.run_id if self.failover else "*")
        for peer in peers:
            peer.send(("SENTINEL", "IS-MASTER-DOWN-BY-ADDR", *question), then=partial(take, peer))

    def begin(self, kind: str) -> None:
        """Begin a failover in a new epoch; see Failover."""
        self.epoch += 1
        self.publish("+new-epoch", str(self.epoch))
        self.failover, self.tried_s = Failover(self, kind), self.loop.now_s + self._random.random()
        self.tell(f"begins a failover ({kind}, epoch {self.epoch})")
        if kind != "forced":
            self._ask(self.peers)

    def abort(self, why: str) -> None:
        """Give up the failover."""
        self.failover = None
        self.tell(f"aborts its failover, because {why}")

    def cast(self, candidate: str, epoch: int) -> None:
        """Vote for a candidate, unless this Sentinel has voted in that epoch or knows a later."""
        self._learn_epoch(epoch)
        if self.vote[1] < epoch == self.epoch:
            self.vote = candidate, epoch
            self.store()
            if candidate != self.run_id:
                self.tried_s = self.loop.now_s + self._random.random()

    def _learn_epoch(self, epoch: int) -> None:
        if epoch > self.epoch:
            self.epoch = epoch
            self.store()
            self.publish("+new-epoch", str(epoch))

    def hello(self) -> Hello:
        """Return this Sentinel's announcement."""
        return Hello(self.epoch, self.named, self.config_epoch)

    def hear(self, hello: Hello) -> None:
        """Adopt a newer epoch, and a master with a newer epoch."""
        self._learn_epoch(hello.epoch)
        if hello.config_epoch > self.config_epoch:
            self.config_epoch = hello.config_epoch
            if hello.master != self.master.address:
                self.switch(hello.master)

    def switch(self, master: Address) -> None:
        """Monitor another node as the master."""
        words = (MASTER_NAME, *self.master.address, *master)
        self.publish("+switch-master", " ".join(map(str, words)))
        for each in (self.master, *self.replicas):
            each.close()
        self.failover, self.is_agreed_down, self.tried_s = None, False, -math.inf
        self.vote = ("*", self.vote[1])
        old = self.master
        self._watch(master)
        self.master.continue_from(old)
        self.store()

    def on_info(self, node: Watch) -> None:
        """Continue a failover, and re-point a replica whose role or master stays wrong."""
        now_s, master, failover = self.loop.now_s, self.master, self.failover
        if self.is_tilted or node not in self.replicas:
            return
        if failover:
            failover.on_info(node)
        is_sound = master.info["role"] == "master" and not master.is_down
        if not is_sound or now_s >= master.info_s + 2 * INFO_S or node.source == master.address:
            return
        if node.source is None and failover and node is failover.chosen:
            return
        patience_s = self.failover_timeout_s if node.source else 4 * HELLO_S
        if now_s > max(node.down_s, node.source_s) + patience_s:
            self.tell(f"points {node.address[0]} at {master.address[0]}")
            point(node, master.address)

    # Commands

    def do_publish(self, _: Session, _channel: str, hello: Hello) -> object:
        """Take another Sentinel's announcement."""
        self.hear(hello)
        return 1

    def do_info(self, *_: object) -> object:
        """Serve INFO."""
        return Info(run_id=self.run_id, sentinel_tilt=int(self.is_tilted))

    def do_sentinel(self, _: Session, verb: str, *words: Any) -> object:
        """Serve SENTINEL."""
        match verb.upper():
            case "GET-MASTER-ADDR-BY-NAME":
                return self.named[0], str(self.named[1])
            case "MASTER":
                return self._describe_master()
            case "MYID":
                return self.run_id
            case "SENTINELS":
                return [
                    flat(p.fields("sentinel", *["master_down"] * p.says_down)) for p in self.peers
                ]
            case "REPLICAS" | "SLAVES":
                return [*map(self._describe_replica, self.replicas)]
            case "IS-MASTER-DOWN-BY-ADDR":
                return self._judge((words[0], int(words[1])), int(words[2]), words[3])
            case "FAILOVER" if self.failover:
                return ReplyError("INPROG Failover already in progress")
            case "FAILOVER" if best_replica(self) is None:
                return ReplyError("NOGOODSLAVE No suitable replica to promote")
            case "FAILOVER":
                # The next tick corrects this, unless the Sentinel is in TILT.
                self.master.is_down, self.master.down_s = True, self.loop.now_s
                self.begin("coordinated" if words[1:] else "forced")
        return OK

    def _judge(self, address: Address, epoch: int, candidate: str) -> object:
        is_master = address == self.master.address
        is_down = int(is_master and self.master.is_down and not self.is_tilted)
        if not is_master or candidate == "*":
            return [is_down, "*", 0]
        self.cast(candidate, epoch)
        return [is_down, *self.vote]

    def _describe_master(self) -> object:
        failover = self.failover
        flags = [*["o_down"] * self.is_agreed_down, *["failover_in_progress"] * bool(failover)]
        fields = self.master.fields("master", *flags) | {
            "role-reported": self.master.info["role"],
            "role-reported-time": round(1_000 * (self.loop.now_s - self.master.role_s)),
            "config-epoch": self.config_epoch,
            "down-after-milliseconds": round(1_000 * self.down_after_s),
            "failover-timeout": round(1_000 * self.failover_timeout_s),
            "quorum": self.quorum,
            "num-other-sentinels": len(self.peers),
            "num-slaves": len(self.replicas),
        }
        return flat(fields | {"failover-state": failover.state} if failover else fields)

    def _describe_replica(self, replica: Watch) -> object:
        is_chosen = self.failover is not None and self.failover.chosen is replica
        fields, info = replica.fields("slave", *["promoted"] * is_chosen), replica.as_replica
        fields["master-link-status"] = "ok" if info.get("master_link_status") == "up" else "err"
        fields["info-refresh"] = round(1_000 * (self.loop.now_s - max(replica.info_s, 0.0)))
        return flat(fields | {"slave-priority": info.get("slave_priority", 100)})
