"""The options ``at_most_once`` and ``retry_on`` of a task function."""

import dataclasses
from collections.abc import Collection
from typing import TypeAlias

from ddq.client import RetryPolicy
from ddq.client.codec.arguments import wrong_type
from ddq.worker import DeadLetter, Job

RetryOn: TypeAlias = type[BaseException] | Collection[type[BaseException]]


@dataclasses.dataclass(frozen=True, slots=True)
class RetryRule:
    """Limits the retries of one function, beyond its retry policy."""

    at_most_once: bool
    retry_on: tuple[type[BaseException], ...] | None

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

    def begin(self, job: Job) -> bool:
        """Return whether the function may start. Call this immediately before the function."""
        if self.at_most_once:
            # In this order: the worker asks for a stop first, and then decides on a release.
            job.forbids_retry = job.has_started = True
            if job.is_lost:
                job.forbids_retry = job.has_started = False
                return False
        return True


def retry_rule(
    at_most_once: bool, retry_on: RetryOn | None, policy: RetryPolicy | None
) -> RetryRule | None:
    """Return the rule of a function with these options, or raise TypeError or ValueError."""
    if not isinstance(at_most_once, bool):
        raise wrong_type("at_most_once", at_most_once, "True or False")
    if retry_on is None and not at_most_once:
        return None
    classes = None if retry_on is None else _classes(retry_on)
    if at_most_once and classes:
        raise ValueError("at_most_once=True allows no retry; remove it or retry_on")
    if at_most_once and isinstance(policy, RetryPolicy) and (policy.max_attempts or 1) > 1:
        raise ValueError(
            "at_most_once=True allows one attempt; remove it or the max_attempts of retry_policy"
        )
    return RetryRule(at_most_once, classes)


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
