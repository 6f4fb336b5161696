"""Topics, their settings and statistics as messages, and back; see convert.py."""

from __future__ import annotations

from google.protobuf.message import Message

from ddq.client import topic_types
from ddq.client.codec import tasks as convert
from ddq.client.codec.arguments import wrong_type
from ddq.task import Durability, FullKey, TaskState
from ddq.v1 import delay_queue_admin_service_pb2 as admin_pb
from ddq.v1 import task_pb2, topic_pb2


def topic_settings(settings: topic_types.TopicSettings | None) -> topic_pb2.TopicSettings:
    """Encode the settings that are not None.

    Raises:
        TypeError: they are not TopicSettings.
    """
    message = topic_pb2.TopicSettings()
    if settings is None:
        return message
    if not isinstance(settings, topic_types.TopicSettings):
        raise wrong_type("settings", settings, "TopicSettings")
    convert.put_retry_policy(message.default_retry_policy, settings.default_retry_policy)
    convert.put_duration(
        "settings.default_lease_duration",
        message.default_lease_duration,
        settings.default_lease_duration,
    )
    convert.put_duration(
        "settings.tombstone_retention", message.tombstone_retention, settings.tombstone_retention
    )
    convert.put_duration("settings.max_run", message.max_run, settings.max_run)
    convert.put_duration("settings.dead_retention", message.dead_retention, settings.dead_retention)
    if settings.max_bytes is not None:
        message.max_bytes = convert.uint("settings.max_bytes", settings.max_bytes)
    if settings.max_leased is not None:
        message.max_leased = convert.uint("settings.max_leased", settings.max_leased)
    if settings.max_leases_per_second is not None:
        message.max_leases_per_second = convert.uint(
            "settings.max_leases_per_second", settings.max_leases_per_second
        )
    if settings.max_tasks is not None:
        message.max_tasks = convert.uint("settings.max_tasks", settings.max_tasks)
    if settings.durability is not None:
        message.durability = task_pb2.Durability.ValueType(settings.durability)
    if settings.fsync is not None:
        message.fsync = settings.fsync
    if settings.journal is not None:
        message.journal = settings.journal
    if settings.journal_max_entries is not None:
        message.journal_max_entries = convert.uint(
            "settings.journal_max_entries", settings.journal_max_entries
        )
    return message


def set_paths(message: Message, prefix: str = "") -> list[str]:
    """List the field mask paths of all set fields. Naming a whole retry policy would reset its
    unset fields."""
    paths = []
    for field, value in message.ListFields():
        path = prefix + field.name
        if isinstance(value, task_pb2.RetryPolicy):
            paths += set_paths(value, f"{path}.")
        else:
            paths.append(path)
    return paths


def topic(message: topic_pb2.Topic) -> topic_types.Topic:
    """Decode a topic and its settings."""
    settings = message.settings
    return topic_types.Topic(
        name=message.name,
        uid=message.uid,
        shards=message.shards,
        settings=topic_types.TopicSettings(
            default_retry_policy=convert.retry_policy(settings.default_retry_policy),
            default_lease_duration=convert.span(settings, "default_lease_duration"),
            max_tasks=settings.max_tasks if settings.HasField("max_tasks") else None,
            tombstone_retention=convert.span(settings, "tombstone_retention"),
            durability=convert.enum(Durability, settings.durability)
            if settings.durability
            else None,
            journal=settings.journal if settings.HasField("journal") else None,
            journal_max_entries=(
                settings.journal_max_entries if settings.HasField("journal_max_entries") else None
            ),
            max_run=convert.span(settings, "max_run"),
            dead_retention=convert.span(settings, "dead_retention"),
            fsync=settings.fsync if settings.HasField("fsync") else None,
            max_bytes=settings.max_bytes if settings.HasField("max_bytes") else None,
            max_leased=settings.max_leased if settings.HasField("max_leased") else None,
            max_leases_per_second=(
                settings.max_leases_per_second
                if settings.HasField("max_leases_per_second")
                else None
            ),
        ),
        paused=message.paused,
        deleting=message.state == topic_pb2.TOPIC_STATE_DELETING,
        revision=message.revision,
        create_time=convert.time(message, "create_time"),
    )


