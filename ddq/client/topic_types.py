"""Topics, their settings and statistics as values of the client; see types.py."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timedelta

from ddq.client.types import ItemResult, Page, Receipt, RetryPolicy, Task
from ddq.client.worker_types import WorkerList
from ddq.task import Durability, FullKey, TaskState


@dataclass(frozen=True, slots=True)
class TopicSettings:
    """The settings of a topic.

    A field that is None takes the server's default in ``create_topic``, and stays unchanged in
    ``update_topic``. For the ``max_`` settings, 0 means no limit.

    Attributes:
        default_retry_policy: the retry policy of tasks that do not set their own.
        default_lease_duration: the lease duration for requests that do not give one.
        max_tasks: the maximum number of stored tasks (scheduled, ready, leased and dead).
        tombstone_retention: how long the id of a finished task is remembered, so that retried
            requests have no second effect.
        durability: how many nodes must have a write before the server confirms it.
        journal: record every change to a task in a journal, which ``transitions_page`` reads.
        journal_max_entries: the approximate number of journal entries kept per shard.
        max_run: the time limit for one attempt, which workers enforce.
        max_bytes: the maximum total size of the payloads and headers of stored tasks.
        max_leased: the maximum number of tasks leased at once, across all workers.
        max_leases_per_second: the maximum number of tasks leased per second, across all workers.
        fsync: confirm a write only after it is synced to disk. Not allowed with Durability.FAST.
        dead_retention: how long a task stays dead before it is purged. 0 keeps dead tasks
            indefinitely.
    """

    default_retry_policy: RetryPolicy | None = None
    default_lease_duration: timedelta | None = None
    max_tasks: int | None = None
    tombstone_retention: timedelta | None = None
    durability: Durability | None = None
    journal: bool | None = None
    journal_max_entries: int | None = None
    max_run: timedelta | None = None
    max_bytes: int | None = None
    max_leased: int | None = None
    max_leases_per_second: int | None = None
    fsync: bool | None = None
    dead_retention: timedelta | None = None


@dataclass(frozen=True, slots=True)
class Topic:
    """A topic (a named queue of tasks) and its settings.

    Attributes:
        uid: the topic's unique id. A topic that is deleted and created again gets a new one.
        shards: the number of shards (partitions) that the tasks are spread over.
        deleting: True if a deletion has started, so the topic neither accepts nor delivers tasks.
            Call ``delete_topic`` to complete the deletion.
        revision: increases with every change to the topic.
        denied_actions: the actions that the caller's token does not allow with this topic, such as
            ``admin``. Only ``get_topic`` sets it.
    """

    name: str
    uid: bytes
    shards: int
    settings: TopicSettings
    paused: bool
    deleting: bool
    revision: int
    create_time: datetime | None
    denied_actions: tuple[str, ...] = field(default=(), compare=False)


@dataclass(frozen=True, slots=True)
class TaskCounts:
    """Numbers of tasks by state. ``enqueued`` always equals the sum of the other fields.

    ``scheduled``, ``ready``, ``leased`` and ``dead`` count the tasks now in that state. The other
    fields are totals since the topic was created. ``set_aside`` counts tasks that were quarantined
    because their records are corrupt.
    """

    enqueued: int
    scheduled: int
    ready: int
    leased: int
    dead: int
    succeeded: int
    cancelled: int
    purged: int
    set_aside: int

    @property
    def accounted(self) -> int:
        """The sum of the tasks in all states, including quarantined. It equals ``enqueued``."""
        return (
            self.scheduled
            + self.ready
            + self.leased
            + self.dead
            + self.succeeded
            + self.cancelled
            + self.purged
            + self.set_aside
        )


@dataclass(frozen=True, slots=True)
class TaskEvents:
    """Counters of events since the topic was created.

    Attributes:
        failed_attempts: attempts that failed with a nack or an expired lease.
        dead_lettered: failed attempts after which the task became dead.
        expired_tasks: tasks that became dead because they missed their deadline.
        retention_purged: dead tasks that were purged after the topic's ``dead_retention``.
    """

    failed_attempts: int = 0
    dead_lettered: int = 0
    expired_tasks: int = 0
    retention_purged: int = 0


@dataclass(frozen=True, slots=True)
class ShardStats:
    """Statistics of one shard (partition) of a topic.

    At most one scheduler, the shard's leader, makes its due tasks ready and takes back its expired
    leases.

    Attributes:
        tombstones: the number of finished tasks whose ids are still remembered.
        stray_entries: the number of index entries that were removed because they matched no task.
        oldest_ready_age: how long the oldest ready task has been due, or has had its key's slot.
            None if no task is ready, apart from those that wait for a slot.
        leader_epoch: the term number of the current or most recent leader.
        leader_id: identifies the leader's term. Empty if the shard has never had a leader, or the
            leader has resigned.
        leader_expire_time: when another scheduler may take over. A time in the past means that the
            shard has no leader, which is normal for an idle shard.
        deliveries_limited: whether ``max_leased`` or ``max_leases_per_second`` is holding back
            ready tasks.
        waiting_for_key: the number of ready tasks that wait because of their ``key_limit``.
        full_keys: up to 10 keys for which tasks wait, starting with the longest wait.
    """

    shard: int
    counts: TaskCounts
    tombstones: int
    stray_entries: int
    next_due_time: datetime | None
    next_lease_expire_time: datetime | None
    oldest_ready_age: timedelta | None
    leader_epoch: int
    receipt: Receipt
    leader_id: str = ""
    leader_expire_time: datetime | None = None
    deliveries_limited: bool = False
    events: TaskEvents = TaskEvents()
    waiting_for_key: int = 0
    full_keys: tuple[FullKey, ...] = ()


@dataclass(frozen=True, slots=True)
class TopicStats:
    """Statistics of a topic. ``counts`` and ``events`` are summed over its ``shards``."""

    counts: TaskCounts
    shards: tuple[ShardStats, ...]
    events: TaskEvents = TaskEvents()

    @property
    def waiting_for_key(self) -> int:
        """The number of ready tasks that wait because of their ``key_limit``."""
        return sum(shard.waiting_for_key for shard in self.shards)

    @property
    def full_keys(self) -> tuple[FullKey, ...]:
        """Up to 10 keys for which tasks wait, starting with the longest wait."""
        return tuple(key for shard in self.shards for key in shard.full_keys)


@dataclass(frozen=True, slots=True)
class Transition:
    """One change to a task, as recorded in the topic's journal.

    The fields from ``due_time`` to ``run`` are those of the Task after the change.

    Attributes:
        operation: the operation that changed the task, such as "enqueue", "lease" or "ack".
        from_state: the state before the change, or None if the change created the task.
        leader_id: the ``ShardStats.leader_id`` of the scheduler that made the change. Empty if no
            scheduler made it.
    """

    operation: str
    from_state: TaskState | None
    to_state: TaskState | None
    time: datetime | None
    due_time: datetime | None
    revision: int
    incarnation: int
    promotion: int
    attempt: int
    run: int
    leader_epoch: int
    leader_id: str


@dataclass(frozen=True, slots=True)
class TransitionPage(Page[Transition]):
    """One page of a task's history.

    Attributes:
        searched_until: how far back this page searched: the time of the oldest journal entry read,
            or None if no entry was read.
    """

    searched_until: datetime | None


@dataclass(frozen=True, slots=True)
class StoreReplica:
    """A replica node of the store. ``online`` is True if its link to the master is up."""

    address: str
    online: bool


@dataclass(frozen=True, slots=True)
class StoreMaster:
    """A master node of the store, and its replicas.

    Attributes:
        error: why the replicas could not be determined. Empty on success.
        used_memory_bytes: the memory that the master counts against its limit. 0 if unknown.
        max_memory_bytes: the master's ``maxmemory`` setting. 0 if it has no limit, or if unknown.
    """

    address: str
    replicas: tuple[StoreReplica, ...]
    error: str
    used_memory_bytes: int = 0
    max_memory_bytes: int = 0


@dataclass(frozen=True, slots=True)
class StoreConnection:
    """A connection from the server to a master, used for the requests of one durability.

    Attributes:
        unconfirmed_replies: the number of replies waiting for confirmation by replicas.
        broken_because: if not empty, why writes on this connection are not confirmed now.
    """

    address: str
    durability: Durability
    fsync: bool
    unconfirmed_replies: int
    broken_because: str


@dataclass(frozen=True, slots=True)
class StoreSickNode:
    """A data node that responds, but cannot do its whole job.

    Attributes:
        cause: "no-writes", "no-promise", "slow-disk", "failing-copy" or "failed-rewrite".
        description: what is wrong, as the rest of a sentence that begins with the address.
        remedy: what an operator can do.
    """

    address: str
    cause: str
    description: str
    remedy: str


@dataclass(frozen=True, slots=True)
class StoreStatus:
    """The nodes of the store, as seen by one server process.

    Attributes:
        topology: how the store is deployed: "single", "sentinel" or "cluster".
        data_nodes: the configured number of data nodes per master, including the master.
        error: why the masters could not be determined. Empty on success.
        next_page_token: the ``page_token`` for the next page of masters. Empty on the last page.
        sick_nodes: the sick data nodes. In a Cluster, only those of this page.
    """

    topology: str
    masters: tuple[StoreMaster, ...]
    connections: tuple[StoreConnection, ...]
    data_nodes: int
    error: str
    next_page_token: str
    sick_nodes: tuple[StoreSickNode, ...] = ()


@dataclass(frozen=True, slots=True)
class Redriven:
    """The result of ``redrive``.

    Attributes:
        count: the number of requeued tasks. It can be too low if a reply was lost.
        results: one result per requested id, in order. Empty if no ids were given.
    """

    count: int
    results: tuple[ItemResult[bool], ...] = ()


@dataclass(frozen=True, slots=True)
class DeadTasksDeleted:
    """The result of ``delete_dead_tasks``.

    Attributes:
        count: the number of discarded tasks. It can be too low if a reply was lost.
        results: one result per requested id, in order. Empty if no ids were given.
    """

    count: int
    results: tuple[ItemResult[bool], ...] = ()


@dataclass(frozen=True, slots=True)
class TopicDetails:
    """The result of ``describe_topics``.

    Attributes:
        stats: the statistics, by topic.
        workers: the workers, by topic.
        by_id: the task whose id is the text of the search, by topic.
        by_key: one of the tasks whose key is that text, by topic.
        searched: the topics that were searched.
    """

    stats: dict[str, TopicStats]
    workers: dict[str, WorkerList]
    by_id: dict[str, Task]
    by_key: dict[str, Task]
    searched: frozenset[str]
