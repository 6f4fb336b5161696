"""Both sides of Valkey's replication. A node that is a replica serves no replicas of its own."""

from __future__ import annotations

import hashlib
import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from chaos.clusters.resp import ReplyError
from chaos.simulation.machine.network import Address, End
from chaos.simulation.store.engine import Entry
from chaos.simulation.store.protocol import NO_REPLY, Session

if TYPE_CHECKING:
    from chaos.simulation.store.valkey import Valkey

TRANSFER_SHARE = 0.75
"""The share of a full copy in which the master sends. The replica loads in the rest."""
PART_S = 0.25
"""A transfer consists of parts that take this long at most. The sockets' buffers hold one part."""
PART_BYTES = 4_000_000
ENTRY_BYTES = 500
"""The space that each entry takes in the backlog."""


@dataclass(eq=False, slots=True)
class Replica:
    """A replica, as its master sees it.

    Attributes:
        state: "online", or "wait_bgsave" before and during the transfer of a full copy.
        disk_offset: the last offset that it has reported to be on its disk.
        periodic_offset: the offset in its last report of each second. FAILOVER needs such a
            report: a real report for WAIT stops short of the request for that report.
        heard_s: the time of its last report. In a transfer, when it could last take data.
    """

    session: Session
    upstream: Upstream
    address: Address
    user: str
    heard_s: float
    state: str = "online"
    offset: int = 0
    disk_offset: int = 0
    periodic_offset: int = 0


class Downstream:
    """The replicas of one node.

    Attributes:
        copy_began_s: when the running transfer began. There is only one transfer at a time.
        good_count: the replicas that ``min-replicas-to-write`` counts. A report does not update it.
    """

    def __init__(self, node: Valkey) -> None:
        self._node = node
        self.replicas: dict[Session, Replica] = {}
        self.copy_began_s: float | None = None
        self._receivers: list[Replica] = []
        self.good_count = self.copies_count = self.resyncs_count = 0

    def online(self) -> list[Replica]:
        """Return the replicas that get the node's writes."""
        return [each for each in self.replicas.values() if each.state == "online"]

    def lag_s(self, replica: Replica) -> int:
        """Return the whole seconds since a replica's last report."""
        return int(self._node.loop.now_s) - int(replica.heard_s)

    def count_good(self) -> None:
        """Update ``good_count``."""
        lag_max_s = int(self._node.config["min-replicas-max-lag"])
        self.good_count = sum(self.lag_s(each) <= lag_max_s for each in self.online())

    def admit(
        self, session: Session, upstream: Upstream, login: tuple[str, str], has: Any
    ) -> object:
        """Serve a replica's handshake.

        Args:
            has: the replica's replication id, its offset, and whether it hands over in a FAILOVER.
        """
        node, (user, password), (lineage, offset, hands_over) = self._node, login, has
        rules = node.users.get(user, set())
        has_password = {"nopass", f"#{hashlib.sha256(password.encode()).hexdigest()}"} & rules
        if node.has_write_error or not (has_password and {"on", "+psync"} <= rules):
            return ReplyError("ERR the login, or the first PING, was rejected")
        if hands_over and lineage is node.lineage:
            node.follow(None)
        if node.source or node.successor:
            return ReplyError("NOMASTERLINK")
        replica = Replica(session, upstream, upstream.address, user, node.loop.now_s)
        session.is_replica, self.replicas[session] = True, replica
        last_offset = {node.lineage: node.data.offset, node.previous[0]: node.previous[1]}
        kept_count = int(node.config["repl-backlog-size"]) // ENTRY_BYTES
        first_offset = max(node.upstream.copied_offset, node.data.offset - kept_count)
        if first_offset <= offset <= last_offset.get(lineage, -1):
            self.resyncs_count += 1
            self.count_good()
            return "continue", node.lineage, node.data
        self.copies_count += 1
        replica.state = "wait_bgsave"
        self._begin_copy()
        return NO_REPLY

    def _begin_copy(self) -> None:
        node = self._node
        waiting = [each for each in self.replicas.values() if each.state != "online"]
        # A server has only one child process at a time.
        if waiting and not self._receivers and not node.rewrite:
            self.copy_began_s, self._receivers = node.loop.now_s, waiting
            for replica in waiting:
                replica.heard_s = node.loop.now_s
                node.reply(replica.session, ("copy", node.lineage, node.data))
            transfer_s = TRANSFER_SHARE * node.copy_s
            parts_count = max(1, math.ceil(transfer_s / PART_S))
            part_s = transfer_s / parts_count
            node.process.later(part_s, self._send_part, waiting, parts_count, part_s)

    def _send_part(self, receivers: list[Replica], left_count: int, part_s: float) -> None:
        """Send the next part to all receivers, or to none if one of them cannot take it."""
        node = self._node
        if not receivers:
            return
        able = [r for r in receivers if r.upstream.takes(r.session.end, is_last=left_count == 1)]
        for replica in able:
            replica.heard_s = node.loop.now_s
        if len(able) == len(receivers):
            left_count -= 1
            for replica in receivers:
                node.reply(replica.session, ("part", None, None))
        if left_count:
            node.process.later(part_s or PART_S, self._send_part, receivers, left_count, part_s)
            return
        self.copy_began_s, self._receivers = None, []
        for replica in receivers:
            replica.state = "online"
            node.reply(replica.session, ("load", node.lineage, node.data))
        self.count_good()

    def forget(self, session: Session) -> None:
        """Remove a replica whose link has closed. A transfer without receivers ends."""
        if replica := self.replicas.pop(session, None):
            self.count_good()
            if replica in self._receivers:
                self._receivers.remove(replica)
            if not self._receivers:
                self.copy_began_s = None

    def drop(self, user: str | None = None) -> None:
        """Close the links of one user, or all links."""
        for replica in list(self.replicas.values()):
            if user in {None, replica.user}:
                self._node.drop(replica.session)

    def feed(self) -> None:
        """Send the newest entry to the replicas."""
        for replica in self.online():
            self._node.reply(replica.session, ("write", None, self._node.data))

    def each_second(self, count: int) -> None:
        """Ping the replicas, drop silent replicas, and begin a transfer that had to wait."""
        node = self._node
        is_due = count % int(node.config["repl-ping-replica-period"]) == 0
        if is_due and self.replicas and not (node.source or node.successor):
            node.append(node.data.then(node.loop.now_s))
        for replica in list(self.replicas.values()):
            if replica.state != "online" and replica not in self._receivers:
                node.reply(replica.session, ("alive", None, None))
            elif node.loop.now_s > replica.heard_s + int(node.config["repl-timeout"]):
                node.drop(replica.session)
        self.count_good()
        self._begin_copy()


