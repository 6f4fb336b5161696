"""Every metric that a process gives to Prometheus: one table.

Adding a metric is one line in ``Metrics``; the code that counts is given the object. The table in
docs/reference/metrics.md is generated from here, and tools/alerts.py has what to alert on. No label
has values without a limit: ids and workers are in none, and of topics at most
``metrics_topics_max_count`` have a label of their own.
"""

from __future__ import annotations

import functools
from dataclasses import dataclass, field, fields
from typing import Any, ParamSpec, TypeVar, get_type_hints

from prometheus_client import (
    CollectorRegistry,
    Counter,
    Gauge,
    Histogram,
    ProcessCollector,
)

from ddq import __version__
from ddq.errors import all_errors

P = ParamSpec("P")
R = TypeVar("R")

RPC_BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60)
SEND_BUCKETS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5)
LATENESS_BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2, 5, 10, 30, 120)
OTHER_TOPICS = "other"
"""The label of the topics that have none of their own."""
RESULT_TOPICS_MAX_COUNT = 100
"""How many topics have their own label in a server's count of dropped results."""
COUNT_BUCKETS = (1, 2, 4, 8, 16, 32, 64, 128, 256, 512)


@dataclass(frozen=True, slots=True)
class Spec:
    """The definition of one metric.

    Attributes:
        process: "all", "server" (`ddq serve`) or "scheduler"; `ddq dev` has all of them; "parent"
            is that of --processes.
        several: what a parent shows of the values of its processes: "sum", "max" or "min".
    """

    name: str
    doc: str
    process: str
    labels: tuple[str, ...] = ()
    buckets: tuple[float, ...] = ()
    several: str = "sum"


def metric(
    name: str,
    doc: str,
    process: str,
    labels: tuple[str, ...] = (),
    buckets: tuple[float, ...] = (),
    several: str = "sum",
) -> Any:
    """Return a field of Metrics; the kind of metric is its type."""
    return field(init=False, metadata={"spec": Spec(name, doc, process, labels, buckets, several)})


