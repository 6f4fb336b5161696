"""Why a topic is late, in one sentence: for the console and for ``ddq stats``.

The functions here are pure; diagnosis.py makes the calls. This module must not need the packages of
the extra ``console``.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum

from ddq.base.durations import span_text
from ddq.client import ShardStats, StoreStatus, Topic, TopicStats, WorkerList
from ddq.errors import (
    MIGRATING,
    DdqError,
    NotEnoughReplicas,
    StoreUnreachable,
    WriteOutcomeUnknown,
)
from ddq.ops.diagnosis.full_keys import TURNS_ADVICE, deliverable_count, waiting_text
from ddq.ops.diagnosis.late_evidence import ShardUse, SlotUse, is_at_rate_limit

LATE_MIN = timedelta(seconds=5)
"""A shorter wait is normal in a burst, and while a worker or a scheduler starts."""
_STORE_ERRORS = (StoreUnreachable, NotEnoughReplicas, WriteOutcomeUnknown)


class Cause(StrEnum):
    """The values of ``late_cause`` in ``ddq stats --json``."""

    STORE_NOT_CONFIRMING = "store_not_confirming"
    PAUSED = "paused"
    NO_SCHEDULER = "no_scheduler"
    SCHEDULER_BEHIND = "scheduler_behind"
    LEASE_LIMIT = "lease_limit"
    RATE_LIMIT = "rate_limit"
    KEY_LIMIT = "key_limit"
    NO_WORKER = "no_worker"
    SLOTS_BUSY = "slots_busy"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Explanation:
    """A cause, and a sentence that ends with advice if the evidence shows what would help.

    Commands in the sentence are in backticks.
    """

    cause: Cause
    sentence: str


@dataclass(frozen=True, slots=True)
class Reading:
    """The statistics of a topic at one moment.

    Attributes:
        at_s: when they were read, by a monotonic clock.
        paused_due_time: the first due time in a paused topic, which the statistics leave out.
    """

    stats: TopicStats
    at_s: float
    paused_due_time: datetime | None = None

    @property
    def late(self) -> timedelta:
        """For how long the most overdue task has been waiting. A wait for a key does not count."""
        paused = (_overdue(shard, self.paused_due_time) for shard in self.stats.shards[:1])
        return max([lateness(self.stats), *paused])

    @property
    def is_late(self) -> bool:
        """Whether a task has been waiting for at least LATE_MIN."""
        return self.late >= LATE_MIN

    @property
    def needs_explanation(self) -> bool:
        """Whether the topic is late, or the store says that a limit holds due tasks back."""
        return self.is_late or any(
            shard.deliveries_limited or shard.waiting_for_key for shard in self.stats.shards
        )


def lateness(stats: TopicStats) -> timedelta:
    """Return the longest time that a task has been waiting for a scheduler or a worker."""
    waits = (wait(shard) for shard in stats.shards for wait in (_scheduler_wait, _worker_wait))
    return max(waits, default=timedelta())


def _overdue(shard: ShardStats, time: datetime | None) -> timedelta:
    now = shard.receipt.store_time
    return max(now - time, timedelta()) if now and time else timedelta()


def _scheduler_wait(shard: ShardStats) -> timedelta:
    # A task whose lease has expired also waits for a scheduler, which takes it back.
    return max(_overdue(shard, shard.next_due_time), _overdue(shard, shard.next_lease_expire_time))


def _worker_wait(shard: ShardStats) -> timedelta:
    return shard.oldest_ready_age or timedelta()


def may_be_store_failure(error: DdqError) -> bool:
    """Return whether a store that does not confirm writes can cause this error."""
    if MIGRATING in error.metadata:
        return False
    return isinstance(error, _STORE_ERRORS) or error.metadata.get("code") == "DEADLINE_EXCEEDED"


def explain(
    reading: Reading | DdqError,
    *,
    earlier: Reading | None = None,
    topic: Topic | DdqError | None = None,
    workers: WorkerList | DdqError | None = None,
    store: StoreStatus | DdqError | None = None,
) -> Explanation | None:
    """Return why a topic is late; None if it is not, or if a failure is not the store's.

    Of several causes, this returns the one to fix first. Each argument may be the error of the call
    that should have read it.

    Args:
        earlier: a reading from shortly before, which shows whether tasks are being delivered.
        store: needed only if the reading failed. Statistics wait for the same confirmation as
            writes, so a successful reading shows that the store confirms.
    """
    if isinstance(reading, DdqError):
        return _store_failure(reading, store if isinstance(store, StoreStatus) else None)
    if not reading.needs_explanation:
        return None
    if isinstance(topic, Topic):
        cause, text = _cause(_Evidence(topic, earlier or reading, reading), workers)
    else:
        cause, text = Cause.UNKNOWN, f"the topic's settings could not be read{_detail(topic)}"
    keys = waiting_text(reading.stats) if reading.stats.waiting_for_key else ""
    if keys and (cause is Cause.KEY_LIMIT or not reading.is_late):
        return Explanation(cause, f"{keys}. {text[0].upper()}{text[1:]}.")
    if not reading.is_late and cause not in {Cause.LEASE_LIMIT, Cause.RATE_LIMIT, Cause.PAUSED}:
        return None
    link = "for an unknown reason:" if cause is Cause.UNKNOWN else "because"
    also = f" Also, {keys}. {TURNS_ADVICE}" if keys else ""
    return Explanation(cause, f"Late by {_span(reading.late)} {link} {text}.{also}")


def _store_failure(error: DdqError, store: StoreStatus | None) -> Explanation | None:
    if not may_be_store_failure(error):
        return None
    detail, remedy = error.message, "run `ddq store check` to find the faulty node"
    is_certain = isinstance(error, _STORE_ERRORS)
    if store is not None:
        connected = {
            master.address: sum(replica.online for replica in master.replicas)
            for master in store.masters
        }
        fewest = min(connected, key=connected.__getitem__, default=None)
        failures = [store.error, *(master.error for master in store.masters)]
        is_certain |= any(each.unconfirmed_replies for each in store.connections)
        if any(failures) or isinstance(error, StoreUnreachable):
            detail = next(filter(None, failures), detail)
            is_certain = True
            # A node that rejects the server's password is unreachable too.
            remedy = (
                "restart or reconnect the nodes that are down, or if none is, run `ddq store "
                "check` with the server's store URL"
            )
        elif fewest is not None and connected[fewest] < store.data_nodes - 1:
            replicas = _counted(store.data_nodes - 1, "replica")
            detail = f"the master {fewest} has {connected[fewest]} of its {replicas}"
            remedy = "restart or reconnect the missing replicas"
            # After a mere timeout, missing replicas are the cause only if no majority is left.
            is_certain |= connected[fewest] < store.data_nodes // 2
        if store.sick_nodes:
            sick = "; ".join(f"{each.address} {each.description}" for each in store.sick_nodes)
            remedy = f"{sick}; run `ddq store check` for the remedy"
    if not is_certain:
        return None
    sentence = f"Deliveries are held up because the store is not confirming writes ({detail})"
    return Explanation(Cause.STORE_NOT_CONFIRMING, f"{sentence}; {remedy}.")


@dataclass(frozen=True, slots=True)
class _Evidence:
    """A topic and two readings of it."""

    topic: Topic
    earlier: Reading
    latest: Reading

    @property
    def shards(self) -> list[ShardUse]:
        """Both readings of each shard."""
        pairs = zip(self.earlier.stats.shards, self.latest.stats.shards, strict=False)
        apart_s = self.latest.at_s - self.earlier.at_s
        return [ShardUse(self.topic, before, after, apart_s) for before, after in pairs]

    @property
    def waiting(self) -> list[ShardUse]:
        """The shards whose ready tasks need the explanation. Room in other shards is of no use."""
        ready = [shard for shard in self.shards if shard.after.oldest_ready_age is not None]
        return [shard for shard in ready if _worker_wait(shard.after) >= LATE_MIN] or ready

    @property
    def has_deliverable_tasks(self) -> bool:
        """Whether both readings of a shard had a task that a worker could take."""
        return any(
            deliverable_count(shard.before) and deliverable_count(shard.after)
            for shard in self.shards
        )

    def slot_use(self, workers: WorkerList) -> SlotUse:
        """Return the workers' reports beside the counts of the readings."""
        leased = max(each.stats.counts.leased for each in (self.earlier, self.latest))
        return SlotUse(workers, leased, sum(shard.delivered for shard in self.shards))

    @property
    def is_moving(self) -> bool:
        """Whether a task was delivered between the readings."""
        return any(shard.delivered for shard in self.shards)

    @property
    def is_at_lease_limit(self) -> bool:
        """Whether each waiting shard has used up its share of the lease limit."""
        return bool(self.waiting) and all(shard.is_at_lease_limit for shard in self.waiting)


