"""The record of a store's term, which servers and guards both read. Uses no I/O and no clock.

A *term* is a period in which the data nodes copy one node only, the term's *leader*. The first
write of a term is its *stamp*, the hash ``ddq:term``. The stamp is replicated with the data, so it
tells how recent each node's data is. ddq/node/guard/change.py starts a term, and explains why
the new leader has every confirmed write.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

NOT_LEADER = "READONLY this node is not the leader of the store's term"
COPY_STAMP = """
local words, db = redis.call('HGETALL', KEYS[1]), 1
while redis.pcall('SELECT', db).ok do
  if redis.pcall('HLEN', 'ddq:topics') ~= 0 or redis.pcall('HLEN', KEYS[1]) ~= 0 then
    redis.pcall('HSET', KEYS[1], unpack(words))
  end
  db = db + 1
end
"""
"""Copies the stamp to each other database of ddq, since another program may flush database 0."""
TICK = f"""#!lua flags=allow-oom
local has_copy = redis.call('HLEN', KEYS[1]) > 0
redis.pcall('SELECT', 0)
local stamp = redis.call('HMGET', KEYS[1], 'leader', 'members', 'enabled')
if stamp[1] ~= redis.call('INFO', 'server'):match('run_id:(%x+)') or stamp[3] ~= '1' then
  return redis.error_reply("{NOT_LEADER}")
end
redis.call('HINCRBY', KEYS[1], 'count', 1)
if not has_copy then {COPY_STAMP} end
return stamp[2]
"""
"""The *tick*: raises the stamp's count on the leader's process, and returns the members."""

PRIORITY_MARK = 1_000_000_000
"""Guards add this to the replica-priority of a node that lacks the leader's data."""


@dataclass(frozen=True, slots=True)
class Stamp:
    """The hash ``ddq:term`` of one node.

    Attributes:
        count: the number of ticks in this term.
        leader: the run id of the leader's process; empty while the leader only passes its data on.
        members: the run id of each data node when it last joined a term, by ip:port. The id is
            empty for a *newcomer*: a node that was added, and has not joined a term yet.
        store: a random id, which tells the data folders of different stores apart.
        enabled: true in every stamp that a guard writes. ``ddq terms disable`` of 0.10.0 clears it.
    """

    term: int = 0
    count: int = 0
    leader: str = ""
    members: Mapping[str, str] = field(default_factory=dict)
    store: str = ""
    enabled: bool | None = None

    @staticmethod
    def parse(reply: Sequence[bytes] | Exception) -> Stamp:
        """Read a reply to HGETALL. An error counts as no stamp."""
        words = [w.decode(errors="replace") for w in reply] if isinstance(reply, list) else []
        fields = dict(zip(words[::2], words[1::2], strict=True))
        term, count = (fields.get(name, "") for name in ("term", "count"))
        return Stamp(
            term=int(term) if term.isdecimal() else 0,
            count=int(count) if count.isdecimal() else 0,
            leader=fields.get("leader", ""),
            members=parse_members(fields.get("members", "")),
            store=fields.get("store", ""),
            enabled={"1": True, "0": False}.get(fields.get("enabled", "")),
        )

    def words(self) -> list[str | int]:
        """Return the arguments of the HSET that writes this stamp."""
        fields: dict[str, str | int] = {
            "term": self.term,
            "count": self.count,
            "leader": self.leader,
            "members": " ".join(f"{node}={run_id}" for node, run_id in self.members.items()),
            "store": self.store,
            "enabled": int(self.enabled is not False),
        }
        return [word for pair in fields.items() for word in pair]

    @property
    def has_terms(self) -> bool:
        """Return whether servers confirm writes by terms."""
        return bool(self.enabled and self.members)

    def lists(self, run_id: str) -> bool:
        """Return whether this process was running when the term began.

        A node whose own stamp lists it is *intact*: it has every write that it ever acknowledged.
        A node that has restarted may have lost writes, until it has copied a later term's stamp.
        """
        return run_id in self.members.values()


def parse_members(text: str) -> dict[str, str]:
    """Read the field ``members``, which has the form ``IP:PORT=RUN_ID IP:PORT=RUN_ID``."""
    return dict(word.partition("=")[::2] for word in text.split())


def is_majority(nodes: Collection[str], members: Collection[str]) -> bool:
    """Return whether these nodes include more than half of the members."""
    return sum(node in members for node in nodes) > len(members) // 2


def awaited(
    members: Collection[str], present: Collection[str], intact: Collection[str]
) -> list[str]:
    """Return the nodes without which no term can start; empty if *enough* nodes are present.

    Enough is an intact majority, or else all members. Either includes a node that has every
    confirmed write, as long as only one node has lost data.
    """
    return [] if is_majority(intact, members) else sorted(set(members) - set(present))


def describe_wait(nodes: Collection[str], newest: str = "IP:PORT") -> str:
    """Return why the store waits for these nodes, and how to go on from the newest running node."""
    return (
        f"the store waits for {', '.join(nodes)}, which may have the only copy of a confirmed "
        "write; bring each such host back, or give up any such write and continue without the "
        f"host: run `ddq cold-start elect {newest}` on a data node's host"
    )
