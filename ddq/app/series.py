"""A schedule that an application starts at run time: one task that runs again and again.

Its payload is a call of ``NAME@series`` with the key ``series``. A worker that knows no series
finds no such function, and leaves the task for another worker. The store must never make the task
dead, so it gets unlimited attempts and no deadline, and the worker applies both limits.

The payload never changes, so an equal call stays a duplicate. The task's first due time tells which
occurrence a run stands for.
"""

import dataclasses
import functools
import json
from datetime import UTC, datetime, timedelta
from typing import Any, NotRequired, TypedDict
from zoneinfo import ZoneInfo

from pydantic import AwareDatetime, TypeAdapter

from ddq.app.arguments.payload import call_prefix
from ddq.app.limits import check_name
from ddq.app.retries import RetryRule, check_attempts, check_deadline, leased_at
from ddq.app.schedule import Cron, Interval, latest, stamp
from ddq.client import NewTask, OnConflict, RetryPolicy
from ddq.config import DEFAULTS, LIMITS, UNLIMITED_ATTEMPTS
from ddq.worker.job import Job, KnownFailure, NextRun

SUFFIX = "@series"
OPTION_NAMES = ("cron", "timezone", "every")

_MILLISECOND = timedelta(milliseconds=1)
_HORIZON = LIMITS.delay_max_ms * _MILLISECOND - timedelta(days=1)
_JUST_NOW = timedelta(minutes=1)
"""A start such as ``datetime.now()`` has passed by the enqueue, and is still the first run."""
_ID_MAX_BYTES = LIMITS.task_id_max_bytes - len("@2030-01-01T09:00:00.000000Z")


class _Rule(TypedDict):
    cron: NotRequired[str]
    timezone: NotRequired[str]
    every_ms: NotRequired[int]
    start: NotRequired[AwareDatetime]
    max_attempts: NotRequired[int]
    expire_after_ms: NotRequired[int]


class _Failed(TypedDict):
    occurrence: AwareDatetime
    error: str


class _Stored(TypedDict):
    series: _Rule
    failed: NotRequired[_Failed]


_RULE = TypeAdapter(_Rule)
_STORED = TypeAdapter(_Stored)
_cron = functools.lru_cache(maxsize=4_096)(Cron)


def _schedule(rule: _Rule) -> Cron | Interval:
    if "cron" in rule:
        return _cron(rule["cron"], rule["timezone"])
    return Interval(rule["every_ms"] * _MILLISECOND, rule["start"])


# Starting a series