def _cause(seen: _Evidence, workers: WorkerList | DdqError | None) -> tuple[Cause, str]:
    if seen.topic.paused:
        return Cause.PAUSED, f"the topic is paused; run {_command('topics resume', seen.topic)}"
    # Just after a topic is resumed, one reading shows overdue tasks beside a healthy scheduler.
    overdue = [
        shard.after
        for shard in seen.shards
        if _scheduler_wait(shard.before) and _scheduler_wait(shard.after) >= LATE_MIN
    ]
    if any(
        not each.leader_expire_time or _overdue(each, each.leader_expire_time) for each in overdue
    ):
        return Cause.NO_SCHEDULER, (
            "no scheduler is serving the topic; start `ddq scheduler`, or read its log if it is "
            "running"
        )
    is_delivery_late = max(map(_worker_wait, seen.latest.stats.shards)) >= LATE_MIN
    if overdue and not is_delivery_late:
        return Cause.SCHEDULER_BEHIND, (
            "the scheduler is behind or has just stopped; if this lasts, read its log and check "
            "its CPU and the store's"
        )
    if seen.latest.stats.waiting_for_key and not is_delivery_late:
        return _key_cause(seen, workers)
    return _delivery_cause(seen, workers)


def _key_cause(seen: _Evidence, workers: WorkerList | DdqError | None) -> tuple[Cause, str]:
    """Return why tasks wait for their key, when no task has waited long for a worker.

    Workers can be short all the same, since a task's wait for them begins only with its key's slot.
    """
    cause, text = _delivery_cause(seen, workers)
    if cause is Cause.NO_WORKER:
        return cause, text + ("" if seen.is_at_lease_limit else _leases(seen))
    use = seen.slot_use(workers) if isinstance(workers, WorkerList) else None
    stats = seen.latest.stats
    runnable = stats.counts.leased + sum(map(deliverable_count, stats.shards))
    # Both readings can fall between two short tasks, although the workers have a slot for each.
    has_slots = use is not None and runnable <= (use.slots or 0) - use.elsewhere
    if seen.has_deliverable_tasks and not (cause is Cause.SLOTS_BUSY and has_slots):
        return Cause.KEY_LIMIT if cause is Cause.UNKNOWN else cause, text
    if use and use.has_silent_worker and use.may_have_abandoned_leases and not seen.is_moving:
        return Cause.KEY_LIMIT, (
            "a worker that no longer reports may hold the key's slots until its leases expire"
            f"{_leases(seen)}"
        )
    command = _command("list", seen.topic, " --state leased")
    return Cause.KEY_LIMIT, (
        f"more workers would not help; look for slow or stuck tasks with {command}. A higher key "
        "limit applies only to the tasks that are enqueued with it"
    )


