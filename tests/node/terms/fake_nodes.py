"""An in-memory data node, with the commands that guards send and with replication in steps."""

from __future__ import annotations

import hashlib
from collections import deque
from dataclasses import dataclass, field, replace

from redis.exceptions import ResponseError

from ddq.node.guard.change import CALLS, STAMP
from ddq.node.guard.state import READ_COPY
from ddq.store.term import Stamp

PASSWORD = "shared"
ROUNDING_S = 1e-6
"""A timer can ring this much too early."""
_PASSWORD_RULE = f"#{hashlib.sha256(PASSWORD.encode()).hexdigest()}"


@dataclass(frozen=True)
class Data:
    """The data of a node at one replication offset."""

    stamp: Stamp = field(default_factory=Stamp)
    writes: tuple[int, ...] = ()
    offset: int = 0


@dataclass(frozen=True)
class Disk:
    """The faults of a host's disk. A disk without inodes can still append to a file."""

    is_full: bool = False
    has_inodes: bool = True
    sync_s: float = 0.0
    blocks_writes: bool = False
    """Whether a master waits for a sync after each write, as with `appendfsync always`."""

    @property
    def creates_files(self):
        return self.has_inodes and not self.is_full


HEALTHY = Disk()
SICK_DISKS = {
    "full": Disk(is_full=True),
    "no inodes": Disk(has_inodes=False),
    "slow": Disk(sync_s=1.5),
    "very slow": Disk(sync_s=4.0),
    "blocking": Disk(sync_s=1.75, blocks_writes=True),
}


@dataclass(eq=False)
class Stream:
    """A replication link. Data in flight can still arrive after the master has closed its end."""

    master: FakeNode
    replica: str
    user: str
    in_flight: deque[Data]
    lineage: tuple
    acknowledged: int = -1

    @property
    def is_up(self):
        return self in self.master.streams and self.acknowledged >= 0


def encoded(words):
    return [str(word).encode() for word in words]


