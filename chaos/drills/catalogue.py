"""Lists the drills: loops and store errors, and events. Imports nothing of ddq."""

from __future__ import annotations

from enum import Enum, StrEnum

import msgspec

SILENCE_MAX_S = 10.0
"""A loop has stopped if it has had no effect this long after its last error. The longest pause of a
correct loop is 7 s: a timeout of 2 s, and then the 5 s between two checks of an endpoint."""
LONG_SERIES_COUNT = 12
"""This many errors in a row reveal a retry that gives up, or whose backoff has no limit."""
PAUSE_MIN_S = 0.01
"""A loop whose retries in the long series are closer than this on average is a busy loop."""


class StoreError(StrEnum):
    """A way in which a request to the store fails."""

    BROKEN = "a broken connection"
    REFUSED = "a refused connection"
    TIMEOUT = "a timeout"
    LOADING = "LOADING"
    BUSY = "BUSY"
    READONLY = "READONLY"
    NOREPLICAS = "NOREPLICAS"
    OOM = "OOM"


OF_CONNECTIONS = (StoreError.BROKEN, StoreError.REFUSED, StoreError.TIMEOUT)
OF_READS = (*OF_CONNECTIONS, StoreError.LOADING, StoreError.BUSY)
OF_WRITES = tuple(StoreError)


class Loop(Enum):
    """A background loop, or one request of a loop that sends several.

    Attributes:
        topology: the deployment in which the loop is drilled; see ``play`` in stage.py.
        errors_count: how many successive requests to each node fail in the short series.
        silence_max_s: see ``SILENCE_MAX_S``. A periodic check has a longer limit, and gets no long
            series of errors.
    """

    MASTER_LOOKUP = "the lookup of the master", OF_CONNECTIONS
    MASTER_PROBE = "the check of the master's role", OF_READS, 2, "sentinel"
    SENTINEL_EVENTS = "the subscription to a Sentinel", OF_CONNECTIONS, 1
    HINTS = "the subscription to hints", OF_CONNECTIONS, 1
    STANDBY_HINTS = "the second subscription to hints in a Cluster", OF_READS, 2, "cluster"
    HEALTH = "the health check", OF_WRITES, 1, "endpoint"
    REPLICA_CHECK = "the periodic check of the replicas", OF_READS, 1, "endpoint", 11.0
    REPLICA_SETTINGS = "the periodic check of the replicas' settings", OF_READS, 1, "sentinel", 11.0
    SENTINEL_CHECK = "the periodic check of the Sentinels", OF_CONNECTIONS, 1, "terms", 11.0
    SETTINGS_CHECK = "the periodic check of the settings", OF_CONNECTIONS, 1, "endpoint", 125.0
    WORKER_REPORTS = "the server's report of its workers", OF_WRITES, 2, "endpoint"
    ENDPOINT = "the check of the endpoint", OF_READS, 1, "endpoint"
    SLOTS = "the refresh of the slot map", OF_READS, 1, "cluster"
    LINKS = "the check of the Cluster's links", OF_READS, 1, "cluster"
    REGISTRY = "the scheduler's read of the registry", OF_WRITES
    TOPIC_LOOKUP = "the scheduler's lookup of a topic", OF_WRITES
    SCAN = "the scheduler's scan", OF_WRITES
    LEADERSHIP = "the scheduler's request to lead", OF_WRITES
    TAKEOVER = "the standby's wait for a dead leader's lease", OF_WRITES
    PROMOTION = "the scheduler's promotion", OF_WRITES
    MANY_TASKS = "the scheduler's promotion of many tasks", (StoreError.OOM,)
    LARGE_TASKS = "the scheduler's promotion of large tasks", (StoreError.OOM,)
    REAPING = "the scheduler's reaping of leases", OF_WRITES
    RESCAN = "the scheduler's scan after lost hints", OF_CONNECTIONS, 1
    EXPIRY = "the scheduler's expiry of tasks", OF_WRITES
    CLEANUP = "the scheduler's cleanup", OF_WRITES, 2, "endpoint"
    WORKER_COUNT = "the scheduler's count of workers", OF_READS, 2, "endpoint"

    def __init__(
        self,
        title: str,
        errors: tuple[StoreError, ...],
        errors_count: int = 2,
        topology: str = "terms",
        silence_max_s: float = SILENCE_MAX_S,
    ) -> None:
        self.title = title
        self.errors = errors
        self.errors_count = errors_count
        self.topology = topology
        self.silence_max_s = silence_max_s

    @property
    def series(self) -> tuple[int, ...]:
        """Return the number of errors in each series that the loop gets."""
        is_periodic = self.silence_max_s > SILENCE_MAX_S
        return (self.errors_count,) if is_periodic else (self.errors_count, LONG_SERIES_COUNT)


DOWN_AFTER_S = 2.0
_AT_ONCE_S = 2.0
"""This includes the intervals of ddq's retries. An import from ddq would let a wrong value excuse
itself."""


class Event(Enum):
    """An event in the store. During the event no write may be confirmed.

    Attributes:
        wait_max_s: the limit on the time from its end to the next confirmed write.
    """

    LOST_HOST = "the loss of a replica's host"
    BROKEN_CONNECTION = "a broken connection while a host is down"
    ISOLATED_MASTER = "a master that is cut off from its replicas"
    LAGGING_REPLICA = "a lagging replica"
    UNLISTED_REPLICA = "a replica that is no configured data node"
    UNSAFE_MASTER = "a master that does not sync each write"
    UNSAFE_REPLICA = "a replica that does not sync each write"
    FAILOVER = "a failover from a silent host"
    PLANNED_FAILOVER = "a coordinated failover"
    DEMOTED_PRIMARY = "the demotion of an endpoint's primary", "quorum", "endpoint"
    DEMOTED_AT_FAST = "the demotion of a primary at FAST", "fast", "endpoint"
    MOVED_ENDPOINT = "an endpoint that leaves a running primary", "all", "endpoint", 5.5

    def __init__(
        self,
        title: str,
        durability: str = "quorum",
        topology: str = "sentinel",
        wait_max_s: float = _AT_ONCE_S,
    ) -> None:
        self.title = title
        self.wait_max_s = wait_max_s
        self.durability = durability
        self.topology = topology


class Result(msgspec.Struct):
    """The result of one pair of ``DRILL_PAIRS``.

    Attributes:
        is_reached: False if the loop never sent the request that was to fail.
        problem: how ddq failed to recover, or the exception that kept the pair from being reached.
    """

    pair: str
    is_reached: bool = True
    problem: str = ""


LOOP_PAIRS = {f"{loop.title} and {error}": (loop, error) for loop in Loop for error in loop.errors}
EVENT_PAIRS = {
    f"{event.title} and {server}": (event, is_busy)
    for event in Event
    for server, is_busy in (("a busy server", True), ("an idle server", False))
}
DRILL_PAIRS = (*LOOP_PAIRS, *EVENT_PAIRS)
"""The name of every pair, in the order in which the pairs are played."""
