"""Decodes the leases of a reply, and encodes their acks. Both run for every task."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta

from ddq.client.codec import tasks as convert
from ddq.client.types import Lease, LeaseRef
from ddq.v1 import delay_queue_service_pb2 as pb

HEADER_BYTES = 4
"""The server counts this many bytes for each header, in addition to its key and value."""


def leases_of_reply(
    reply: pb.RetrieveResponse | pb.StreamRetrieveResponse,
) -> tuple[list[Lease], int]:
    """Decode the leases in a reply. Each decodes its ``task`` on first use.

    Returns:
        The leases, and the size of their payloads and headers as the server counts it.
    """
    leases: list[Lease] = []
    size_bytes, script_run, shared = 0, None, {}
    put = object.__setattr__  # a Lease is frozen
    for message in reply.tasks:
        task = message.task
        if (origin := (task.topic, message.receipt, message.lease_remaining)) != script_run:
            script_run, shared = origin, _shared_fields(message)
        headers = dict(task.headers) if task.headers else {}
        size_bytes += task.payload_size_bytes
        for key, value in headers.items():
            size_bytes += len(key.encode()) + len(value.encode()) + HEADER_BYTES
        own = {
            "has_topic_attempts": message.has_topic_attempts,
            "_message": task,
            "_headers": headers,
            "_due_time": convert.time(task, "due_time"),
            "_deadline": convert.time(task, "deadline"),
        }
        lease = object.__new__(Lease)
        put(lease, "topic", origin[0])
        put(lease, "id", task.id)
        put(lease, "token", message.lease_token)
        put(lease, "__dict__", shared | own)
        leases.append(lease)
    return leases, size_bytes


def _shared_fields(message: pb.LeasedTask) -> dict[str, object]:
    """Decode the fields that are equal in all leases from one script run."""
    return {
        "expire_time": convert.time(message, "lease_expire_time"),
        "remaining": convert.span(message, "lease_remaining") or timedelta(0),
        "receipt": convert.receipt(message.receipt),
        "max_run": convert.span(message, "max_run"),
        "_decode": convert.task,
        "_has_delivery_limits": (
            message.has_delivery_limits if message.HasField("has_delivery_limits") else None
        ),
        "topic_max_attempts": (
            message.topic_max_attempts if message.HasField("topic_max_attempts") else None
        ),
    }


def ack_items(leases: Sequence[LeaseRef]) -> bytes:
    """Serialize the ``items`` field of a BatchAckRequest."""
    request = pb.BatchAckRequest()
    add = request.items.add
    for lease in leases:
        add(id=lease.id, lease_token=lease.token)
    return request.SerializeToString()
