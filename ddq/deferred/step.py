"""Send independent requests in as few calls as possible."""

import asyncio
import dataclasses
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from ddq.client import Client, NewTask, OnConflict
from ddq.deferred.guard import widened
from ddq.deferred.outcomes import Outcome, is_other_content
from ddq.deferred.requests import KEY_CANCELS, Kind, Request
from ddq.errors import DdqError, InvalidArgument, WrongFunction


async def send_step(
    client: Client, requests: Sequence[Request], timeout_s: float, *, follows: bool
) -> list[Outcome]:
    """Send the requests of one step, and return their outcomes in order.

    Args:
        follows: send DEBOUNCE as DEBOUNCE_OR_FOLLOW, because no caller could act on TaskLeased.
    """
    batches: defaultdict[object, list[int]] = defaultdict(list)
    for position, each in enumerate(requests):
        shared = each.topic, each.request_id, each.task is None
        is_alone = each.kind in KEY_CANCELS or each.expected_revision is not None
        batches[position if is_alone else shared].append(position)
    outcomes: dict[int, Outcome] = {}
    sender = _Sender(client, timeout_s, follows)

    async def send(positions: list[int]) -> None:
        found = await sender.send([requests[position] for position in positions])
        outcomes.update(zip(positions, found, strict=True))

    await asyncio.gather(*map(send, batches.values()))
    return [outcomes[position] for position in range(len(requests))]


@dataclass(frozen=True, slots=True)
class _Sender:
    client: Client
    timeout_s: float
    follows: bool

    async def send(self, batch: list[Request]) -> list[Outcome]:
        """Send requests that share their topic, their RPC and their request id."""
        try:
            outcomes = await (self._enqueue(batch) if batch[0].task else self._cancel(batch))
        except DdqError as error:
            outcomes = [error] * len(batch)
        invalid = {
            at: each for at, each in enumerate(outcomes) if isinstance(each, InvalidArgument)
        }
        if invalid:
            again = await self._after_invalid([batch[at] for at in invalid], [*invalid.values()])
            for at, outcome in zip(invalid, again, strict=True):
                outcomes[at] = outcome
        for at, request in enumerate(batch):
            if isinstance(outcome := outcomes[at], WrongFunction):
                outcomes[at] = await self._after_wrong_function(request, outcome)
            elif request.equivalents and is_other_content(outcome):
                (outcomes[at],) = await self.send([_next_equivalent(request)])
        return outcomes

    async def _after_wrong_function(self, request: Request, error: WrongFunction) -> Outcome:
        names = widened(
            request.topic, request.task_id or "", request.functions, request.is_foreign, error
        )
        if isinstance(names, WrongFunction):
            return names
        # The store has recorded its rejection under the first id.
        request_id = request.request_id and f"{request.request_id}+"
        again = dataclasses.replace(request, functions=names, request_id=request_id)
        return (await self.send([again]))[0]

    async def _after_invalid(
        self, batch: list[Request], errors: list[InvalidArgument]
    ) -> Sequence[Outcome]:
        """Send the valid requests again: a server rejects a whole batch for one invalid item."""
        if half := len(batch) // 2:
            return await self.send(batch[:half]) + await self.send(batch[half:])
        return errors

    async def _enqueue(self, batch: list[Request]) -> list[Outcome]:
        topic, request_id = batch[0].topic, batch[0].request_id
        tasks = [self._task(request) for request in batch]
        if len(tasks) == 1 and request_id is None and tasks[0].requested_delay is None:
            # A single call shares its request with the calls of other threads.
            (task,) = tasks
            options = {
                "task_id" if field.name == "id" else field.name: value
                for field in dataclasses.fields(task)
                if (value := getattr(task, field.name)) is not None
            }
            payload = options.pop("payload")
            return [await self.client.enqueue(topic, payload, timeout_s=self.timeout_s, **options)]
        results = await self.client.enqueue_batch(
            topic, tasks, request_id=request_id, timeout_s=self.timeout_s
        )
        return [result.error or result.unwrap() for result in results]

    def _task(self, request: Request) -> NewTask:
        assert request.task is not None
        if request.kind is Kind.ENQUEUE:
            return request.task
        mode = request.task.on_conflict
        if self.follows and mode == OnConflict.DEBOUNCE:
            mode = OnConflict.DEBOUNCE_OR_FOLLOW
        return dataclasses.replace(
            request.task, on_conflict=mode, expected_functions=request.functions
        )

    async def _cancel(self, batch: list[Request]) -> list[Outcome]:
        first, ids = batch[0], [request.task_id or "" for request in batch]
        if first.kind in KEY_CANCELS:
            done = await self.client.cancel_by_key(
                first.topic,
                first.key or "",
                revoke_lease=first.kind is Kind.REVOKE_KEY,
                request_id=first.request_id,
                timeout_s=self.timeout_s,
            )
            return [done]
        # An expected revision makes a replay harmless without a request id.
        if len(ids) == 1 and (first.request_id is None or first.expected_revision is not None):
            cancelled = await self.client.cancel(
                first.topic,
                ids[0],
                expected_revision=first.expected_revision,
                expected_functions=first.functions,
                timeout_s=self.timeout_s,
            )
            return [cancelled]
        results = await self.client.cancel_batch(
            first.topic,
            ids,
            expected_functions={each.task_id or "": each.functions for each in batch},
            request_id=first.request_id,
            timeout_s=self.timeout_s,
        )
        return [result.error or result.unwrap() for result in results]


def _next_equivalent(request: Request) -> Request:
    assert request.task is not None
    task = dataclasses.replace(request.task, payload=request.equivalents[0])
    return dataclasses.replace(request, task=task, equivalents=request.equivalents[1:])
