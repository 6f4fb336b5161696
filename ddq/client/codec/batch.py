"""The codecs that run for each lease of a batch."""

from __future__ import annotations

from collections.abc import Sequence

from ddq.client.codec import tasks as convert
from ddq.client.types import Lease, LeaseRef
from ddq.v1 import delay_queue_service_pb2 as pb

HEADER_BYTES = 4
"""What a header counts beside its key and its value."""


def leases_of_reply(
    reply: pb.RetrieveResponse | pb.StreamRetrieveResponse,
) -> tuple[list[Lease], int]:
    """Decode the leases in a reply.

    Returns:
        The leases, most fields of which are read when they are asked for, and the bytes of their
        payloads and headers, as the server counts them.
    """
    size_bytes = 0
    for message in reply.tasks:
        task = message.task
        size_bytes += task.payload_size_bytes
        for key, value in task.headers.items():
            size_bytes += len(key.encode()) + len(value.encode()) + HEADER_BYTES
    return [convert.lease(message) for message in reply.tasks], size_bytes


def ack_items(leases: Sequence[LeaseRef]) -> bytes:
    """Serialize the ``items`` field of a BatchAckRequest."""
    request = pb.BatchAckRequest()
    add = request.items.add
    for lease in leases:
        add(id=lease.id, lease_token=lease.token)
    return request.SerializeToString()