@dataclass(frozen=True, slots=True)
class Metrics:
    """The metrics of one process, in a registry of their own.

    It has those of "all" from the start, and those of a server or scheduler once ``expose`` was
    called: elsewhere they would be 0, and a scheduler look like a server that has lost its store.
    """

    registry: CollectorRegistry = field(
        default_factory=lambda: CollectorRegistry(auto_describe=False)
    )
    _exposed: set[str] = field(default_factory=set, init=False, repr=False)
    _result_topics: set[str] = field(default_factory=set, init=False, repr=False)

    build: Gauge = metric(
        "ddq_build_info",
        "always 1; the label is the version of ddq",
        "all", ("version",), several="max",
    )  # fmt: skip

    serving: Gauge = metric(
        "ddq_serving",
        "1 if the server can reach the store, otherwise 0; the same as its gRPC health status",
        "server", several="min",
    )  # fmt: skip
    certificate_expires: Gauge = metric(
        "ddq_certificate_expire_time_seconds",
        "Unix time at which the server's TLS certificate expires; 0 without TLS",
        "server", several="min",
    )  # fmt: skip
    rpcs: Counter = metric(
        "ddq_rpcs_total",
        "completed RPCs; a batch counts as OK even if some of its items failed",
        "server", ("method", "code", "reason"),
    )  # fmt: skip
    rpc_seconds: Histogram = metric(
        "ddq_rpc_seconds",
        "duration of RPCs; it includes the time that Retrieve waits for a task, but not the time "
        "that GetTask waits for a task to end",
        "server", ("method",), RPC_BUCKETS_S,
    )  # fmt: skip
    rpcs_running: Gauge = metric("ddq_rpcs_running", "RPCs in flight", "server", ("method",))
    items_refused: Counter = metric(
        "ddq_items_refused_total",
        "operations on single tasks that the store rejected, including batch items, by error "
        "reason; LEASE_LOST counts those with a stale lease token",
        "server", ("reason",),
    )  # fmt: skip
    deliveries_limited: Counter = metric(
        "ddq_deliveries_limited_total",
        "times that a topic's max_leased or max_leases_per_second held back ready tasks from a "
        "worker; GetTopicStats shows which topics are limited",
        "server",
    )
    results_dropped: Counter = metric(
        "ddq_results_dropped_total",
        "acks whose task succeeded without its result, because the result exceeded 64 KiB or the "
        "shard's result budget, or could not be encoded. Topics beyond the first 100 with results "
        "share the label other",
        "server", ("topic",),
    )  # fmt: skip
    delivery_lateness: Histogram = metric(
        "ddq_delivery_lateness_seconds",
        "time from a task's due time to its delivery, including the wait for a free worker and for "
        "a slot of its key; measured for the first task of each batch",
        "server", (), LATENESS_BUCKETS_S,
    )  # fmt: skip

    calls_refused: Counter = metric(
        "ddq_calls_refused_total",
        "calls rejected with OVERLOADED, by the limit that was reached: queued calls (waiting), "
        "calls in flight (running), calls per connection (connection) or request bytes (bytes)",
        "server", ("bound",),
    )  # fmt: skip
    calls_stalled: Counter = metric(
        "ddq_calls_stalled_total",
        "calls aborted because the client was too slow to send its request or to read the response",
        "server",
    )
    connections: Gauge = metric(
        "ddq_connections", "open client connections; counted only on Linux", "server"
    )
    connections_full: Counter = metric(
        "ddq_connection_limit_seconds_total",
        "time during which a server process had connections_max_count connections, and closed new "
        "ones at once; sampled up to five times a second, only on Linux",
        "server",
    )

    store_running: Gauge = metric(
        "ddq_store_requests_running",
        "requests to the store that are queued, in flight, or waiting for confirmation by replicas",
        "all",
    )
    store_errors: Counter = metric(
        "ddq_store_errors_total",
        "failed requests to the store, by error reason; each retry counts separately",
        "all", ("reason",),
    )  # fmt: skip
    send_commands: Histogram = metric(
        "ddq_store_send_commands",
        "number of commands per pipelined batch sent to the store",
        "all", (), COUNT_BUCKETS,
    )  # fmt: skip
    send_seconds: Histogram = metric(
        "ddq_store_send_seconds",
        "round-trip time of a pipelined batch sent to the store, including any wait for replicas",
        "all", (), SEND_BUCKETS_S,
    )  # fmt: skip
    sends_failed: Counter = metric(
        "ddq_store_sends_failed_total",
        "pipelined batches that got no response from the store: they were never sent (unsent) or "
        "may have been executed (lost); each causes a reconnect",
        "all", ("how",),
    )  # fmt: skip
    waits: Counter = metric(
        "ddq_barrier_waits_total",
        "pipelined batches that waited for confirmation by replicas (WAIT or WAITAOF)",
        "all",
    )

    barrier_seconds: Histogram = metric(
        "ddq_barrier_seconds",
        "round-trip time of the pipelined batches that waited for confirmation by replicas",
        "all", (), SEND_BUCKETS_S,
    )  # fmt: skip
    held_seconds: Histogram = metric(
        "ddq_barrier_held_seconds",
        "additional time that replies were held because replicas did not confirm them at the "
        "first try",
        "all", (), SEND_BUCKETS_S,
    )  # fmt: skip

    held: Gauge = metric(
        "ddq_store_replies_held", "replies waiting for confirmation by replicas", "all"
    )
    masters_lost: Counter = metric(
        "ddq_masters_lost_total",
        "times that the process stopped using a store node as master, for example in a failover",
        "all",
    )
    nodes_missing: Gauge = metric(
        "ddq_store_nodes_missing",
        "expected replicas that are not in sync (replica) and Sentinels that are down (sentinel); "
        "checked every 5 s",
        "all", ("kind",), several="max",
    )  # fmt: skip
    term: Gauge = metric(
        "ddq_store_term", "the store's term; 0 in a store without terms", "all", several="max"
    )
    node_awaited: Gauge = metric(
        "ddq_store_node_awaited",
        "1 for a missing data node without which no new term can start; checked every 5 s",
        "all", ("node",), several="max",
    )  # fmt: skip
    node_sick: Gauge = metric(
        "ddq_store_node_sick",
        "1 for a data node that responds but is sick, by cause: no-writes, no-promise, slow-disk, "
        "failing-copy or failed-rewrite; checked every 30 s, or every 2 min without replicas",
        "all", ("node", "cause"), several="max",
    )  # fmt: skip

    shards: Gauge = metric(
        "ddq_scheduler_shards",
        "shards of all topics that this scheduler monitors",
        "scheduler", several="max",
    )  # fmt: skip
    shards_led: Gauge = metric(
        "ddq_scheduler_shards_led",
        "shards of which this scheduler is the leader; an idle shard has no leader",
        "scheduler",
    )
    acquired: Counter = metric(
        "ddq_scheduler_acquired_total",
        "times that this scheduler became the leader of a shard",
        "scheduler",
    )
    deposed: Counter = metric(
        "ddq_scheduler_deposed_total",
        "writes of this scheduler that the store rejected because it was no longer the shard's "
        "leader",
        "scheduler",
    )
    promoted: Counter = metric(
        "ddq_scheduler_promoted_total",
        "due tasks that this scheduler moved from scheduled to ready",
        "scheduler",
    )
    reaped: Counter = metric(
        "ddq_scheduler_reaped_total",
        "expired leases that this scheduler took back from workers",
        "scheduler",
    )
    expired: Counter = metric(
        "ddq_scheduler_expired_total",
        "waiting tasks that this scheduler marked dead because they missed their deadline",
        "scheduler",
    )
    collected: Counter = metric(
        "ddq_scheduler_collected_total",
        "records of finished tasks, saved results of requests, and dead tasks that this scheduler "
        "deleted after their retention period",
        "scheduler",
    )
    swept: Counter = metric(
        "ddq_scheduler_sweeps_total",
        "times that this scheduler read a shard's state: in the periodic sweep of all shards "
        "(sweep_interval_ms), or after connecting to the store",
        "scheduler",
    )
    lateness: Histogram = metric(
        "ddq_scheduler_lateness_seconds",
        "time from a task's due time until the scheduler made it ready, including any pause of "
        "its topic; measured for the first task of each batch",
        "scheduler", (), LATENESS_BUCKETS_S,
    )  # fmt: skip
    sweep_overdue: Gauge = metric(
        "ddq_scheduler_sweep_overdue_seconds",
        "how far this scheduler is behind with its periodic read of any shard or topic; it grows "
        "while the scheduler hangs or cannot read the store, and the task metrics are then stale",
        "scheduler", several="max",
    )  # fmt: skip
    work_overdue: Gauge = metric(
        "ddq_scheduler_work_overdue_seconds",
        "how long the oldest due task or expired lease had been waiting for a scheduler when its "
        "shard was last read; excludes the due tasks of paused topics",
        "scheduler", several="max",
    )  # fmt: skip
    tasks: Gauge = metric(
        "ddq_tasks",
        "tasks in each state across all topics; updated every sweep_interval_ms",
        "scheduler", ("state",), several="max",
    )  # fmt: skip
    oldest_ready: Gauge = metric(
        "ddq_oldest_ready_age_seconds",
        "how long the oldest ready task of any topic has been due, not counting a wait for its "
        "key; updated every sweep_interval_ms",
        "scheduler", several="max",
    )  # fmt: skip
    counted: Gauge = metric(
        "ddq_tasks_counted",
        "total tasks enqueued, succeeded, cancelled, purged and quarantined (set_aside) since "
        "their topics were created; updated every sweep_interval_ms",
        "scheduler", ("state",), several="max",
    )  # fmt: skip
    failed_attempts: Gauge = metric(
        "ddq_failed_attempts",
        "total attempts that failed with a nack or an expired lease since their topics were "
        "created",
        "scheduler", several="max",
    )  # fmt: skip
    dead_lettered: Gauge = metric(
        "ddq_dead_lettered_tasks",
        "total tasks that became dead after a failed attempt since their topics were created; "
        "excludes tasks that missed their deadline",
        "scheduler", several="max",
    )  # fmt: skip
    expired_tasks: Gauge = metric(
        "ddq_expired_tasks",
        "total tasks that became dead by missing their deadline since their topics were created",
        "scheduler", several="max",
    )  # fmt: skip
    retention_purged: Gauge = metric(
        "ddq_retention_purged_tasks",
        "total dead tasks purged after their topic's dead_retention since their topics were "
        "created",
        "scheduler", several="max",
    )  # fmt: skip
    conservation: Gauge = metric(
        "ddq_conservation_difference_tasks",
        "difference between the tasks enqueued and the sum of the tasks in all states; any value "
        "but 0 means that tasks were lost or counted twice (promise G11)",
        "scheduler", several="max",
    )  # fmt: skip
    topic_tasks: Gauge = metric(
        "ddq_topic_tasks",
        "tasks in each state per topic; updated every sweep_interval_ms. Topics beyond "
        "metrics_topics_max_count share the label other",
        "scheduler", ("topic", "state"), several="max",
    )  # fmt: skip
    topic_waiting_for_key: Gauge = metric(
        "ddq_topic_tasks_waiting_for_key",
        "ready tasks of each topic that wait for a slot of their key (key_limit), so that no "
        "worker can take them; ddq_topic_tasks counts them as ready. Updated every "
        "sweep_interval_ms. Topics beyond metrics_topics_max_count share the label other",
        "scheduler", ("topic",), several="max",
    )  # fmt: skip
    topic_key_stalled: Gauge = metric(
        "ddq_topic_key_stalled_seconds",
        "how long tasks of each topic have waited for a key whose slots stay with the same "
        "leases, among the ten full keys of `ddq stats`. It restarts with the scheduler. "
        "Updated every sweep_interval_ms. Topics beyond "
        "metrics_topics_max_count share the label other",
        "scheduler", ("topic",), several="max",
    )  # fmt: skip
    topic_oldest_ready: Gauge = metric(
        "ddq_topic_oldest_ready_age_seconds",
        "how long the oldest ready task of each topic has been due, not counting a wait for its "
        "key; updated every sweep_interval_ms. Topics beyond metrics_topics_max_count share the "
        "label other",
        "scheduler", ("topic",), several="max",
    )  # fmt: skip
    topic_outcomes: Counter = metric(
        "ddq_topic_outcomes_total",
        "tasks that succeeded, attempts that failed, and tasks that became dead after a failed "
        "attempt (dead) or at their deadline (expired), per topic; updated every "
        "sweep_interval_ms. Every scheduler process counts all of them, so do not add instances",
        "scheduler", ("topic", "outcome"),
    )  # fmt: skip
    topic_promoted: Counter = metric(
        "ddq_topic_promoted_total",
        "due tasks of each topic that this scheduler made ready, including retries and further "
        "runs of recurring tasks",
        "scheduler", ("topic",),
    )  # fmt: skip
    topic_workers: Gauge = metric(
        "ddq_topic_workers",
        "live workers of each topic, across all servers; updated every sweep_interval_ms. Topics "
        "beyond metrics_topics_max_count share the label other",
        "scheduler", ("topic",), several="max",
    )  # fmt: skip
    topic_unattended: Gauge = metric(
        "ddq_topic_ready_tasks_without_worker",
        "ready tasks of each topic that is not paused and has no live worker, otherwise 0; updated "
        "every sweep_interval_ms. Topics beyond metrics_topics_max_count share the label other",
        "scheduler", ("topic",), several="max",
    )  # fmt: skip
    malformed: Gauge = metric(
        "ddq_malformed_entries",
        "corrupt entries found in the store since the topics were created: quarantined tasks "
        "(set_aside) and index entries without a task (stray)",
        "scheduler", ("kind",), several="max",
    )  # fmt: skip

    def __post_init__(self) -> None:
        _make(self)
        self.build.labels(__version__).set(1)
        # What appears only when it happens first seems never to have grown: no alert would see it.
        for error in all_errors():
            self.store_errors.labels(error.reason)
            self.items_refused.labels(error.reason)
        for kind in ("replica", "sentinel"):
            self.nodes_missing.labels(kind)
        for how in ("unsent", "lost"):
            self.sends_failed.labels(how)
        for bound in ("waiting", "running", "connection", "bytes"):
            self.calls_refused.labels(bound)

    def expose(self, process: str) -> None:
        """Add the metrics of a "server" or "scheduler" to the registry, once."""
        if process in self._exposed:
            return
        self._exposed.add(process)
        for name, spec in specs().items():
            if spec.process == process:
                self.registry.register(getattr(self, name))

    def count_results(self, topic: str, dropped_count: int) -> None:
        """Count the dropped results of one batch of acks.

        A count of 0 creates the topic's series, so that Prometheus sees the first drop as growth.
        """
        if len(self._result_topics) < RESULT_TOPICS_MAX_COUNT:
            self._result_topics.add(topic)
        label = topic if topic in self._result_topics else OTHER_TOPICS
        self.results_dropped.labels(label).inc(dropped_count)

    def with_process(self) -> Metrics:
        """Add the metrics of the process itself: CPU time, memory, open files."""
        ProcessCollector(registry=self.registry)
        return self


