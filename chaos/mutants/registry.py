"""Lists the seeded mutations by name, each with its patch and the run that detects it."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any
from unittest import mock

from chaos.mutants.application import APPLICATION_MISTAKES
from chaos.mutants.defaults import DEFAULT_PATHS
from chaos.mutants.disks import DISKS
from chaos.mutants.effects import EFFECTS
from chaos.mutants.mistakes import MISTAKES, STANDBY_LATE_S, Patch, edited, slow_standby
from chaos.mutants.operations import OPERATIONS
from chaos.mutants.options import OPTIONS
from chaos.mutants.progress import PROGRESS
from chaos.mutants.stalls import STALLS
from chaos.mutants.storm import STORM_MISTAKES
from chaos.mutants.successors import SUCCESSORS
from chaos.mutants.tenants import TENANTS
from ddq.client.codec import tasks as convert
from ddq.errors import OutcomeUnknown
from ddq.node.guard.change import TermChange
from ddq.node.guard.membership import Group
from ddq.node.guard.state import NodeState
from ddq.store.connection import Command, Connection, Reply
from ddq.store.pipeline.every_node_sender import EveryNodeSender
from ddq.store.pipeline.term_sender import TermSender
from ddq.store.topology import Node, SentinelTopology
from ddq.task import Durability

SLOW_RECOVERY_S = 35.0
SLOW_CLOCK = timedelta(seconds=3)


@dataclass(frozen=True, slots=True)
class SeededMutation:
    """One deliberate bug in ddq, and the run that detects it.

    Attributes:
        breaks: the promises whose checks may detect the bug.
        scenario, mode: the scenario and durability of the run; see
            chaos/plan/scenarios/catalogue.py.
        apply: returns a context manager that patches the process.
        in_client: whether the bug is in the client library, and so in the harness, instead of in
            ddq's processes. The application's drivers get every mutation.
        only: the only process that gets the mutation; "" for all.
        workload: the workload that replaces the scenario's own; "" keeps the scenario's.
        rate: operations per second, for a bug that shows only briefly; None: the usual rate.
        duration_s: how long to repeat the faults, for a bug that not every fault reveals.
        variant: the features that the run needs; see chaos/plan/variants.py.
    """

    name: str
    doc: str
    breaks: frozenset[str]
    scenario: str
    mode: Durability
    apply: Patch
    in_client: bool = False
    only: str = ""
    workload: str = ""
    rate: float | None = None
    duration_s: float = 0.0
    variant: tuple[str, ...] = ()


def _rule_off() -> AbstractContextManager[Any]:
    """Accept a majority's confirmation without terms, as plain WAIT does."""

    def majority(sender: EveryNodeSender, _answer: object) -> int:
        return sender._nodes.majority_replicas_count  # noqa: SLF001 - the mutation's method

    return mock.patch.object(EveryNodeSender, "_needed_count", majority)


def _wanted_leads() -> AbstractContextManager[Any]:
    """Let the node that the Sentinels name lead a new term, however stale its data is."""
    furthest = TermChange._furthest  # noqa: SLF001 - the mutation replaces this method

    def wanted(change: TermChange, group: Group) -> NodeState:
        return group.nodes.get(change.wanted or "") or furthest(change, group)

    return mock.patch.object(TermChange, "_furthest", wanted)


@contextmanager
def _barrier_needs(replicas_count: int) -> Iterator[None]:
    """Confirm a write once this many replicas have it, whatever the topic's durability."""

    def needed_count(*_: object) -> int:
        return replicas_count

    with (
        mock.patch.object(TermSender, "_needed_count", needed_count),
        mock.patch.object(EveryNodeSender, "_needed_count", needed_count),
    ):
        yield


class _Divided:
    """A connection that sends its barriers over a second connection.

    WAIT covers only the writes of its own connection. On a connection that wrote nothing, it counts
    every replica that currently follows the node as up to date.
    """

    def __init__(self, scripts: Connection, barriers: Connection) -> None:
        self._scripts = scripts
        self._barriers = barriers

    async def send(self, commands: Sequence[Command], timeout_s: float) -> list[Reply]:
        """See Connection.send."""
        if commands[-1] != ("ROLE",):
            return await self._scripts.send(commands, timeout_s)
        replies = await self._scripts.send(commands[:-2], timeout_s)
        return [*replies, *await self._barriers.send(commands[-2:], timeout_s)]

    async def close(self) -> None:
        """See Connection.close."""
        await self._scripts.close()
        await self._barriers.close()


