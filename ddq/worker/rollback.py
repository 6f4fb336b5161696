"""Raise at a middleware's ``yield`` if the handler returned, but its task will not be acked.

The middleware would otherwise commit work that the next attempt repeats.
"""

import logging
from collections.abc import Sequence

from ddq.worker.job import AttemptStopped, Job
from ddq.worker.middleware import Middleware

log = logging.getLogger("ddq.worker")


def with_rollback(middleware: Sequence[Middleware]) -> tuple[Middleware, ...]:
    """Put a check inside each middleware, since an inner middleware may swallow the exception."""
    checked = [layer for each in middleware for layer in (each, _RaiseUnlessAcked)]
    return (_CatchStop, *checked) if checked else ()


class _Layer:
    def __init__(self, job: Job) -> None:
        self._job = job

    def __enter__(self) -> None:
        pass


class _RaiseUnlessAcked(_Layer):
    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        job = self._job
        if error is not None:
            return
        if job.failure is not None:
            raise job.failure
        if not job.can_succeed():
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
