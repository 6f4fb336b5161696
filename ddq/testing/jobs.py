"""Build a Job without a queue."""

import time
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Unpack

from ddq.base.task_options import TaskOptions
from ddq.client import Lease, Receipt, RetryPolicy, Task, TaskState
from ddq.config import DEFAULTS
from ddq.worker import Job


def make_job(
    payload: bytes = b"",
    *,
    topic: str = "test",
    task_id: str = "test",
    headers: Mapping[str, str] | None = None,
    attempt: int = 1,
    max_attempts: int | None = None,
    snoozes: int = 0,
    last_error: str = "",
    due: datetime | None = None,
    **options: Unpack[TaskOptions],
) -> Job:
    """Build a Job for calling a handler without a queue. ``job.lose()`` simulates a lost lease.

    Args:
        max_attempts: set it to ``attempt`` to make ``job.is_last_attempt`` true.
    """
    if not isinstance(payload, bytes):
        raise TypeError(f"payload is of type {type(payload).__name__}; give bytes")
    now, remaining = datetime.now(UTC), timedelta(milliseconds=DEFAULTS.lease_ms)
    expire_after = options.get("expire_after")
    task = Task(
        topic=topic,
        id=task_id,
        state=TaskState.LEASED,
        payload=payload,
        headers=dict(headers or {}),
        revision=1,
        incarnation=1,
        promotion=1,
        attempt=attempt,
        run=1,
        create_time=now,
        due_time=due or now,
        update_time=now,
        lease_expire_time=now + remaining,
        retry_policy=None if max_attempts is None else RetryPolicy(max_attempts),
        last_error=last_error,
        payload_size_bytes=len(payload),
        snoozes=snoozes,
        deadline=(due or now) + expire_after if expire_after else None,
        **options,
    )
    lease = Lease(topic, task_id, b"", task, now + remaining, remaining, Receipt(None, 0, b"", now))
    return Job(lease, time.monotonic() + remaining.total_seconds())
