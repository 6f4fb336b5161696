"""The types that describe a fault: its kind, target, strength and evidence."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Protocol, TypeAlias

from chaos.clusters import Ability, Cluster, ClusterError

if TYPE_CHECKING:
    from chaos.faults.endpoint import PrimaryEndpoint
    from chaos.faults.links import Link
    from ddq.client import Client

Value: TypeAlias = "str | int | float | bool"
Strength: TypeAlias = Mapping[str, Value]
# What a fault observed of its own effect; recorded in the history.
Evidence: TypeAlias = dict[str, "Value | list[str]"]

# If the Sentinel that leads a failover dies, the failover takes two failover timeouts.
FAILOVER_TIMEOUT_S = 60.0


class DidNotHappenError(ClusterError):
    """An injected fault had no effect, so the run did not test what it claims to."""


class Mode(StrEnum):
    """A topic's durability."""

    FAST = "fast"
    QUORUM = "quorum"
    ALL = "all"


NO_MODE: frozenset[Mode] = frozenset()
QUORUM = frozenset({Mode.QUORUM, Mode.ALL})
EVERY = frozenset(Mode)


class Topology(StrEnum):
    """How ddq reaches its store. An endpoint is one address in front of a Sentinel deployment."""

    SENTINEL = "sentinel"
    CLUSTER = "cluster"
    ENDPOINT = "endpoint"


class FaultRow(StrEnum):
    """The classes of faults; a gate of `make chaos-full` requires that a campaign injects each."""

    SIGNALS = "kill, stop and continue"
    PARTITION = "partition"
    CONNECTIONS = "slow, stalled, cut, reset, sliced, throttled connections"
    CLOCK = "clock jump and drift"
    ORDER = "wrong order on purpose"
    DISK = "disk"
    SETTINGS = "unequal or unknown replicas"
    OPERATOR = "an operator's task"


class Target(Protocol):
    """One process that signals can be sent to, of the store or of ddq."""

    @property
    def name(self) -> str: ...

    async def kill(self) -> None:
        """Send SIGKILL, and wait until the process is gone."""

    async def restart(self) -> None:
        """Start the process again with the same command."""

    async def pause(self) -> None:
        """Send SIGSTOP, and wait until the kernel has stopped the process."""

    async def resume(self) -> None:
        """Send SIGCONT."""

    def alive(self) -> bool:
        """Return whether the process exists."""

    def paused(self) -> bool:
        """Return whether the kernel reports the process as stopped."""


class Clocked(Protocol):
    """A target whose wall clock can be set wrong."""

    @property
    def name(self) -> str: ...

    async def shift_clock(self, offset_ms: int) -> None:
        """Set the clock's offset from the true time; 0 restores it.

        Raises:
            NotAvailableError: the target has no clock of its own.
        """

    async def clock_offset_ms(self) -> int:
        """Return the clock's offset from the true time, as the process reports it.

        Raises:
            OSError: the process does not answer.
        """


class Failing(Protocol):
    """A target that can be made to crash at a named point in its code."""

    @property
    def name(self) -> str: ...

    def set_failpoint(self, failpoint: str) -> None:
        """Make the process crash when it next reaches this point; "" clears the point."""

    @property
    def ended_count(self) -> int:
        """Return how often the process has exited by itself and been restarted."""

    def ready(self) -> bool:
        """Return whether the process has reported ready since its last start."""


class Leaderships(NamedTuple):
    """How many shards a scheduler leads, and how often the store has rejected it as deposed."""

    led_count: float
    rejected_count: float


class Operated(Protocol):
    """ddq as its operator uses it: commands, restarts and the API.

    Attributes:
        folder: holds logs and backups.
    """

    folder: Path

    @property
    def process_names(self) -> tuple[list[str], list[str]]:
        """Return the names of the servers, and of the schedulers."""

    async def leaderships(self) -> Mapping[str, Leaderships]:
        """Return the counts of each scheduler that responds, by its name."""

    async def restart_gracefully(self, name: str) -> None:
        """Stop a process with SIGTERM, and start it with the store's current addresses."""

    async def wait_until_serving(self, timeout_s: float = 30.0) -> None:
        """Wait until every server is ready; ClusterError on timeout."""

    async def run_command(self, *words: str) -> str:
        """Run ``ddq WORDS`` and return its output; ClusterError if it fails.

        A ``ddq store`` command gets the servers' store and settings.
        """

    async def check_store(self) -> None:
        """Repeat ``ddq store check`` until it passes; ClusterError on timeout."""

    def connect(self, *, failover: bool = True) -> AbstractAsyncContextManager[list[Client]]:
        """Open one client per server; without ``failover`` each uses only its own server."""