class Upstream:
    """A node's link to its master.

    Attributes:
        state: "down", "handshake", "transfer", "loading" or "up".
        down_since_s: when the link was last up; None if it never was.
        copied_offset: the offset of the last full copy, at which the node's backlog begins.
        read_bytes, total_bytes: what the last transfer has brought, and what all transfers have.
    """

    def __init__(self, node: Valkey) -> None:
        self._node, self.address = node, node.address
        self.state = "down"
        self.down_since_s: float | None = None
        self.heard_s = 0.0
        self.copied_offset = self.read_bytes = self.total_bytes = 0
        self._end: End | None = None
        self._newest = node.data

    def connect(self) -> None:
        """Begin a handshake with the node's source."""
        node = self._node
        if node.source and node.source[1] and self.state == "down":
            self.state, self.heard_s = "handshake", node.loop.now_s
            end = self._end = node.network.connect(node.process, node.source)
            end.on_message, end.on_close = self._receive, self.lose
            login = node.config["masteruser"] or "default", node.config["masterauth"]
            has = node.lineage, node.data.offset, node.successor is not None
            end.send([("PSYNC", self, login, has)])

    @property
    def _is_stalled(self) -> bool:
        """Return whether the thread that receives a copy waits for the disk."""
        return self.state == "transfer" and self._node.loop.now_s < self._node.disk.stalled_until_s

    def takes(self, sender: End, *, is_last: bool) -> bool:
        """Return whether the master can send a part of a copy. The buffers take the last part."""
        node = self._node
        is_open = not (sender.is_dropped or sender.peer is None or sender.peer.is_dropped)
        passes = is_open and node.network.reaches(sender.process.host, node.process.host)
        return not self._is_stalled and (is_last or (passes and node.process.runs))

    def close(self) -> None:
        """End the link. The server waits for the thread that receives a copy."""
        if self._is_stalled:
            self._node.disk.write(self._node.process, 0)
        if self.state == "up":
            self.down_since_s = self._node.loop.now_s
        if self._end:
            self._end.close()
        self.state, self._end = "down", None

    def lose(self) -> None:
        """End the link. It is retried at once if it was up, and otherwise within a second."""
        was_up = self.state == "up"
        if self.state != "loading" and not self._is_stalled:
            self.close()
        if was_up:
            self.connect()

    def each_second(self) -> None:
        """Report to the master, give up on a silent master, and reconnect."""
        node = self._node
        is_silent = node.loop.now_s > self.heard_s + int(node.config["repl-timeout"])
        if is_silent and self.state not in {"down", "loading"}:
            self.close()
        elif self._end and self._end.is_closed:
            self.lose()
        self.acknowledge(is_periodic=True)
        self.connect()

    def acknowledge(self, *, is_periodic: bool = False) -> None:
        """Report the node's offset."""
        node = self._node
        if self._end and self.state == "up":
            self._end.send([("REPLCONF", node.data.offset, node.is_on_disk, is_periodic)])

    def _receive(self, messages: list[Any]) -> None:
        node = self._node
        self.heard_s = node.loop.now_s
        for message in messages:
            if self._end is None:
                return
            if isinstance(message, ReplyError):
                self.close()
                return
            kind, lineage, data = message
            if node.successor:
                node.end_failover()
            if kind == "copy":
                self._begin_copy()
            elif kind == "part":
                self.read_bytes += PART_BYTES
                self.total_bytes += PART_BYTES
            elif kind == "load":
                self.state, self._newest = "loading", data
                node.downstream.drop()
                node.process.later(
                    (1 - TRANSFER_SHARE) * node.copy_s, self._end_load, lineage, data
                )
            elif kind == "write" and self.state == "loading":
                self._newest = data
            elif kind != "alive":
                if lineage and lineage is not node.lineage:
                    node.change_lineage(lineage)
                self.state = "up"
                node.receive(data)

    def _begin_copy(self) -> None:
        node = self._node
        if node.disk.creates_files:
            self.state, self.read_bytes = "transfer", 0
            node.tell("begins a full copy")
        else:
            self.close()

    def _end_load(self, lineage: object, data: Entry) -> None:
        node = self._node
        node.data, node.lineage, node.previous, self.state = data, lineage, (None, -1), "up"
        self.copied_offset = data.offset
        node.store_copy()
        node.tell("has loaded its copy")
        node.receive(self._newest)
        if self._end is None or self._end.is_closed:
            self.lose()