def _delivery_cause(seen: _Evidence, workers: WorkerList | DdqError | None) -> tuple[Cause, str]:
    """Return why ready tasks are waiting."""
    if not isinstance(workers, WorkerList):
        return _facts(seen, f"the workers could not be listed{_detail(workers)}")
    if all(worker.draining for worker in workers.live):
        return _absent_workers(seen, workers)
    use = seen.slot_use(workers)
    if not use.active:
        running = tuple(worker for worker in workers.live if not worker.draining)
        silence = _silence(replace(workers, workers=running))
        return Cause.UNKNOWN, f"no running worker has been seen for {silence}{_leases(seen)}"
    if seen.is_at_lease_limit and use.may_have_abandoned_leases:
        silent = "a worker that no longer reports may hold leases, which count until they expire"
        return _facts(seen, f"{silent if use.has_silent_worker else _reports(use)}{_leases(seen)}")
    return _bottleneck(seen, use) or _facts(seen, _reports(use))


def _bottleneck(seen: _Evidence, use: SlotUse) -> tuple[Cause, str] | None:
    """Return a cause with advice if one of slots, lease limit and rate limit alone is short."""
    topic, waiting = seen.topic, seen.waiting
    lease_room = [shard for shard in waiting if shard.has_lease_room]
    if use.has_room and lease_room and is_at_rate_limit(waiting):
        command = _command("topics update", topic, " --max-leases-per-second N")
        return Cause.RATE_LIMIT, f"{_rate_limit(topic)} holds tasks back; raise it with {command}"
    if (
        use.has_room
        and not lease_room
        and any(shard.has_rate_room for shard in waiting)
        and (use.slots is None or use.slots > sum(shard.max_leased for shard in waiting))
    ):
        command = _command("topics update", topic, " --max-leased N")
        return Cause.LEASE_LIMIT, f"{_lease_limit(topic)} holds tasks back; raise it with {command}"
    if (use.is_full or use.has_filled_up) and any(shard.has_rate_room for shard in lease_room):
        total = f"{_counted(use.slots, 'slot')} on " if use.slots else ""
        others = f", {use.elsewhere:,} in use for other topics" if use.elsewhere else ""
        return Cause.SLOTS_BUSY, (
            f"all slots are busy ({total}{_counted(len(use.active), 'worker')}{others}); add "
            "workers or slots, or look for stuck tasks"
        )
    return None


