"""What the transport must know about the Celery worker that this process belongs to."""

import math
import mmap
from typing import Any

from celery import signals

_worker: Any = None
_stop: Any = None
"""One byte, shared with the pool's processes, which is set when the worker begins to stop."""


def watch(worker: Any) -> None:
    """Make ``worker`` the worker of this process. Call this before its pool forks."""
    global _worker, _stop
    _worker, _stop = worker, mmap.mmap(-1, 1)
    if worker.app.conf.worker_soft_shutdown_timeout:
        wait = worker.wait_for_soft_shutdown

        # Celery sends worker_shutting_down only after this wait, when it has killed its tasks.
        def announce_and_wait() -> None:
            _note_stop()
            wait()

        worker.wait_for_soft_shutdown = announce_and_wait


@signals.worker_shutting_down.connect  # type: ignore[untyped-decorator]
def _note_stop(**_: object) -> None:
    if _stop is not None:
        _stop[0] = 1


def is_stopping() -> bool:
    """Return whether the worker has begun to stop."""
    if _worker is None:
        return False
    # A cold stop of a pool that cannot kill its tasks sends no signal. The exit status may be 0.
    statuses = _worker.state.should_stop, _worker.state.should_terminate
    return bool(_stop[0]) or any(each is not None and each is not False for each in statuses)


def is_solo() -> bool:
    """Return whether tasks run in the worker's event loop."""
    from celery.concurrency.solo import TaskPool  # noqa: PLC0415 - a publisher needs no pool

    return _worker is not None and isinstance(_worker.pool, TaskPool)


def is_gated(channel: object) -> bool:
    """Return whether a channel's messages are the worker's tasks, and pass the start gate."""
    # A pool's process that is not forked has no gate.
    if _worker is None or getattr(_worker, "pool_start_method", "fork") != "fork":
        return False
    consumer = getattr(getattr(_worker, "consumer", None), "task_consumer", None)
    return consumer is not None and consumer.channel is channel


def leaves_ack_to_gate(delivery_tag: str) -> bool:
    """Return whether this is the ack of a task that the gate will turn away because of a stop.

    Only gevent and eventlet still send such an ack before the task has reached the gate.
    """
    return (
        is_stopping()
        and getattr(_worker.pool, "is_green", False)
        and any(
            each.message.delivery_tag == delivery_tag
            and not each.task.acks_late
            and getattr(each.task.before_start, "is_gated", False)
            for each in _worker.state.active_requests
        )
    )


def time_limit_s(task: Any) -> float:
    """Return the first time limit that a running task would reach, or infinity."""
    hard_s, soft_s = task.request.timelimit or (None, None)
    limits_s = (
        hard_s or task.time_limit or getattr(_worker, "time_limit", None),
        soft_s or task.soft_time_limit or getattr(_worker, "soft_time_limit", None),
    )
    return float(min(filter(None, limits_s), default=math.inf))
