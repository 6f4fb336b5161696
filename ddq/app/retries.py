"""The limits of a task function that its worker applies, and not the store."""

import dataclasses
from collections.abc import Collection
from datetime import UTC, datetime, timedelta
from typing import TypeAlias

from ddq.client import RetryPolicy
from ddq.client.codec.arguments import wrong_type
from ddq.worker.job import DeadLetter, Job, KnownFailure

RetryOn: TypeAlias = type[BaseException] | Collection[type[BaseException]]


@dataclasses.dataclass(frozen=True, slots=True)
class RetryRule:
    """Limits the attempts of one function, beyond what a call has stored.

    Attributes:
        max_attempts, expire_after: hold for a call that states none, unless it was redriven.
    """

    at_most_once: bool
    retry_on: tuple[type[BaseException], ...] | None
    max_attempts: int | None = None
    expire_after: timedelta | None = None

    def stored(self, policy: RetryPolicy | None) -> RetryPolicy | None:
        """Return the policy to enqueue a call with. Only the store sees a worker's crash."""
        if not self.at_most_once or not isinstance(policy, RetryPolicy | None):
            return policy
        return dataclasses.replace(policy or RetryPolicy(), max_attempts=1)

    def apply(self, job: Job) -> None:
        """Apply the rule to a delivered call, or raise DeadLetter if the call must not run."""
        job.retried_errors = self.retry_on
        job.has_started = not self.at_most_once
        # A call from an earlier deploy or from another language may have more attempts.
        if self.at_most_once and job.attempt > 1:
            raise DeadLetter(
                f"not run again, because the function has at_most_once=True: {job.last_error}"
            )
        lease = job.lease
        attempts = self.max_attempts if self.max_attempts and lease.has_topic_attempts else None
        grace = self.expire_after if self.expire_after and lease.deadline is None else None
        if (attempts or grace) and job.failed_run is None and lease.task.run == 1:
            job.max_attempts = attempts
            check_attempts(job)
            check_deadline(job, lease.task.first_due_time or lease.task.due_time, grace)

    def begin(self, job: Job) -> bool:
        """Return whether the function may start. Call this immediately before the function."""
        if self.at_most_once:
            # In this order: the worker asks for a stop first, and then decides on a release.
            job.forbids_retry = job.has_started = True
            if job.is_lost:
                job.forbids_retry = job.has_started = False
                return False
        return True


def leased_at(job: Job) -> datetime:
    """Return when the attempt was leased, by the store's clock."""
    return job.lease.receipt.store_time or datetime.now(UTC)


def check_attempts(job: Job) -> None:
    """Raise DeadLetter if the store has delivered more attempts than ``job.max_attempts``."""
    if job.max_attempts is not None and job.attempt > job.max_attempts:
        # Only an expired lease ends an attempt without a call of the error hook.
        has_crashed = job.last_error == f"the lease of attempt {job.attempt - 1} expired"
        raise (DeadLetter if has_crashed else KnownFailure)(job.last_error)


def check_deadline(job: Job, due: datetime | None, expire_after: timedelta | None) -> None:
    """Raise DeadLetter if it is too late for a task that was first due at this time."""
    task = job.lease.task
    if task.first_due_time and job.attempt == 1 and not task.snoozes:
        due = task.due_time  # a reschedule moves the deadline
    if due and expire_after and leased_at(job) >= due + expire_after:
        failure = f"; last failure: {job.last_error}" if job.last_error else ""
        raise DeadLetter(f"expired{failure}")


def retry_rule(
    at_most_once: bool,
    retry_on: RetryOn | None,
    policy: RetryPolicy | None,
    expire_after: timedelta | None,
) -> RetryRule | None:
    """Return the rule of a function with these options, or raise TypeError or ValueError."""
    if not isinstance(at_most_once, bool):
        raise wrong_type("at_most_once", at_most_once, "True or False")
    attempts = policy.max_attempts if isinstance(policy, RetryPolicy) else None
    if retry_on is None and not (at_most_once or attempts or expire_after):
        return None
    classes = None if retry_on is None else _classes(retry_on)
    if at_most_once and classes:
        raise ValueError("at_most_once=True allows no retry; remove it or retry_on")
    if at_most_once and (attempts or 1) > 1:
        raise ValueError(
            "at_most_once=True allows one attempt; remove it or the max_attempts of retry_policy"
        )
    return RetryRule(at_most_once, classes, attempts, expire_after)


def _classes(retry_on: RetryOn) -> tuple[type[BaseException], ...]:
    given = tuple(retry_on) if isinstance(retry_on, tuple | list | set | frozenset) else (retry_on,)
    classes = []
    for each in given:
        if not (isinstance(each, type) and issubclass(each, BaseException)):
            raise TypeError(
                f"retry_on has {each!r}; give exception classes, such as "
                "retry_on=(ConnectionError, TimeoutError)"
            )
        classes.append(each)
    return tuple(classes)
