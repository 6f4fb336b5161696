"""Delivers control commands, replies, events and broadcasts to each listener.

A listener takes a numbered inbox, the topic ``_inbox.N``. Its claim is the task N of the topic
``_listeners``, which it keeps postponing. A claim that becomes due is that of a dead listener.
Inboxes are reused, so they need no administrator, and their number stays that of the listeners.
"""

import asyncio
import contextlib
import itertools
import time
import uuid
from collections import deque
from dataclasses import dataclass
from datetime import timedelta

from ddq import errors
from ddq.celery.helper.context import FOREVER, Context
from ddq.client import NewTask, OnConflict, Task, TaskState

CLAIM = timedelta(seconds=45)
"""Shorter than the minute for which a ready task may wait before an alert."""
EVENT_LISTENERS_MAX_AGE_S = 1.0
UNSENT_MAX_COUNT = 10_000
_LOST = (errors.RevisionMismatch, errors.FailedPrecondition, errors.NotFound)


@dataclass
class Claim:
    """A listener's hold on an inbox.

    Attributes:
        owner: the key of the listener's messages. The inbox may have some of an earlier owner.
    """

    number: str
    owner: str
    revision: int


def _claim_of(task: Task) -> Claim:
    return Claim(task.id, task.headers.get("owner", ""), task.revision)


class Listeners:
    """The listeners of a namespace. A *group* is those of one exchange."""

    def __init__(self, context: Context) -> None:
        self._context, self._client = context, context.client
        self._topic = context.topic("listeners")
        self._unsent: dict[str, deque[bytes]] = {}
        self._known: dict[str, tuple[float, list[Claim]]] = {}

    def inbox(self, claim: Claim) -> str:
        """Return the topic of a listener."""
        return self._context.topic(f"inbox.{claim.number}")

    async def _claims(self, state: TaskState, group: str | None = None) -> list[Claim]:
        try:
            found = self._client.list_tasks(self._topic, state, key=group, page_size=1_000)
            return [_claim_of(each) async for each in found]
        except errors.TopicNotFound:
            return []

    async def claim(self, group: str) -> Claim:
        """Take the first free inbox."""
        await self.remove_dead()
        taken, owner = (
            {each.number for each in await self._claims(TaskState.SCHEDULED)},
            uuid.uuid4().hex,
        )
        for number in map(str, itertools.count()):
            if number not in taken:
                with contextlib.suppress(errors.TaskIdConflict, errors.TaskReady):
                    made = await self._client.enqueue(
                        self._topic,
                        task_id=number,
                        key=group,
                        headers={"owner": owner},
                        delay=CLAIM,
                        on_conflict=OnConflict.REPLACE_IF_FINISHED,
                    )
                    return Claim(number, owner, made.revision)
        raise AssertionError

    async def renew(self, claim: Claim) -> bool:
        """Prolong a claim, and return whether it still holds."""
        try:
            moved = await self._client.reschedule(
                self._topic, claim.number, delay=CLAIM, expected_revision=claim.revision
            )
        except _LOST:
            return False
        claim.revision = moved.revision
        return True

    async def give_up(self, claim: Claim) -> None:
        """Free an inbox, and discard its messages."""
        # Older servers have no conditional cancel. After the renewal, the inbox is not another's.
        if await self.renew(claim):
            await self._client.cancel(self._topic, claim.number)
        with contextlib.suppress(errors.TopicNotFound):
            await self._client.cancel_by_key(self.inbox(claim), claim.owner, revoke_lease=True)

    async def remove_dead(self) -> None:
        """Free the inboxes of the listeners that were killed."""
        for claim in await self._claims(TaskState.READY):
            await self.give_up(claim)

    async def broadcast(self, group: str, message_id: str, payload: bytes) -> int:
        """Send a message to each live listener of a group, and return their number."""
        claims = await self._claims(TaskState.SCHEDULED, group)
        await self._send(claims, {message_id: payload})
        return len(claims)

    def send_later(self, group: str, payload: bytes, *, is_event: bool) -> None:
        """Send a message in the background, in order. An outage loses it."""
        if group not in self._unsent:
            self._unsent[group] = deque(maxlen=UNSENT_MAX_COUNT)
            self._context.start(self._flush(group, is_event=is_event))
        self._unsent[group].append(payload)

    async def _flush(self, group: str, *, is_event: bool) -> None:
        unsent = self._unsent[group]
        while unsent:
            batch = {str(uuid.uuid4()): unsent.popleft() for _ in range(len(unsent))}
            try:
                read_s, claims = self._known.get(group, (-EVENT_LISTENERS_MAX_AGE_S, []))
                if time.monotonic() - read_s >= EVENT_LISTENERS_MAX_AGE_S:
                    claims = await self._claims(TaskState.SCHEDULED, group)
                    if is_event:
                        self._known[group] = time.monotonic(), claims
                await self._send(claims, batch)
            except errors.DdqError as error:
                self._context.warn("events or replies were lost", error)
        del self._unsent[group]

    async def _send(self, claims: list[Claim], payloads: dict[str, bytes]) -> None:
        async def send(claim: Claim) -> None:
            options = {"retry_policy": FOREVER, "on_conflict": OnConflict.RETURN_EXISTING}
            tasks = [
                NewTask(payload, id=task_id, key=claim.owner, **options)  # type: ignore[arg-type]
                for task_id, payload in payloads.items()
            ]
            for result in await self._client.enqueue_batch(self.inbox(claim), tasks):
                result.unwrap()

        ends = await asyncio.gather(*map(send, claims), return_exceptions=True)
        if error := next(filter(None, ends), None):
            raise error
