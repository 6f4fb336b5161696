"""Reads the state of one data node."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property

from ddq.node.guard.link import QUERY_TIMEOUT_S, Link, as_pairs, checked
from ddq.node.local.contents import databases
from ddq.store.connection import Command
from ddq.store.schema.keys import TERM
from ddq.store.sickness import SETTINGS, Sickness, sickness_of
from ddq.store.term import Stamp
from ddq.store.topology.info import info_fields

PREFIX = "ddq-term-"
"""Begins the name of a term's user, and the random password of a node that has no password."""
READ_COPY = """#!lua flags=no-writes
local words, db = {}, 1
while #words == 0 and redis.pcall('SELECT', db).ok do
  words, db = redis.pcall('HGETALL', KEYS[1]), db + 1
end
return words
"""
_LAST_COUNT = 2**53
_SETTINGS = (
    "masteruser",
    "masterauth",
    "requirepass",
    "min-replicas-to-write",
    "replica-priority",
    *SETTINGS,
)
_REPLICA = re.compile(r"ip=([^,]*),port=(\d+),state=online,offset=\d+,lag=[012]\b")
_NEW_REPLICA = re.compile(r"ip=([^,]*),port=(\d+),state=(?!online,offset=[1-9])")


def user_of(term: int) -> str:
    """Return the name of the user as which nodes replicate in this term."""
    return f"{PREFIX}{term}"


def user_at_start(stored_promise: int) -> str:
    """Return the replication user of a node that starts, and so has no promise.

    The node's disk may be an old image, whose promise would let the node copy a deposed leader. No
    leader has this user, because of its leading zero. Guards of every release still read the number
    in it, so no term's number is used twice.
    """
    return f"{PREFIX}0{stored_promise or ''}"


def term_of(user: str) -> int | None:
    """Return the number in the name of a term's user; None for any other name."""
    number = user.removeprefix(PREFIX)
    return int(number) if number != user and number.isdecimal() else None


@dataclass(frozen=True)
class NodeState:
    """A data node, as it responded on one link.

    Attributes:
        info, config: the fields of INFO, and some settings.
        users: the ACL rules of each term's user that the node has, by name.
        is_sealed: whether the replication user of the configuration file is denied replication.
            A node without terms uses that user, and would acknowledge without a promise.
    """

    address: str
    link: Link
    info: Mapping[str, str]
    config: Mapping[str, str] = field(repr=False)
    users: Mapping[str, frozenset[str]]
    is_sealed: bool
    stamp: Stamp

    @property
    def run_id(self) -> str:
        """Return the id of the server's process."""
        return self.info["run_id"]

    @property
    def promise(self) -> int | None:
        """Return the only term whose leader this node can copy.

        That is 0 until a node that has started joins a term, and None if the node uses no terms.
        """
        last = self.last_promise
        return 0 if last and self.config["masteruser"] != user_of(last) else last

    @property
    def last_promise(self) -> int | None:
        """Return the promise, or the promise that the node's restart has ended."""
        return term_of(self.config["masteruser"])

    @property
    def position(self) -> tuple[int, int]:
        """Return how recent the node's data is."""
        return self.stamp.term, self.stamp.count

    @property
    def is_intact(self) -> bool:
        """Return whether the node has every write that it ever acknowledged; see Stamp.lists."""
        return self.promise is not None and self.stamp.lists(self.run_id)

    @property
    def has_data_without_terms(self) -> bool:
        """Return whether the node has data, but has taken part in no term and has no store id."""
        return not self.last_promise and not self.stamp.store and bool(databases(self.info))

    @property
    def leads(self) -> bool:
        """Return whether other nodes can copy this node, in the term of its stamp."""
        has_user = "on" in self.users.get(user_of(self.stamp.term), ())
        # ACL LOAD can give any node the user, from a file that the leader has saved.
        is_stamped = self.stamp.leader in {self.run_id, ""}
        return has_user and is_stamped and self.is_intact and self.promise == self.stamp.term

    @property
    def source(self) -> str | None:
        """Return the address that the node tries to copy; None for a master."""
        if self.info["role"] == "master":
            return None
        return f"{self.info['master_host']}:{self.info['master_port']}"

    @property
    def is_connected(self) -> bool:
        """Return whether the node is a replica that has finished its synchronization."""
        return self.info.get("master_link_status") == "up"

    @property
    def is_receiving(self) -> bool:
        """Return whether the node is a replica that has logged in, and awaits a full copy."""
        return self.info.get("master_sync_in_progress") == "1"

    @property
    def is_failing_over(self) -> bool:
        """Return whether the command FAILOVER is at work on this node."""
        return self.info["master_failover_state"] != "no-failover"

    @property
    def is_paused(self) -> bool:
        """Return whether writes wait. Each server that has a coordinated failover tells that."""
        return self.info.get("paused_actions", "none") != "none"

    @cached_property
    def sickness(self) -> Sickness | None:
        """Return why the node cannot do its whole job; None if it is healthy."""
        return sickness_of(self.info, self.config)

    @property
    def can_write(self) -> bool:
        """Return whether the node can lead or copy a leader, as far as its disk is concerned."""
        return self.sickness is not Sickness.NO_WRITES

    @property
    def replicas(self) -> set[str]:
        """Return the replicas that have reported to this node in the last seconds."""
        return self._attached(_REPLICA)

    @property
    def new_replicas(self) -> set[str]:
        """Return the attached replicas that have acknowledged nothing yet."""
        return self._attached(_NEW_REPLICA)

    def _attached(self, pattern: re.Pattern[str]) -> set[str]:
        lines = (value for name, value in self.info.items() if name.startswith("slave"))
        return {f"{found[1]}:{found[2]}" for line in lines if (found := pattern.match(line))}

    @property
    def password_rule(self) -> str:
        """Return the ACL rule that admits this node's replication password."""
        return f"#{hashlib.sha256(self.config['masterauth'].encode()).hexdigest()}"


async def read_state(
    address: str,
    link: Link,
    *first: Command,
    replication_user: str,
    timeout_s: float = QUERY_TIMEOUT_S,
) -> NodeState:
    """Run the commands ``first``, and return the node's state after them.

    Raises:
        LinkError: the node is unreachable, is loading its data, or rejected a command.
    """
    *replies, may_sync = await link.send(
        *first,
        ("INFO", "server", "clients", "replication", "persistence", "keyspace"),
        ("CONFIG", "GET", *_SETTINGS),
        ("ACL", "LIST"),
        ("HGETALL", TERM),
        ("ACL", "DRYRUN", replication_user, "PSYNC", "?", -1),
        timeout_s=timeout_s,
    )
    info, config, acl, words = checked(replies)[-4:]
    settings, stamp = as_pairs(config), Stamp.parse(words)
    if not words and term_of(settings["masteruser"]) is not None:
        (copy,) = checked(await link.send(("EVAL", READ_COPY, 1, TERM), timeout_s=timeout_s))
        # Database 0 was flushed. No tick succeeds after that, so this node has all of its term's.
        stamp = replace(Stamp.parse(copy), count=_LAST_COUNT, leader="") if copy else stamp
    lines = (line.decode(errors="replace").split() for line in acl)
    return NodeState(
        address=address,
        link=link,
        info=info_fields(info),
        config=settings,
        users={name: frozenset(rules) for _, name, *rules in lines if term_of(name) is not None},
        is_sealed=may_sync != b"OK",
        stamp=stamp,
    )
