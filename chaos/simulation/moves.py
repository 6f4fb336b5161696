"""The requests that the clients of a simulation aim at a task. bursts.py decides when."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import Any

from chaos.history.recorder import Recorder
from ddq.client import Client, Lease, NewTask, OnConflict

TOPIC = "t"
PARKED = timedelta(minutes=10)
"""A task with this delay waits for a client to cancel or move it."""
DELAYS_S = (0.0, 0.0, 0.01, 0.1, 0.4, 1.0)
_CALLS = ('{"function":"own","n":"%s"}', '{"n": "%s", "function": "own"}')
_KEEPING = frozenset({OnConflict.FAIL, OnConflict.RETURN_EXISTING})

Request = Callable[[Recorder], Awaitable[object]]
"""Sends the same request each time that it is called."""


@dataclass(eq=False, slots=True)
class Subject:
    """A task id that several clients act on, and what they know about it.

    Attributes:
        options: the key and the key limit of each task with this id.
        leases: all that workers have received, oldest first.
        first: the latest task that was sent in the default mode.
        revision: the task's revision in its latest enqueue's reply.
        requests_count: the requests that were aimed at it.
        doubts_count: those of them that are open, or have an unknown outcome.
    """

    id: str
    options: dict[str, Any]
    leases: list[Lease] = field(default_factory=list)
    first: NewTask | None = None
    revision: int | None = None
    requests_count: int = 0
    doubts_count: int = 0


class Moves:
    """Draws requests of the kinds that one seed uses. A kind's method has the kind's name."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._modes = self._some([*OnConflict], 0.6)
        self._has_deadlines, self._has_revisions = rng.random() < 0.4, rng.random() < 0.4
        self._revoking_share = rng.choice((0.0, 0.3, 0.7))
        self._fatal_share = rng.choice((0.0, 0.3, 0.7))
        self._has_calls = rng.random() < 0.4
        self._functions = ("other", "own") * self._has_calls
        others = [self.enqueue, self.reschedule, self.cancel_by_key, self.read, self.redrive]
        others += [self.create_again, *[self.trespass] * self._has_calls]
        self.on_tasks = [*self._some(others, 0.6), *[self.cancel] * rng.choice((1, 2, 2, 4))]
        verdicts = [self.nack, self.nack, self.extend, self.release, self.snooze, self.run_again]
        self.on_leases = [*self._some(verdicts, 0.5), self.ack, self.ack]

    def _some(self, kinds: list[Any], share: float) -> list[Any]:
        return [each for each in kinds if self._rng.random() < share] or [self._rng.choice(kinds)]

    def delay(self) -> timedelta:
        """Draw a short delay."""
        return timedelta(seconds=self._rng.choice(DELAYS_S))

    def task(self, subject: Subject, mode: OnConflict, delay: timedelta) -> NewTask:
        """Return a task with a payload that no other task has."""
        has_deadline = self._has_deadlines and self._rng.random() < 0.3
        expects = self._has_revisions and mode is OnConflict.REPLACE_IF_SCHEDULED
        text = f"{subject.id}/{self._rng.getrandbits(32):x}"
        task = NewTask(
            (self._rng.choice(_CALLS) % text if self._has_calls else text).encode(),
            subject.id,
            delay=delay,
            on_conflict=mode,
            debounce_limit=timedelta(seconds=0.5) if mode is OnConflict.DEBOUNCE else None,
            expected_revision=subject.revision if expects else None,
            expire_after=timedelta(seconds=self._rng.choice((0.01, 0.5))) if has_deadline else None,
            expected_functions=() if mode in _KEEPING else self._functions,
            **subject.options,
        )
        subject.first = task if mode is OnConflict.FAIL else subject.first
        return task

    # Requests of producers

    def enqueue(self, subject: Subject, mode: OnConflict | None = None) -> Request:
        """Enqueue the id, whether it is free or not."""
        delay = self._rng.choice((PARKED, self.delay()))
        task = self.task(subject, mode or self._rng.choice(self._modes), delay)

        async def send(via: Recorder) -> None:
            subject.revision = (await via.enqueue_task(TOPIC, task)).revision

        return send

    def create(self, subject: Subject) -> Request:
        """Enqueue the id as most applications do."""
        return self.enqueue(subject, OnConflict.FAIL)

    def create_again(self, subject: Subject) -> Request:
        """Repeat the id's enqueue, whatever has become of its task."""
        task = subject.first
        return (
            partial(Recorder.enqueue_task, topic=TOPIC, task=task) if task else self.create(subject)
        )

    def trespass(self, subject: Subject) -> Request:
        """Expect another function. The history lacks the request, so any effect is an anomaly."""
        task = self.task(subject, OnConflict.REPLACE_IF_SCHEDULED, PARKED)
        # The revision keeps the enqueue from taking an id that is free.
        task.expected_functions, task.expected_revision = ("other",), subject.revision or 1
        guard: Any = {"expected_functions": task.expected_functions}
        requests: list[Request] = [
            lambda via: via.unrecorded.enqueue_batch(TOPIC, [task]),
            lambda via: via.unrecorded.cancel(TOPIC, subject.id, **guard),
            lambda via: via.unrecorded.reschedule(TOPIC, subject.id, delay=PARKED, **guard),
        ]
        return self._rng.choice(requests)

    def reuse(self, subject: Subject) -> Request:
        """Give the id a new task, which a late retry of an earlier request must leave alone."""
        modes = (OnConflict.REPLACE_IF_FINISHED, OnConflict.DEBOUNCE_OR_FOLLOW)
        return self.enqueue(subject, self._rng.choice(modes))

    def cancel(self, subject: Subject) -> Request:
        """Cancel the task by its id."""
        revokes = self._rng.random() < self._revoking_share
        expects = self._has_revisions and self._rng.random() < 0.3
        return partial(
            Recorder.cancel,
            topic=TOPIC,
            task_id=subject.id,
            revoke_lease=revokes,
            expected_revision=subject.revision if expects else None,
            expected_functions=self._functions,
        )

    def cancel_by_key(self, subject: Subject) -> Request:
        """Cancel the task and its neighbours."""
        if not subject.options:
            return self.cancel(subject)
        revokes, request_id = self._rng.random() < self._revoking_share, self._request_id()
        key = subject.options["key"]
        return lambda via: via.cancel_by_key(
            TOPIC, key, revoke_lease=revokes, request_id=request_id
        )

    def reschedule(self, subject: Subject) -> Request:
        """Make the task due soon."""
        delay, revision = self.delay(), subject.revision if self._has_revisions else None
        return lambda via: via.reschedule(
            TOPIC,
            subject.id,
            delay=delay,
            expected_revision=revision,
            expected_functions=self._functions,
        )

    def read(self, subject: Subject) -> Request:
        """Read the task and its result."""
        return lambda via: via.get_task(TOPIC, subject.id)

    def redrive(self, subject: Subject) -> Request:
        """Give the task a new run if it is dead."""
        return lambda via: via.redrive(TOPIC, [subject.id])

    def replayable(self, subject: Subject) -> Callable[[Recorder | Client], Awaitable[object]]:
        """Return a cancel or a replacement whose request id the store keeps for an hour."""
        request_id = f"keep:{self._request_id()}"
        task = self.task(subject, OnConflict.DEBOUNCE_OR_FOLLOW, PARKED)
        cancels, revokes = self._rng.random() < 0.7, self._rng.random() < self._revoking_share

        async def send(via: Recorder | Client) -> object:
            if cancels:
                options: Any = {"revoke_lease": revokes, "request_id": request_id}
                return (await via.cancel_batch(TOPIC, [subject.id], **options))[0].unwrap()
            return (await via.enqueue_batch(TOPIC, [task], request_id=request_id))[0].unwrap()

        return send

    def _request_id(self) -> str:
        return f"{self._rng.getrandbits(64):x}"

    # Requests of workers

    def _lease(self, subject: Subject) -> Lease:
        """Return the task's latest lease, or sometimes a superseded one."""
        return self._rng.choice((*subject.leases[-2:], subject.leases[-1]))

    def ack(self, subject: Subject) -> Request:
        """Finish the task, perhaps with a result that no other ack has."""
        result = self._rng.choice((None, self._request_id().encode()))
        return partial(Recorder.ack, lease=self._lease(subject), result=result)

    def nack(self, subject: Subject) -> Request:
        """Fail the attempt, or make the task dead."""
        lease = self._lease(subject)
        is_fatal = lease.token[1] / 256 < self._fatal_share
        return lambda via: via.nack(lease, error="failed", dead_letter=is_fatal)

    def extend(self, subject: Subject) -> Request:
        """Let the lease end at another time."""
        duration = timedelta(seconds=self._rng.choice((0.1, 1.0, 2.0)))
        return partial(Recorder.extend, lease=self._lease(subject), duration=duration)

    def release(self, subject: Subject) -> Request:
        """Return the task to the ready ones."""
        return partial(Recorder.release, lease=self._lease(subject))

    def snooze(self, subject: Subject) -> Request:
        """Postpone the task without using an attempt."""
        lease = self._lease(subject)
        return lambda via: via.snooze(lease, _delay_of(lease))

    def run_again(self, subject: Subject) -> Request:
        """Finish the task, and schedule its next run."""
        lease = self._lease(subject)
        return lambda via: via.run_again(lease, delay=_delay_of(lease))


def _delay_of(lease: Lease) -> timedelta:
    """Return the same delay for each use of a token, since a second use counts as a retry."""
    return timedelta(seconds=DELAYS_S[lease.token[0] % len(DELAYS_S)])
