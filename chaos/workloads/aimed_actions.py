"""The requests that chaos/workloads/aiming.py aims at a task, and the requests that follow them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial

from chaos.workloads.actor import Actor, ms, refused
from chaos.workloads.ticks import LEASE_MS, LONG_TIMEOUT_S, short_timeout_s
from ddq.client import Lease, NewTask, OnConflict

LONG_TIMEOUT_SHARE = 0.25
"""These requests retry through an outage. The other actors are free when the outage ends."""


@dataclass(slots=True)
class Target:
    """A task of the crews' topic, at which an actor aims a request.

    Attributes:
        leased: receives the task's first lease.
        transit_s: how long the task's enqueue took to reach the store.
    """

    actor: Actor
    id: str
    key: str | None
    leased: asyncio.Future[Lease] = field(default_factory=asyncio.Future)
    transit_s: float = 0.0

    @property
    def topic(self) -> str:
        """Return the task's topic."""
        return self.actor.load.crew_topic

    def timeout_s(self) -> float:
        """Draw the timeout of a request."""
        is_long = self.actor.rng.random() < LONG_TIMEOUT_SHARE
        return LONG_TIMEOUT_S if is_long else short_timeout_s(self.actor)


Action = Callable[[Target], Awaitable[None]]


async def cancel(target: Target) -> None:
    """Cancel the task by its id, with or without revoking a lease."""
    revoke = target.actor.rng.random() < 0.4
    await target.actor.recorder.cancel(
        target.topic, target.id, revoke_lease=revoke, timeout_s=target.timeout_s()
    )


async def cancel_by_key(target: Target) -> None:
    """Cancel the task's key. For a task without a key, cancel the key that a successor may have."""
    revoke = target.actor.rng.random() < 0.4
    await target.actor.recorder.cancel_by_key(
        target.topic,
        target.key or _other_key(target),
        revoke_lease=revoke,
        timeout_s=target.timeout_s(),
    )


async def reschedule_earlier(target: Target) -> None:
    """Make the task due now, or in the past."""
    due = datetime.now(UTC) - ms(target.actor.rng.choice((0, 200)))
    await target.actor.recorder.reschedule(
        target.topic, target.id, due=due, timeout_s=target.timeout_s()
    )


async def reschedule_later(target: Target) -> None:
    """Delay the task beyond the next tick, so that a delivery at the old time would show."""
    delay = ms(target.actor.rng.randrange(400, 1_200))
    await target.actor.recorder.reschedule(
        target.topic, target.id, delay=delay, timeout_s=target.timeout_s()
    )


async def follow(target: Target) -> None:
    """Give the task a successor if it is leased, and replace the task otherwise."""
    await _enqueue(target, OnConflict.DEBOUNCE_OR_FOLLOW)


async def enqueue_again(target: Target) -> None:
    """Reuse the task's id. With RETURN_EXISTING, a cancelled task must stay cancelled."""
    modes = (OnConflict.REPLACE_IF_FINISHED, OnConflict.DEBOUNCE, OnConflict.RETURN_EXISTING)
    await _enqueue(target, target.actor.rng.choice(modes))


async def _enqueue(target: Target, mode: OnConflict) -> None:
    actor, rng = target.actor, target.actor.rng
    follows = mode is OnConflict.DEBOUNCE_OR_FOLLOW
    has_limit = mode is OnConflict.DEBOUNCE or (follows and rng.random() < 0.3)
    task = NewTask(
        actor.new_id().encode(),
        target.id,
        delay=ms(rng.choice((0, rng.randrange(900)))),
        on_conflict=mode,
        debounce_limit=ms(500) if has_limit else None,
        expire_after=ms(rng.randrange(50, 900)) if rng.random() < 0.25 else None,
        key=rng.choice((None, target.key, target.key, _other_key(target))),
    )
    await actor.recorder.enqueue_task(target.topic, task, timeout_s=target.timeout_s())


def _other_key(target: Target) -> str:
    return f"next-{target.id}"


async def read(target: Target) -> None:
    """Read the task back."""
    with refused():
        await target.actor.recorder.get_task(
            target.topic, target.id, timeout_s=short_timeout_s(target.actor)
        )


async def use_token(target: Target) -> None:
    """Use the token of the task's first lease, which the aimed request may have invalidated."""
    recorder, lease = target.actor.recorder, target.leased.result()
    calls: tuple[Callable[..., Awaitable[object]], ...] = (
        *[partial(recorder.ack, lease)] * 3,
        partial(recorder.run_again, lease, delay=ms(100)),
        partial(recorder.nack, lease, error="on purpose"),
        partial(recorder.extend, lease, ms(LEASE_MS)),
        partial(recorder.release, lease),
        partial(recorder.snooze, lease, ms(100)),
    )
    await target.actor.rng.choice(calls)(timeout_s=target.timeout_s())


ACTIONS = (cancel, follow, reschedule_earlier, cancel_by_key, follow, reschedule_later, cancel)
"""The aimed requests; an action that is listed twice is twice as frequent."""
FOLLOW_UPS: dict[Action, tuple[Action, ...]] = {
    cancel: (enqueue_again, enqueue_again, follow, reschedule_earlier),
    cancel_by_key: (enqueue_again, enqueue_again, follow, cancel),
    reschedule_earlier: (cancel, reschedule_later),
    reschedule_later: (cancel, reschedule_earlier),
    follow: (cancel, cancel_by_key, follow),
}
"""The requests that may follow each action."""