class Stakes(Protocol):
    """Recorded writes that a fault can send at the moment of its choice.

    Attributes:
        topic: their topic, which has one shard and a journal.
    """

    topic: str

    async def prepare(self) -> Sequence[Callable[[], Awaitable[object]]]:
        """Return functions that each send an enqueue, a cancel or an ack, and do not raise."""


@dataclass(frozen=True, slots=True)
class FaultContext:
    """The parts of a run that faults act on.

    Attributes:
        cluster: the store.
        processes: a function per target name that finds ddq's process at the time of the fault,
            because the leading scheduler is not known earlier.
        client_ips: the source addresses of ddq's connections to the store. Loopback connections
            come from 127.0.0.1 unless they are bound.
        links: connections that go through Toxiproxy, by target name.
        lacks: abilities that ddq's processes do not have, with the reason and the remedy.
        ddq: None if the run has only a store, or another queue.
        endpoint: None unless ddq reaches the store through a primary endpoint.
        mode: the durability of the run's topics.
        confirmed_write: returns when ddq next confirms a write; None if the run sends no probes.
        stakes: None unless the run has the storm's workload.
        stakes_journal: the key of the journal of the stakes' topic.
    """

    cluster: Cluster
    processes: Mapping[str, Callable[[], Awaitable[Target]]] = field(default_factory=dict)
    client_ips: Sequence[str] = ("127.0.0.1",)
    links: Mapping[str, Link] = field(default_factory=dict)
    lacks: Mapping[Ability, str] = field(default_factory=dict)
    ddq: Operated | None = None
    endpoint: PrimaryEndpoint | None = None
    mode: Mode = Mode.QUORUM
    confirmed_write: Callable[[], Awaitable[None]] | None = None
    stakes: Stakes | None = None
    stakes_journal: str = ""


class Fault(Protocol):
    """A single injection of a fault."""

    async def inject(self) -> Evidence:
        """Start the fault, and return what it hit.

        Raises:
            NotAvailableError: this cluster or machine does not support the fault.
        """

    async def verify(self) -> Evidence:
        """Return evidence that the fault happened. Called after the hold and before ``heal``.

        If the length of the hold matters, this must return quickly and not wait for later
        consequences.

        Raises:
            DidNotHappenError: the fault had no effect.
        """

    async def heal(self) -> None:
        """Undo the fault as far as possible. Safe to call without ``inject``, and twice."""


@dataclass(frozen=True, slots=True)
class Kind:
    """One kind of fault in the catalogue.

    Attributes:
        targets: what it may hit, each with the durability levels that promise to survive it.
        needs: the abilities that it requires of the cluster and of ddq's processes.
        strengths: the values that a seed chooses from, by parameter name.
        hold: the shortest and longest duration, as multiples of Sentinel's down-after.
        hold_min_ms: generated schedules hold it at least this long, whatever down-after is.
        topologies: where generated runs inject it into the store. If there is none, only storms
            and named scenarios inject the fault.
        stays: targets at which generated runs may leave it in place during the calm phase.
        last: it destroys data, so a run injects it only after collecting its history's evidence. It
            needs a schedule of its own, and ``verify`` returns the fields of a ``Loss``.
    """

    name: str
    row: FaultRow
    doc: str
    targets: Mapping[str, frozenset[Mode]]
    make: Callable[[FaultContext, str, Strength], Fault]
    needs: frozenset[Ability] = frozenset()
    strengths: Mapping[str, Sequence[Value]] = field(default_factory=dict)
    hold: tuple[float, float] = (1.0, 5.0)
    hold_min_ms: int = 0
    topologies: frozenset[Topology] = frozenset({Topology.SENTINEL})
    stays: frozenset[str] = frozenset()
    last: bool = False

    def unavailable(self, context: FaultContext, target: str) -> str | None:
        """Return why the fault cannot be injected here and what would help, or None."""
        for ability in sorted(self.needs):
            if why := context.lacks.get(ability) or context.cluster.unavailable.get(ability):
                return f"{ability}: {why}"
        if target in PROCESS_TARGETS and target not in context.processes:
            return f"{target}: this run starts no such process"
        link = "scheduler-store" if target == LEADER_LINK else target
        if target in LINK_TARGETS and link not in context.links:
            return f"{target}: this run has no Toxiproxy between the two"
        return None


PROCESS_TARGETS = frozenset({"api", "scheduler", "scheduler-leader", "worker"})
LEADER_LINK = "leader-store"
"""The link of the scheduler that leads the most shards when the fault is injected."""
LINK_TARGETS = frozenset({"api-store", "scheduler-store", LEADER_LINK, "client-api"})