def as_series(
    name: str, task: NewTask, equivalents: tuple[bytes, ...], options: dict[str, Any]
) -> tuple[NewTask, tuple[bytes, ...]]:
    """Turn a valid call into a series, or raise TypeError or ValueError.

    Args:
        options: the values of OPTION_NAMES that were given.
    """
    check_name("task_id of a series", task.id or "", _ID_MAX_BYTES)
    now = datetime.now(UTC)
    start = task.due if task.delay is None else now + task.delay
    rule = _rule_of(options, start and start.astimezone(UTC))
    policy = task.retry_policy or RetryPolicy()
    if policy.max_attempts is not None:
        rule["max_attempts"] = policy.max_attempts
    if task.expire_after is not None:
        rule["expire_after_ms"] = -(-task.expire_after // _MILLISECOND)
    begin = start - timedelta.resolution if start and start > now - _JUST_NOW else now
    head = b'%b"series":%b,' % (call_prefix(name + SUFFIX), _RULE.dump_json(rule))
    payload, *others = (
        head + each.removeprefix(call_prefix(name)) for each in (task.payload, *equivalents)
    )
    task = dataclasses.replace(
        task,
        payload=payload,
        delay=None,
        due=min(_schedule(rule).after(begin), now + _HORIZON),
        # The same call is a duplicate also next week, when its first run would be another.
        requested_delay=timedelta(0),
        retry_policy=dataclasses.replace(policy, max_attempts=UNLIMITED_ATTEMPTS),
        expire_after=None,
    )
    return task, tuple(others)


def _rule_of(options: dict[str, Any], start: datetime | None) -> _Rule:
    cron, every = options.get("cron"), options.get("every")
    rule = _Rule()
    if cron is not None and every is None:
        zone = _zone_name(options.get("timezone", "UTC"))
        (_cron if isinstance(cron, str) else Cron)(cron, zone)
        rule.update({"cron": cron, "timezone": zone})
    elif every is not None and cron is None and "timezone" not in options:
        Interval(every)
        if start is None:
            raise ValueError(
                "every= needs a start; give due= for the time of the first run, or delay= for the "
                "wait until then"
            )
        rule["every_ms"] = round(every / _MILLISECOND)
    else:
        raise ValueError("give either cron= with an optional timezone=, or every=")
    if start is not None:
        rule["start"] = start
    return rule


def _zone_name(zone: object) -> str:
    name = "UTC" if zone is UTC else zone.key if isinstance(zone, ZoneInfo) else zone
    if not isinstance(name, str):
        raise TypeError(
            f"timezone is {zone!r}, which cannot be stored; give a name such as 'Europe/Berlin'"
        )
    return name


# Running it


def begin_run(job: Job, declared: RetryRule | None) -> bool:
    """Plan the next run, and return whether to call the function now.

    Args:
        declared: the function's limits, for those that the series does not state.

    Raises:
        DeadLetter: this occurrence has failed without reaching the function. The series goes on.
        KeyError, ValueError: this worker cannot read the rule, or does not know its time zone.
    """
    stored, task = _STORED.validate_json(job.payload), job.lease.task
    if failed := stored.get("failed"):
        job.occurrence = failed["occurrence"]
        if task.run == 1:
            raise KnownFailure(failed["error"])
        return True
    rule = stored["series"]
    schedule = _schedule(rule)
    now = leased_at(job)
    planned = task.first_due_time or task.due_time or now
    # An occurrence that had passed when it was planned stands for all that had.
    occurrence = latest(schedule, planned)

    def plan(due: datetime) -> None:
        job.next_run = NextRun(due=min(due, now + _HORIZON))

    attempts = rule.get("max_attempts") or (declared and declared.max_attempts)
    job.max_attempts = attempts or job.lease.topic_max_attempts or DEFAULTS.max_attempts
    job.occurrence = occurrence
    job.failed_run = functools.partial(_failed_run, job, occurrence)
    plan(schedule.after(occurrence))
    if task.create_time and occurrence < task.create_time < planned:
        # No occurrence has come yet: the zone's rules have changed, or it is years away.
        return False
    check_attempts(job)
    if grace := rule.get("expire_after_ms", 0) * _MILLISECOND or (
        declared and declared.expire_after
    ):
        plan(schedule.after(max(occurrence, now - grace)))
        check_deadline(job, occurrence, grace)
    plan(schedule.after(max(occurrence, now)))
    return True


def _failed_run(job: Job, occurrence: datetime, error: str) -> NewTask:
    """Return the task that becomes an occurrence's dead letter. A redrive runs it once."""
    failed = json.dumps({"occurrence": stamp(occurrence), "error": _valid(error)})
    policy = job.lease.task.retry_policy or RetryPolicy()
    return NewTask(
        b'%b,"failed":%b}' % (job.payload.removesuffix(b"}"), failed.encode()),
        f"{job.id}@{stamp(occurrence)}",
        job.headers,
        retry_policy=dataclasses.replace(policy, max_attempts=job.max_attempts),
        on_conflict=OnConflict.RETURN_EXISTING,
        key=job.key,
        key_limit=job.key_limit,
    )


def _valid(error: str) -> str:
    return error.encode(errors="replace")[: LIMITS.error_max_bytes].decode(errors="ignore")