@dataclass(frozen=True, slots=True)
class ParentMetrics:
    """The metrics of the parent of several processes, beside theirs."""

    registry: CollectorRegistry = field(
        default_factory=lambda: CollectorRegistry(auto_describe=False)
    )

    processes: Gauge = metric(
        "ddq_processes", "running child processes of a command started with --processes", "parent"
    )
    ended: Counter = metric(
        "ddq_process_ends_total",
        "child processes that exited unexpectedly and were restarted",
        "parent",
    )

    def __post_init__(self) -> None:
        _make(self)
        ProcessCollector(registry=self.registry)


def _make(metrics: Metrics | ParentMetrics) -> None:
    """Make the metrics of an object; those of a server or scheduler wait for ``expose``."""
    kind = type(metrics)
    hints = get_type_hints(kind)
    for name, spec in specs(kind).items():
        options: dict[str, Any] = {"buckets": spec.buckets} if spec.buckets else {}
        registry = None if spec.process in {"server", "scheduler"} else metrics.registry
        made = hints[name](spec.name, spec.doc, spec.labels, registry=registry, **options)
        object.__setattr__(metrics, name, made)


def specs(kind: type[Metrics | ParentMetrics] = Metrics) -> dict[str, Spec]:
    """Return the definitions of the metrics, by field name."""
    return {spec.name: spec.metadata["spec"] for spec in fields(kind) if "spec" in spec.metadata}


SEVERAL = {
    **{
        spec.name: spec.several
        for kind in (Metrics, ParentMetrics)
        for spec in specs(kind).values()
    },
    "process_start_time_seconds": "min",
}
"""What a parent shows of the values of a gauge: "sum", "max" or "min"; "sum" if it is not here."""


@functools.cache
def null_metrics() -> Metrics:
    """Return shared metrics that are never read; creating them is expensive."""
    return Metrics()