def counts(message: admin_pb.TaskCounts) -> topic_types.TaskCounts:
    """Decode the task counts of a topic or shard."""
    return topic_types.TaskCounts(
        enqueued=message.enqueued,
        scheduled=message.scheduled,
        ready=message.ready,
        leased=message.leased,
        dead=message.dead,
        succeeded=message.succeeded,
        cancelled=message.cancelled,
        purged=message.purged,
        set_aside=message.set_aside,
    )


def events(message: admin_pb.TaskEvents) -> topic_types.TaskEvents:
    """Decode the event counters of a topic or shard."""
    return topic_types.TaskEvents(
        failed_attempts=message.failed_attempts,
        dead_lettered=message.dead_lettered,
        expired_tasks=message.expired_tasks,
        retention_purged=message.retention_purged,
    )


def topic_stats(message: admin_pb.GetTopicStatsResponse) -> topic_types.TopicStats:
    """Decode a topic's statistics."""
    return topic_types.TopicStats(
        counts=counts(message.counts),
        events=events(message.events),
        shards=tuple(
            topic_types.ShardStats(
                shard=shard.shard,
                counts=counts(shard.counts),
                tombstones=shard.tombstones,
                stray_entries=shard.stray_entries,
                next_due_time=convert.time(shard, "next_due_time"),
                next_lease_expire_time=convert.time(shard, "next_lease_expire_time"),
                oldest_ready_age=convert.span(shard, "oldest_ready_age"),
                leader_epoch=shard.leader_epoch,
                receipt=convert.receipt(shard.receipt),
                leader_id=shard.leader_id,
                leader_expire_time=convert.time(shard, "leader_expire_time"),
                deliveries_limited=shard.deliveries_limited,
                waiting_for_key=shard.waiting_for_key,
                full_keys=tuple(
                    FullKey(full.key, full.key_limit, full.slots_taken, full.waiting)
                    for full in shard.full_keys
                ),
                events=events(shard.events),
            )
            for shard in message.shards
        ),
    )


def transition(message: admin_pb.Transition) -> topic_types.Transition:
    """Decode a journal entry."""
    return topic_types.Transition(
        operation=message.operation,
        from_state=convert.enum(TaskState, message.from_state) if message.from_state else None,
        to_state=convert.enum(TaskState, message.to_state) if message.to_state else None,
        time=convert.time(message, "time"),
        due_time=convert.time(message, "due_time"),
        revision=message.revision,
        incarnation=message.incarnation,
        promotion=message.promotion,
        attempt=message.attempt,
        run=message.run,
        leader_epoch=message.leader_epoch,
        leader_id=message.leader_id,
    )


def store_status(message: admin_pb.GetStoreStatusResponse) -> topic_types.StoreStatus:
    """Decode one server process's view of the store."""
    return topic_types.StoreStatus(
        topology=message.topology,
        masters=tuple(
            topic_types.StoreMaster(
                address=master.address,
                replicas=tuple(
                    topic_types.StoreReplica(replica.address, replica.online)
                    for replica in master.replicas
                ),
                error=master.error,
                used_memory_bytes=master.used_memory_bytes,
                max_memory_bytes=master.max_memory_bytes,
            )
            for master in message.masters
        ),
        connections=tuple(
            topic_types.StoreConnection(
                address=each.address,
                durability=convert.enum(Durability, each.durability),
                fsync=each.fsync,
                unconfirmed_replies=each.unconfirmed_replies,
                broken_because=each.broken_because,
            )
            for each in message.connections
        ),
        sick_nodes=tuple(
            topic_types.StoreSickNode(each.address, each.cause, each.description, each.remedy)
            for each in message.sick_nodes
        ),
        data_nodes=message.data_nodes,
        error=message.error,
        next_page_token=message.next_page_token,
    )
