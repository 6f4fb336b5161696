"""Raise at a middleware's ``yield`` if the handler returned, but its task will not be acked.

The middleware would otherwise commit work that the next attempt repeats.
"""

import functools
import logging
from collections.abc import Callable, Sequence

from ddq.worker.job import AttemptStopped, Job
from ddq.worker.middleware import Middleware

log = logging.getLogger("ddq.worker")


def with_rollback(
    middleware: Sequence[Middleware], has_uncommitted: Callable[[], bool] | None = None
) -> tuple[Middleware, ...]:
    """Put a check inside each middleware, since an inner middleware may swallow the exception.

    Args:
        has_uncommitted: returns whether the middleware has work to roll back. If it has none, an
            attempt that has outlasted its lease continues, because the server may accept its ack.
    """
    check = functools.partial(_RaiseUnlessAcked, has_uncommitted=has_uncommitted)
    checked = [layer for each in middleware for layer in (each, check)]
    return (_CatchStop, *checked) if checked else ()


class _Layer:
    def __init__(self, job: Job) -> None:
        self._job = job

    def __enter__(self) -> None:
        pass


class _RaiseUnlessAcked(_Layer):
    def __init__(self, job: Job, has_uncommitted: Callable[[], bool] | None) -> None:
        self._job, self._has_uncommitted = job, has_uncommitted

    def _acks_late(self) -> bool:
        if self._has_uncommitted is None or self._job.saw_stop or self._job.was_reported_early:
            return False
        return not self._has_uncommitted()

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        job = self._job
        if error is not None:
            return
        if job.failure is not None:
            raise job.failure
        if not (job.can_succeed() or self._acks_late()):
            job.saw_stop = True
            raise AttemptStopped(f"this attempt of {job.topic}/{job.id} will not be acknowledged")


class _CatchStop(_Layer):
    """Makes the attempt end as a stopped attempt, and not as a failure."""

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> bool:
        if not isinstance(error, Exception):
            return False
        if isinstance(error.__context__, AttemptStopped):
            # Middleware that turns every exception into a DeadLetter must not kill a stopped task.
            log.warning(
                "middleware raised %(error)r for the stopped attempt of %(topic)s/%(task)s; the "
                "error is ignored",
                {"error": error, "topic": self._job.topic, "task": self._job.id},
            )
            return True
        return isinstance(error, AttemptStopped)
