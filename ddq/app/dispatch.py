"""Find the function that a delivered task calls, and call it.

A call that does not fit this worker's code may come from a newer release, so it waits for another
worker. It is snoozed and not retried: five attempts would be used up 15 s into a rolling deploy.
"""

import contextlib
import inspect
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, TypedDict

from pydantic import TypeAdapter, ValidationError

from ddq.app.arguments.payload import Envelope, problems, read_envelope
from ddq.app.function import TaskFunction
from ddq.app.recurring import Series, skip
from ddq.app.retries import leased_at
from ddq.app.schedule import stamp
from ddq.app.series import SUFFIX, begin_run
from ddq.telemetry.logs import escaping_logger
from ddq.worker import DeadLetter, Job, Snooze
from ddq.worker.middleware import Middleware, with_middleware

log = escaping_logger(__name__)

WAIT_MAX = timedelta(hours=1)
DELAY_MIN, DELAY_MAX = timedelta(seconds=2), timedelta(minutes=1)
_WAITING = "; waits for another worker since "
"""The snooze reason ends with this text and a time, which the next worker reads."""
_REASON_MAX_CHARS = 400


class _WellFormed(TypedDict):
    arguments: dict[str, Any]


_WELL_FORMED = TypeAdapter(_WellFormed)


def name_in(envelope: Envelope) -> str:
    """Return the name under which the function of a call is registered."""
    name = envelope["function"]
    return name.removesuffix(SUFFIX) if "series" in envelope else name


def dispatch(
    functions: Mapping[str, TaskFunction[..., Any]],
    recurring: Mapping[str, Series],
    middleware: Sequence[Middleware],
    job: Job,
) -> Any:
    """Run a job's call, and return what the worker has to await, if anything."""
    payload = job.payload
    try:
        envelope = read_envelope(payload)
    except ValidationError as error:
        raise _malformed(error) from None
    name = name_in(envelope)
    task = functions.get(name)
    if "occurrence" in envelope:
        schedule, job.occurrence = recurring.get(name), envelope["occurrence"]
        if schedule is None or not schedule.includes(job.occurrence):
            _drop_after_waiting(job, name)
            return None
        if (skipping := skip(schedule, job.occurrence, job)) is not None:
            return skipping
        payload = schedule.call
    elif "series" in envelope:
        try:
            if not begin_run(job, task.retry_rule if task else None):
                return None
        except (KeyError, ValueError) as error:
            # Without its rule, the series could not go on after a failure.
            raise _waiting(job, f"cannot read the rule of this series: {error}") from None
    if task is None:
        raise misfit(job, f"unknown function {name!r}")
    try:
        args, kwargs = task.codec.decode_call(payload)
    except ValidationError as error:
        raise misfit(job, f"the arguments do not fit {name}: {problems(error)}") from None
    return _call(task, args, kwargs, middleware, job)


def _call(
    task: TaskFunction[..., Any],
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    middleware: Sequence[Middleware],
    job: Job,
) -> Any:
    results, rule = task.result_codec, task.retry_rule
    if rule is not None:
        rule.apply(job)
    if not middleware and results is None and not (rule and rule.at_most_once):
        return task.function(*args, **kwargs)

    def call(_: Job) -> Any:
        if rule is not None and not rule.begin(job):
            return None
        # Encoded inside the middleware, since the value may need its database session.
        returned = task.function(*args, **kwargs)
        return returned if results is None else results.keep(job, returned)

    async def call_async(job: Job) -> None:
        if (running := call(job)) is not None:
            await running

    is_async = inspect.iscoroutinefunction(task.function)
    return with_middleware(call_async if is_async else call, middleware)(job)


def _malformed(error: ValidationError) -> DeadLetter:
    return DeadLetter(f"cannot decode the payload as a function call: {problems(error)}")


def misfit(job: Job, reason: str) -> Exception:
    """Return what ends the attempt of a call that this worker cannot run."""
    try:
        _WELL_FORMED.validate_json(job.payload)
    except ValidationError as error:
        return _malformed(error)
    if _waited(job) >= WAIT_MAX:
        return DeadLetter(f"for an hour, no worker could run this call: {reason}")
    return _waiting(job, reason)


def _drop_after_waiting(job: Job, name: str) -> None:
    if _waited(job) < WAIT_MAX:
        raise _waiting(job, f"no schedule of {name!r} includes this task's time")
    log.warning(
        "%(topic)s/%(task)s: dropped this occurrence of a recurring task, "
        "because for an hour no worker had a schedule that includes it",
        {"topic": job.topic, "task": job.id},
    )


def _waited(job: Job) -> timedelta:
    """Return for how long no worker could run the call."""
    _, is_waiting, since = job.lease.task.snooze_reason.rpartition(_WAITING)
    with contextlib.suppress(TypeError, ValueError):
        if is_waiting:
            return leased_at(job) - datetime.fromisoformat(since)
    return timedelta(0)


def _waiting(job: Job, reason: str) -> Snooze:
    job.has_started, job.misfit = False, reason[:_REASON_MAX_CHARS]
    if not (waited := _waited(job)):
        log.warning(
            "this worker cannot run %(topic)s/%(task)s: %(reason)s; the task is postponed and "
            "left for another worker",
            {"topic": job.topic, "task": job.id, "reason": job.misfit},
        )
    delay = min(max(waited / 4, DELAY_MIN), DELAY_MAX)
    if waited < WAIT_MAX:
        delay = min(delay, WAIT_MAX - waited)
    return Snooze(delay, f"{job.misfit}{_WAITING}{stamp(leased_at(job) - waited)}")