def _stale_master_trusted() -> AbstractContextManager[Any]:
    """Send barriers on a separate connection, so that a master without replicas passes them."""
    connect = SentinelTopology.connect

    def divided(topology: SentinelTopology, node: Node) -> Connection:
        return _Divided(connect(topology, node), connect(topology, node))

    return mock.patch.object(SentinelTopology, "connect", divided)


def _timeout_is_failure() -> AbstractContextManager[Any]:
    """Make the client treat a missing reply as a definite failure."""
    return mock.patch.object(OutcomeUnknown, "definite", True)


@contextmanager
def _client_clock() -> Iterator[None]:
    """Make the client compute due times itself, with a clock that is behind."""
    put = convert.put_schedule

    def put_schedule(message: Any, delay: timedelta | None, due: datetime | None) -> None:
        if delay is None:
            put(message, delay, due)
        else:
            put(message, None, datetime.now(UTC) - SLOW_CLOCK + delay)

    with mock.patch.object(convert, "put_schedule", put_schedule):
        yield


def _epoch_unchecked() -> AbstractContextManager[Any]:
    """Let a scheduler that was once the leader keep acting as the leader."""
    return edited("return control.nonce == nonce and control.epoch == epoch", "return true")


@contextmanager
def _slow_recovery() -> Iterator[None]:
    """Accept no barrier for a while after connecting to a second master."""
    node_of = SentinelTopology.node_of
    confirms = TermSender._confirms  # noqa: SLF001 - the mutation replaces this method
    first_seen_s: dict[Node, float] = {}

    async def noted(*arguments: Any) -> Node:
        first_seen_s.setdefault(node := await node_of(*arguments), time.monotonic())
        return node

    def has_recovered() -> bool:
        failovers_s = list(first_seen_s.values())[1:]
        return all(time.monotonic() > at_s + SLOW_RECOVERY_S for at_s in failovers_s)

    with (
        mock.patch.object(SentinelTopology, "node_of", noted),
        mock.patch.object(
            TermSender, "_confirms", lambda *given: confirms(*given) and has_recovered()
        ),
    ):
        yield


