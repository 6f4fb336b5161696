"""RPCs that have a single and a batch form: building their requests and reading their replies."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate
from typing import Any, Generic, TypeVar

from google.protobuf.timestamp_pb2 import Timestamp

from ddq.client.codec.batch import Item, ack_items, enqueued_values
from ddq.client.rpc.methods import Rpc
from ddq.client.rpc.status import Failure, failure_of_status
from ddq.client.types import Enqueued, LeaseRef
from ddq.config import LIMITS
from ddq.errors import DdqError, OptionIgnored
from ddq.serialized import serialized
from ddq.task_options import OPTION_NAMES
from ddq.v1 import delay_queue_service_pb2 as pb

V = TypeVar("V")

BODY_MAX_BYTES = 1_000_000
"""Limit for the items of a batch, and for all requests of a stream together. With their framing
they stay below 1 MiB, nginx's default client_max_body_size."""


class ItemRpc(Generic[V]):
    """Both forms of an RPC, such as Ack and BatchAck.

    Args:
        convert: makes the caller's value from a result and its receipt.
    """

    def __init__(self, rpc: Rpc, convert: Callable[[Any, Any], V]) -> None:
        self.rpc = rpc
        self.convert = convert
        self.item = getattr(pb, f"Batch{rpc.name}Item")
        self._single = getattr(pb, f"{rpc.name}Request")
        self._batch = getattr(pb, f"Batch{rpc.name}Request")

    def request(self, item: Item[Any], not_after: Timestamp) -> Any:
        """Build the request for one item."""
        message = item.message
        if type(message) is bytes:
            message = self._batch.FromString(message).items[0]
        fields = {field.name: value for field, value in message.ListFields()}
        if item.request_id:
            fields["request_id"] = item.request_id
        return self._single(topic=item.topic, not_after=not_after, **fields)

    def batch_request(
        self, items: Sequence[Any], not_after: Timestamp, request_id: str | None
    ) -> Any:
        """Build the request for items of one topic."""
        head = self._batch(topic=items[0].topic, not_after=not_after)
        if request_id:
            head.request_id = request_id
        return serialized(self._batch, head.SerializeToString() + self.encode(items))

    def encode(self, items: Sequence[Any]) -> bytes:
        """Serialize the ``items`` field of a batch request."""
        return bytes(self._batch(items=[item.message for item in items]).SerializeToString())

    def outcomes(self, reply: Any) -> Sequence[V | Failure]:
        """Return the value or the failure of each item in a batch reply."""
        return [
            failure_of_status(each.status)
            if each.status.code
            else self.convert(each.result, each.receipt)
            for each in reply.results
        ]

    def verified(
        self, items: Sequence[Any], reply: Any, outcomes: Sequence[V | Failure]
    ) -> Sequence[V | Failure]:
        """Return the outcomes, with a failure for each that the reply shows to be wrong."""
        del items, reply
        return outcomes


class EnqueueRpc(ItemRpc[Enqueued]):
    """Enqueue and BatchEnqueue, whose items are serialized already."""

    def encode(self, items: Sequence[Item[bytes]]) -> bytes:
        """See ItemRpc.encode."""
        return b"".join([item.message for item in items])

    def outcomes(self, reply: Any) -> Sequence[Enqueued | Failure]:
        """See ItemRpc.outcomes."""
        return [
            value or failure_of_status(reply.results[position].status)
            for position, value in enumerate(enqueued_values(reply))
        ]

    def verified(
        self, items: Sequence[Item[bytes]], reply: Any, outcomes: Sequence[Enqueued | Failure]
    ) -> Sequence[Enqueued | Failure]:
        """Fail each task that the server has accepted without one of its options."""
        known = reply.known_options
        unknown = [name for name in OPTION_NAMES if name not in known]
        if not unknown:
            return outcomes
        checked = list(outcomes)
        for at, sent in enumerate(self._batch.FromString(self.encode(items)).items):
            ignored = " and ".join(filter(sent.task.HasField, unknown))
            if ignored and not isinstance(checked[at], Failure):
                topic, task_id = items[at].topic, items[at].id
                error = OptionIgnored(
                    f"{topic}/{task_id} was enqueued without its {ignored}, which the server does "
                    "not support; cancel the task if it must not run like that, and upgrade the "
                    "servers",
                    metadata={"topic": topic, "id": task_id},
                )
                # Definite: the outcome is known, and the retrier is to pass this error on.
                checked[at] = Failure(error, definite=True, repeatable=False)
        return checked


class AckAllRpc(ItemRpc[Any]):
    """BatchAck with leases as items. It leaves results unconverted, since few are ever read."""

    def encode(self, items: Sequence[LeaseRef]) -> bytes:
        """See ItemRpc.encode."""
        return ack_items(items)

    def outcomes(self, reply: Any) -> Sequence[Any]:
        """See ItemRpc.outcomes."""
        return [
            failure_of_status(each.status) if each.status.code else each for each in reply.results
        ]


def split(items: Sequence[Item[Any]], *, ids_may_recur: bool = False) -> list[list[list[int]]]:
    """Return the positions of the items for each topic, in batches that a server accepts.

    Args:
        ids_may_recur: put each further item of an id into a later batch. A server rejects a batch
            that has an id twice, and a worker may hold an old and a new lease of one id.
    """
    by_topic: defaultdict[str, list[int]] = defaultdict(list)
    for position, item in enumerate(items):
        by_topic[item.topic].append(position)

    def batches(positions: list[int]) -> Iterator[list[int]]:
        totals = [0, *accumulate([items[position].size_bytes for position in positions])]
        start = 0
        while start < len(positions):
            fitting = bisect_right(totals, totals[start] + BODY_MAX_BYTES) - 1
            end = min(max(fitting, start + 1), start + LIMITS.batch_max_items)
            yield positions[start:end]
            start = end

    def rounds(positions: list[int]) -> Iterable[list[int]]:
        if not ids_may_recur:
            return [positions]
        counts: defaultdict[str, int] = defaultdict(int)
        found: defaultdict[int, list[int]] = defaultdict(list)
        for position in positions:
            task_id = items[position].id
            found[counts[task_id]].append(position)
            counts[task_id] += 1
        return found.values()

    return [
        [batch for some in rounds(positions) for batch in batches(some)]
        for positions in by_topic.values()
    ]


def raise_shared_error(outcomes: Sequence[object]) -> None:
    """Raise the first outcome if all are errors of one type.

    Otherwise the error of one request would deny what another one may have done.
    """
    if len({*map(type, outcomes)}) == 1 and isinstance(error := outcomes[0], DdqError):
        raise error from error.__cause__
