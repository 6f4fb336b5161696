"""Keeps a cancel that waited for its topic away from tasks that were enqueued long after it.

A restore may bring back the task of such a cancel, and a restored topic keeps its creation time. A
topic that was created after the cancel has only newer tasks.
"""

from collections.abc import Sequence

from ddq import errors
from ddq.client import Client
from ddq.deferred.requests import Request

MARK = "waits for its topic: "
"""Begins the error of a waiting cancel that has once found its topic missing."""


async def withheld(
    client: Client, requests: Sequence[Request], timeout_s: float
) -> dict[int, errors.DdqError]:
    """Return by position the outcome of each request of one topic that must not be sent."""
    times_ms = {
        at: each.topic_before_ms
        for at, each in enumerate(requests)
        if each.topic_before_ms and each.task is None
    }
    if not times_ms:
        return {}
    try:
        topic = await client.get_topic(requests[0].topic, timeout_s=timeout_s)
    except errors.PermissionDenied:
        text = (
            "the topic was missing, and the worker's token may not read whether it was restored; "
            "retry this cancel after a restore, and otherwise delete it"
        )
        return dict.fromkeys(times_ms, errors.FailedPrecondition(text))
    except errors.DdqError as error:
        return dict.fromkeys(times_ms, error)
    created_ms = topic.create_time.timestamp() * 1_000 if topic.create_time else 0
    late = errors.TaskNotFound("the topic is newer than the cancel")
    return {at: late for at, before_ms in times_ms.items() if created_ms >= before_ms}