MUTATIONS: Mapping[str, SeededMutation] = {
    each.name: each
    for each in (
        SeededMutation(
            "rule-off",
            "a majority under WAIT confirms a write without terms",
            frozenset({"G2", "G4", "G7", "G9"}),
            "old-master-believed",
            Durability.QUORUM,
            _rule_off,
            # The bug shows only between the old master's return and the moment at which its
            # replicas learn of the new master.
            rate=200.0,
            duration_s=45.0,
        ),
        SeededMutation(
            "wanted-leads",
            "a guard lets the named node lead instead of the furthest node",
            frozenset({"G2", "G4", "G9", "E2E"}),
            "forced-promotions",
            Durability.QUORUM,
            _wanted_leads,
        ),
        SeededMutation(
            "wait-left-out",
            "replies leave when the master has it",
            frozenset({"G2", "G4", "G9"}),
            "old-master-believed",
            Durability.QUORUM,
            partial(_barrier_needs, 0),
        ),
        SeededMutation(
            "wait-with-too-few",
            "ALL waits for one replica",
            frozenset({"G2", "G4", "G9"}),
            "cut-through-a-host",
            Durability.ALL,
            partial(_barrier_needs, 1),
        ),
        SeededMutation(
            "stale-master-believed",
            "the barrier is sent on a connection of its own",
            frozenset({"G2", "G4", "G9"}),
            "master-cut-off",
            Durability.QUORUM,
            _stale_master_trusted,
        ),
        SeededMutation(
            "timeout-is-failure",
            "a client that gets no reply takes it for a refusal",
            frozenset({"G1", "G2", "G3", "G4", "G9"}),
            "half-open",
            Durability.QUORUM,
            _timeout_is_failure,
            in_client=True,
        ),
        SeededMutation(
            "epoch-unchecked",
            "a scheduler that was deposed continues",
            frozenset({"G3", "G8", "G12"}),
            "scheduler-leader-stopped",
            Durability.QUORUM,
            _epoch_unchecked,
        ),
        SeededMutation(
            "client-clock",
            "the client computes when a task is due, by a clock 3 s slow",
            frozenset({"G5"}),
            "planned-failover",
            Durability.QUORUM,
            _client_clock,
            in_client=True,
        ),
        SeededMutation(
            "slow-standby",
            f"a standby takes over up to {STANDBY_LATE_S:g} s after it could",
            frozenset({"G6"}),
            "scheduler-leader-stopped",
            Durability.QUORUM,
            slow_standby,
            # One of the two standbys often happens to try just as the leadership expires.
            duration_s=45.0,
        ),
        SeededMutation(
            "slow-recovery",
            f"no write is confirmed for {SLOW_RECOVERY_S:g} s after a failover",
            frozenset({"G6"}),
            "cancel-race-master-killed",
            Durability.QUORUM,
            _slow_recovery,
        ),
        SeededMutation(
            "max-leased-ignored",
            "a shard leases more tasks at once than its topic's max_leased allows",
            frozenset({"G5"}),
            "workers-killed",
            Durability.QUORUM,
            partial(edited, "if max_leased > 0 then free", "if false then free"),
            variant=("limits",),
        ),
        SeededMutation(
            "lease-rate-ignored",
            "a shard leases tasks faster than its topic's max_leases_per_second allows",
            frozenset({"G5"}),
            # The backlog after a failover is leased in a burst.
            "master-killed",
            Durability.QUORUM,
            partial(edited, "paced = math.floor(", "paced = 1000 + math.floor("),
            variant=("limits",),
        ),
        *(
            SeededMutation(
                name, doc, frozenset({"E2E"}), "workers-killed", Durability.QUORUM, patch
            )
            for name, (doc, patch) in DEFAULT_PATHS.items()
        ),
        *(
            SeededMutation(name, doc, breaks, "exploratory", Durability.QUORUM, patch)
            for name, (doc, breaks, patch) in OPERATIONS.items()
        ),
        *(
            SeededMutation(name, doc, frozenset({"E2E"}), "exploratory", Durability.QUORUM, patch)
            for name, (doc, patch) in APPLICATION_MISTAKES.items()
        ),
        *(
            SeededMutation(name, doc, breaks, scenario, Durability.QUORUM, patch)
            for name, (doc, breaks, scenario, patch) in MISTAKES.items()
        ),
        *(
            SeededMutation(name, doc, breaks, "exploratory", Durability.QUORUM, patch)
            for name, (doc, breaks, patch) in {**PROGRESS, **OPTIONS}.items()
        ),
        *(
            SeededMutation(
                name, doc, frozenset({"G2", "G4", "G9", "E2E"}), scenario, Durability.QUORUM, patch
            )
            for name, (doc, scenario, patch) in DISKS.items()
        ),
        *(
            SeededMutation(name, doc, frozenset({"G6"}), "storm", Durability.QUORUM, patch)
            for name, (doc, patch) in STALLS.items()
        ),
        *(
            SeededMutation(name, doc, frozenset({by}), "storm", Durability.QUORUM, patch, only=only)
            for name, (doc, by, only, patch) in STORM_MISTAKES.items()
        ),
        *(
            SeededMutation(name, doc, breaks, "reminders-master-killed", Durability.QUORUM, patch)
            for name, (doc, breaks, patch) in SUCCESSORS.items()
        ),
        *(
            SeededMutation(name, doc, breaks, "tenants-master-killed", Durability.QUORUM, patch)
            for name, (doc, breaks, patch) in TENANTS.items()
        ),
        *(
            SeededMutation(
                name,
                doc,
                frozenset({promise}),
                scenario,
                Durability.QUORUM,
                patch,
                workload=workload,
            )
            for name, (doc, promise, scenario, workload, patch) in EFFECTS.items()
        ),
    )
}


def find_mutation(name: str) -> SeededMutation:
    """Return the mutation with this name; raise ValueError if there is none."""
    if name not in MUTATIONS:
        raise ValueError(f"no mutation is called {name!r}; there are {', '.join(MUTATIONS)}")
    return MUTATIONS[name]