def _facts(seen: _Evidence, about_workers: str) -> tuple[Cause, str]:
    """Return the measurements without advice, because no single change is sure to help."""
    topic, cause = seen.topic, Cause.UNKNOWN
    facts = [about_workers, f"the topic has {_counted(seen.latest.stats.counts.leased, 'lease')}"]
    if seen.is_at_lease_limit:
        cause, facts = Cause.LEASE_LIMIT, [f"{_lease_limit(topic)} is used up", about_workers]
    elif topic.settings.max_leased:
        facts[-1] += f" under {_lease_limit(topic)}"
    if topic.settings.max_leases_per_second:
        state = "was reached just now" if is_at_rate_limit(seen.waiting) else "applies"
        facts.append(f"{_rate_limit(topic)} {state}")
    if seen.is_moving:
        facts.append("workers are taking tasks")
    return cause, f"{', '.join(facts[:-1])}, and {facts[-1]}"


def _reports(use: SlotUse) -> str:
    if use.slots is None:
        return "a worker does not state its slots"
    workers = _counted(len(use.active), "worker")
    return f"{workers} last reported {use.busy:,} of {_counted(use.slots, 'slot')} busy"


def _absent_workers(seen: _Evidence, workers: WorkerList) -> tuple[Cause, str]:
    """Return the cause if no listed worker takes tasks."""
    held = sum(max(each.busy_slots or 0, len(each.tasks)) for each in workers.workers)
    if seen.is_moving or seen.latest.stats.counts.leased > held or workers.truncated:
        return Cause.UNKNOWN, (
            f"no worker is listed as running, but one may have just started{_leases(seen)}"
        )
    if workers.live:
        text = "no worker is taking tasks, as all are stopping; start a worker"
    else:
        last = f" (the last was seen {_silence(workers)} ago)" if workers.workers else ""
        text = f"no worker is connected{last}; start a worker for this topic"
    if seen.is_at_lease_limit:
        text += (
            f". The new worker has to wait for a lease to end, because {_lease_limit(seen.topic)} "
            f"is used up{_leases(seen)}"
        )
    return Cause.NO_WORKER, text


def _leases(seen: _Evidence) -> str:
    """Return the number of leases and their next expiry in parentheses; nothing without leases."""
    stats = seen.latest.stats
    left = [
        shard.next_lease_expire_time - shard.receipt.store_time
        for shard in stats.shards
        if shard.next_lease_expire_time and shard.receipt.store_time
    ]
    if not left:
        return ""
    expiry = _span(max(min(left), timedelta(seconds=1)))
    return f" ({_counted(stats.counts.leased, 'lease')}, next expiry in {expiry})"


def _lease_limit(topic: Topic) -> str:
    return f"the lease limit of {topic.settings.max_leased:,} at a time{_split(topic)}"


def _rate_limit(topic: Topic) -> str:
    return f"the rate limit of {topic.settings.max_leases_per_second:,} per second{_split(topic)}"


def _split(topic: Topic) -> str:
    return f" (divided among {topic.shards} shards)" if topic.shards > 1 else ""


def _command(name: str, topic: Topic, flags: str = "") -> str:
    is_like_flag = topic.name.startswith("-")
    arguments = f"{flags} -- {topic.name}" if is_like_flag else f" {topic.name}{flags}"
    return f"`ddq {name}{arguments}`"


def _silence(workers: WorkerList) -> str:
    return _span(workers.list_time - max(worker.last_seen_time for worker in workers.workers))


def _span(span: timedelta) -> str:
    return span_text(timedelta(seconds=whole) if (whole := round(span.total_seconds())) else span)


def _counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def _detail(error: DdqError | None) -> str:
    return f" ({error.message})" if error else ""
