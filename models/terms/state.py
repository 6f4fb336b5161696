"""The model's state, rules and bounds.

A node's data is a *log*: a string with a digit for each term's stamp and a letter for each write.
``1ab3c`` has two writes of term 1 and one write of term 3. No field holds the name of a node, so
states that differ only in the order of their nodes are equivalent.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from functools import cache
from string import ascii_lowercase
from typing import NamedTuple, TypeAlias

NAMES = "ABCDE"
RULES = {
    "login": "a node copies only a node that has the user of the promised term",
    "only-leader-ticks": "a tick succeeds only on the process that the stamp names",
    "fresh-snapshot": "a replica never loads a snapshot that its own data extends",
    "lock": "a guard closes the connections of other guards",
    "majority-before-fence": "a guard locks enough nodes before it chooses a term",
    "promise": "a fenced node promises the new term",
    "delete-user": "a fenced leader loses its term's user",
    "cut-link": "a node's replication ends before its position is read",
    "majority": "a term needs enough nodes",
    "restarted-do-not-count": "only intact nodes count towards a majority",
    "furthest": "the furthest node leads",
    "term-before-count": "a later stamp is further than a longer log",
    "count": "within a term, more ticks are further",
    "prefer-only-majority": "intact nodes are preferred only if they are a majority",
    "disconnect-clients": "a new leader closes the connections of servers",
    "user-ends-with-process": "a restart deletes the term's user",
    "promise-ends-with-process": "a node starts with no promise",
    "new-number": "a term's number also exceeds the promises that a restart has ended",
    "promise-on-disk": "a node of 0.10.0 starts with the last promise that it made",
    "stored-majority": "a promise counts towards a majority only if the node has stored it",
    "all-fenced": "without an intact majority that stored the promise, every node is fenced",
    "count-nodes": "a replica counts once, however many of its links acknowledge a write",
    "one-disk-at-a-time": "only one node at a time has lost data",
}


@dataclass(frozen=True, slots=True)
class Model:
    """The bounds of a search, and the rule that it leaves out.

    Attributes:
        terms: the highest term, at most 9. The store starts in term 1.
        guards: the number of concurrent guards. Each may die and start again without limit.
        sick: how many nodes at a time may have their promise in memory only.
        mixed: whether any node may run 0.10.0, and so start with its stored promise. Such a node
            may lose data, but does not start from an older image of its disk.
    """

    terms: int = 2
    writes: int = 1
    restarts: int = 0
    guards: int = 1
    without: str | None = None
    nodes: int = 3
    sick: int = 0
    mixed: bool = False

    def has(self, rule: str) -> bool:
        """Return whether this key of RULES applies."""
        return rule != self.without


class Stage(IntEnum):
    """The last step that a guard has completed on a node."""

    NONE = 0
    LOCKED = 1
    FENCED = 2
    READ = 3
    STAMPED = 4


class Visit(NamedTuple):
    """One guard's connection to one node, and the guard's last reading of that node."""

    stage: Stage = Stage.NONE
    is_open: bool = False
    promise: int = 0
    is_intact: bool = False
    log: str = ""
    knows_run_id: bool = False
    is_stored: bool = True


class Node(NamedTuple):
    """A data node.

    Attributes:
        visits: one for each guard.
        ended: the promise that a restart has ended, until the node makes the next; or 0.
        user: the term whose user the node has, or 0.
        old_links: the earlier promises under which a replication link may still be open.
        joined: the log up to each stamp that added this process's run id.
        leads: the log up to the stamp that names this process as leader.
        waiting: the log up to each write whose server still waits on this node.
        is_damaged: whether the node has lost data, and is not intact again yet.
        fallbacks: the earlier promises that the disk may have, each as ``promise`` and ``ended``.
            A sick node may store its promise at any time, so a restart finds any, or the last.
        needs_login: whether the node restarted with an earlier promise, and has had no link since.
        acked: the unconfirmed writes that the node has acknowledged. A master still counts the
            acknowledgement on a dead link, so this outlasts a restart.
    """

    visits: tuple[Visit, ...]
    log: str = ""
    promise: int = 0
    ended: int = 0
    user: int = 0
    old_links: tuple[int, ...] = ()
    joined: tuple[str, ...] = ()
    leads: str = ""
    waiting: tuple[str, ...] = ()
    is_damaged: bool = False
    fallbacks: tuple[tuple[int, int], ...] = ()
    needs_login: bool = False
    acked: tuple[str, ...] = ()

    @property
    def is_intact(self) -> bool:
        """Return whether the node's stamp lists it. Later stamps carry a run id over."""
        return self.log.startswith(self.joined)


class State(NamedTuple):
    """The whole store.

    Attributes:
        chosen: each guard's new term; 0 while the guard is still locking.
        sent: every log that a leader has had, and that may therefore be in flight.
        confirmed: the log up to each confirmed write.
    """

    nodes: tuple[Node, ...]
    chosen: tuple[int, ...]
    sent: frozenset[str] = frozenset({"1"})
    confirmed: frozenset[str] = frozenset()
    writes_count: int = 0
    restarts_count: int = 0

    def with_node(self, at: int, node: Node) -> State:
        """Return the state with one node replaced."""
        return self._replace(nodes=(*self.nodes[:at], node, *self.nodes[at + 1 :]))


Step: TypeAlias = tuple[str, State]


def initial(model: Model) -> State:
    """Return a healthy store in term 1, which A leads."""
    replica = Node((Visit(),) * model.guards, log="1", promise=1, joined=("1",))
    leader = replica._replace(user=1, leads="1")
    return State((leader, *[replica] * (model.nodes - 1)), (0,) * model.guards)


def up_to_stamp(log: str) -> str:
    """Return the log without the writes of its last term."""
    return log.rstrip(ascii_lowercase)


@cache
def term_of(log: str) -> int:
    """Return the term of the log's last stamp; 0 for an empty log."""
    return int(up_to_stamp(log)[-1:] or 0)


def prefixes(log: str) -> list[str]:
    """Return every beginning of the log, from the empty log to the whole log."""
    return [log[:end] for end in range(len(log) + 1)]
