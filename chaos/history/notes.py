"""What a history says beside its operations: the run, faults, roles, leaders, metrics, phases."""

from __future__ import annotations

from typing import Literal

import msgspec

from chaos.history.operations import RetrySettings, Value

WRITE_PROBE = "probe"
"""How the names of processes begin that write only so that trouble is seen; no gate counts them."""


class TopicSettings(Value):
    """A topic as it was made; the defaults of requests that name none."""

    shards: int = 1
    policy: RetrySettings = msgspec.field(default_factory=RetrySettings)
    lease_ms: int = 30_000
    retention_ms: int = 3_600_000
    durability: str = ""
    journal: bool = False
    max_leased: int = 0
    max_leases_per_second: int = 0
    dead_retention_ms: int = 0


class RunNote(Value):
    """The first event: what runs, and the wall clock of the controller at the history's time 0.

    Attributes:
        replicas: how many replicas each master is configured to have; -1: not known.
        one_master: all shards are known to share one master, and therefore its outages.
        down_after_ms: the silence after which the store replaces a master; 0: not known.
        terms: whether the store uses terms during the whole run.
        commit: the commit of the checkout that made the run; empty: not known.
        store: the store's product and version, such as "Valkey 9.1.0"; empty: not known.
        old_release: whether the last release runs too, whose scripts ignore a cancel's mark.
    """

    wall_ms: int = 0
    topics: dict[str, TopicSettings] = msgspec.field(default_factory=dict)
    scenario: str = ""
    seed: int = 0
    version: str = ""
    durability: str = ""
    command: str = ""
    replicas: int = -1
    one_master: bool = False
    down_after_ms: int = 0
    terms: bool = False
    commit: str = ""
    store: str = ""
    old_release: bool = False


class FaultNote(Value):
    """``phase`` inject and heal bracket the fault; ``verified``: it was seen to have happened.

    ``number`` tells it from others of its kind that are not over yet. ``stays``: the queue serves
    again, and the fault is left in place until the calm phase or its round is over.
    """

    kind: str
    target: str = ""
    phase: Literal["inject", "heal"] = "inject"
    verified: bool = True
    detail: str = ""
    number: str = ""
    stays: bool = False


class RoleNote(Value):
    """A sample of a store node's role; the event's process is the node's name."""

    role: Literal["master", "replica", "sentinel", "down", "unknown"]


NodeState = Literal["master", "promoted", "replica", "stopped", "paused", "unknown"]


class NodeNote(Value):
    """A sample of a data node, taken between ``asked_ns`` and the event's time.

    The event's process is the node's name. Only a node that answered has the last four attributes.

    Attributes:
        state: the role that the node reported, or else the state of its process. With terms, a
            master that leads no term is only "promoted".
        run_id: changes when the node restarts.
        links: a master's online replicas, or the master to which a replica is connected.
        last_write_ms: the store's time of the node's newest write to a recorded topic.
        term: the term of the node's data; 0 without terms.
    """

    state: NodeState
    asked_ns: int
    run_id: str = ""
    links: list[str] = msgspec.field(default_factory=list)
    last_write_ms: int = 0
    term: int = 0


class LeaderNote(Value):
    """A sample of what a scheduler leads, for a report; the event's process is the scheduler.

    Attributes:
        topic: a topic's name, or ``N shards`` for a count that replaces the scheduler's last one.
        leads: False: it gave it up, or was deposed.
        lineage: tag of a transition made under it, where known.
    """

    topic: str
    shard: int = 0
    epoch: int = 0
    leads: bool = True
    lineage: str = ""


class LossNote(Value):
    """All nodes of a store came back without the end of what they had.

    Written only where every server that continues had acknowledged something that was lost: a
    server that had not cannot know of the loss.

    Attributes:
        kept_revision: the greatest revision that the topic, which has one shard, still holds.
    """

    topic: str
    kept_revision: int


class MetricNote(Value):
    """A count that a process keeps, since its start; the event's process is its name."""

    name: str
    value: float = 0.0


class CreditNote(Value):
    """A stream begins to ask for tasks, or asks for none; the event's process is the request_id of
    its subscription.

    Attributes:
        tasks: how many it asks for; 0: none from now on.
        spent_by: request_id of the reply that brought the last task asked for; "" where the client
            has ended the stream, or has lost it.
    """

    tasks: int = 0
    spent_by: str = ""


class StopNote(Value):
    """A signal to the event's process in the calm phase. Unlike a fault, it opens no window.

    Attributes:
        takeover_ms: how long the other processes may take to replace the stopped one.
        sending_ms: how long before the event the signal may have arrived.
    """

    signal: Literal["SIGTERM", "SIGKILL"]
    takeover_ms: int = 0
    sending_ms: int = 0


class RoundNote(Value):
    """The end of a storm's round.

    Attributes:
        healed_ns: when all faults but the lasting one were healed, and the recovery began.
        lasting, targets: the fault that stayed, and its nodes or processes; empty if none did.
        postponed_ms: by how much each reason has moved the deadline of the recovery.
    """

    began_ns: int
    healed_ns: int
    lasting: str = ""
    targets: list[str] = msgspec.field(default_factory=list)
    postponed_ms: dict[str, int] = msgspec.field(default_factory=dict)


class LeftOutNote(Value):
    """Faults that the run does not inject, followed by the reason in parentheses."""

    what: str


class PhaseNote(Value):
    """The part of the run that begins: load, fault, heal, calm, drain, end."""

    phase: str


NOTES: dict[str, type[Value]] = {
    "run": RunNote,
    "fault": FaultNote,
    "role": RoleNote,
    "node": NodeNote,
    "leader": LeaderNote,
    "loss": LossNote,
    "metric": MetricNote,
    "credit": CreditNote,
    "stop": StopNote,
    "round": RoundNote,
    "left_out": LeftOutNote,
    "phase": PhaseNote,
}
"""Events of type ``info`` that are not operations; their content is in their reply."""