class FakeNode:
    """One server process. A restart makes a new object.

    Attributes:
        history: every version of the data that the node's disk has had; the last is current.
        saved_user: the ``masteruser`` in the configuration file.
        waiting: the data as of each write whose server is in WAIT.
        lineage: the current replication id; then the previous id, and its last offset.
        blocked_until_s: when the server has synced its configuration, and responds again.
    """

    def __init__(self, address, run_id, history, user, min_replicas_count, clock):
        self.address, self.run_id, self.history, self.saved_user = address, run_id, history, user
        self.config = {
            "masteruser": user,
            "masterauth": PASSWORD,
            "requirepass": PASSWORD,
            "min-replicas-to-write": str(min_replicas_count),
            "replica-priority": "100",
        }
        self.users = {"default": {"on", _PASSWORD_RULE, *(["+psync"] if user == "default" else [])}}
        self.source = "127.0.0.1:0"
        self.upstream, self.streams = None, []
        self.clients, self.waiting = [], []
        self.is_failing_over = self.has_write_error = False
        self.clock, self.disk, self.blocked_until_s = clock, HEALTHY, 0.0
        self.lineage = (object(), None, 0)

    @property
    def is_blocked(self):
        return self.clock() + ROUNDING_S < self.blocked_until_s

    @property
    def data(self):
        return self.history[-1]

    @property
    def is_writable(self):
        needed_count = int(self.config["min-replicas-to-write"])
        has_replicas = sum(each.is_up for each in self.streams) >= needed_count
        return has_replicas and not self.source and not self.has_write_error

    def append(self, **changes):
        self.history.append(replace(self.data, offset=self.data.offset + 1, **changes))
        self.has_write_error = self.disk.is_full
        for stream in self.streams:
            stream.in_flight.append(self.data)

    def point_at(self, source):
        if source != self.source:
            self.drop_upstream()
            self.source, self.streams = source, []
            if source is None:
                self.lineage = (object(), self.lineage[0], self.data.offset)

    def drop_upstream(self):
        if self.upstream and self.upstream in self.upstream.master.streams:
            self.upstream.master.streams.remove(self.upstream)
        self.upstream = None

    def log_in(self, master):
        user = self.config["masteruser"]
        is_admitted = {"on", "+psync", _PASSWORD_RULE} <= master.users.get(user, set())
        if master.source or master.has_write_error or not is_admitted:
            return
        stream = Stream(master, self.address, user, deque([master.data]), master.lineage)
        current, previous, last_offset = master.lineage
        is_ancestor = self.lineage[0] is previous and self.data.offset <= last_offset
        if self.lineage[0] is not current and not is_ancestor and not self.disk.creates_files:
            return
        self.upstream = stream
        master.streams.append(stream)

    def rewrite(self):
        if not self.disk.creates_files:
            return ResponseError("Rewriting config file: No space left on device")
        self.saved_user = self.config["masteruser"]
        self.blocked_until_s = max(self.clock(), self.blocked_until_s) + 2 * self.disk.sync_s
        return None

    def execute(self, client, command):
        """Run one command, and return its reply."""
        name, *words = map(str, command)
        if name == "MULTI":
            client.queued = []
        elif name == "EXEC":
            queued, client.queued = client.queued, None
            return [self.execute(client, each) for each in queued]
        elif client.queued is not None:
            client.queued.append(command)
        elif (reply := getattr(self, f"_{name.lower()}")(client, *words)) is not None:
            return reply
        return b"OK"

    def _info(self, client, *sections):
        host, _, port = (self.source or "").partition(":")
        failover = "failover-in-progress" if self.is_failing_over else "no-failover"
        lines = [
            f"run_id:{self.run_id}",
            f"role:{'slave' if self.source else 'master'}",
            f"master_host:{host}",
            f"master_port:{port}",
            f"master_link_status:{'up' if self.upstream and self.upstream.is_up else 'down'}",
            f"master_failover_state:{failover}",
            f"aof_last_write_status:{'err' if self.has_write_error else 'ok'}",
        ]
        if self.data.offset and "keyspace" in sections:
            lines.append(f"db0:keys={self.data.offset}")
        for index, stream in enumerate(self.streams):
            host, port = stream.replica.split(":")
            offset = stream.acknowledged + 1
            lines.append(f"slave{index}:ip={host},port={port},state=online,offset={offset},lag=0")
        return "\r\n".join(lines).encode()

    def _hgetall(self, client, key):
        return [] if self.data.stamp.enabled is None else encoded(self.data.stamp.words())

    def _config(self, client, verb, *words):
        if verb == "GET":
            return encoded(word for name in words for word in (name, self.config.get(name, "")))
        if verb == "REWRITE":
            return self.rewrite()
        self.config.update(zip(words[::2], words[1::2], strict=True))
        return None

    def _acl(self, client, verb, user=None, *rules):
        if verb == "LIST":
            return encoded(f"user {name} {' '.join(has)}" for name, has in self.users.items())
        if verb == "DRYRUN":
            return b"OK" if "+psync" in self.users[user] else b"no permission"
        if verb == "DELUSER":
            self.users.pop(user, None)
            self.streams = [stream for stream in self.streams if stream.user != user]
        else:
            denied = {f"+{rule[1:]}" for rule in rules if rule.startswith("-")}
            self.users[user] = {*self.users.get(user, ()), *rules} - denied
        return None

    def _client(self, client, *words):
        match words:
            case ("LIST", *_):
                return "\n".join(f"id=1 name={each.name}" for each in self.clients).encode()
            case ("KILL", "TYPE", "normal"):
                self.clients, self.waiting = [client], []
            case ("KILL", "TYPE", "replica"):
                self.streams = []
            case ("SETNAME", name):
                client.name = name
            case _:
                assert words[0] in {"PAUSE", "UNPAUSE"}
        return None

    def _replicaof(self, client, host, port):
        if self.is_failing_over:
            return ResponseError("REPLICAOF not allowed while failing over.")
        return self.point_at(None if host == "NO" else f"{host}:{port}")

    def _failover(self, client, abort):
        if not self.is_failing_over:
            return ResponseError("No failover in progress.")
        self.is_failing_over = False
        return self.point_at(None)

    def _eval(self, client, script, *words):
        if script == CALLS:
            return [0, len(self.data.writes), 0, 0]
        if script == READ_COPY:
            return []
        assert script == STAMP
        if not self.is_writable:
            return ResponseError("READONLY, NOREPLICAS or MISCONF")
        return self.append(stamp=Stamp.parse(encoded(words[2:])))
