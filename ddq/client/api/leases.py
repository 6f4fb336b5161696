"""The methods that workers call for a task they hold."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from ddq.client.codec import tasks as convert
from ddq.client.codec.arguments import wrong_type
from ddq.client.codec.leases import ack_items
from ddq.client.rpc import methods
from ddq.client.rpc.batch import Item, ItemRpc, results_of
from ddq.client.rpc.call import Invoker
from ddq.client.rpc.outcome import raise_shared_error
from ddq.client.rpc.status import failure_of_status
from ddq.client.types import (
    Acked,
    Extended,
    ItemResult,
    LeaseRef,
    Nacked,
    RanAgain,
    Released,
    Snoozed,
)
from ddq.config import LIMITS
from ddq.errors import DdqError
from ddq.task import DropCause
from ddq.v1 import delay_queue_service_pb2 as pb


class _AckAll(ItemRpc[Any]):
    """BatchAck with leases as items. It leaves results unconverted, since few are ever read."""

    def batch_request(self, items: Sequence[Any], not_after_ms: int, request_id: str | None) -> Any:
        joined = Item(items[0].topic, "", ack_items(items))
        return super().batch_request([joined], not_after_ms, request_id)

    def outcomes(self, items: Sequence[LeaseRef], reply: Any) -> Sequence[Any]:
        results = results_of(items, reply)
        return [failure_of_status(each.status) if each.status.code else each for each in results]


_ACK = ItemRpc(methods.ACK, convert.acked)
_NACK = ItemRpc(methods.NACK, convert.nacked)
_EXTEND = ItemRpc(methods.EXTEND, convert.extended)
_RELEASE = ItemRpc(methods.RELEASE, convert.released)
_SNOOZE = ItemRpc(methods.SNOOZE, convert.snoozed)
_ACK_ALL = _AckAll(methods.ACK, convert.acked)

_AT_ONCE = timedelta(0)
_SHORTEST_SNOOZE = timedelta(milliseconds=LIMITS.snooze_min_ms)


class LeaseCalls(Invoker):
    """Leases: ack, run again, nack, extend, release, snooze."""

    async def ack(
        self,
        lease: LeaseRef,
        *,
        result: bytes | None = None,
        result_dropped: bool = False,
        drop_cause: DropCause | None = None,
        short_result: bytes | None = None,
        timeout_s: float | None = None,
    ) -> Acked:
        """Report that a leased task succeeded.

        Args:
            result: data for ``wait`` to return. The first accepted ack decides it. Above 64 KiB or
                the server's budget it is dropped, and the task still succeeds.
            result_dropped: tell readers that the task had a result which could not be sent.
            drop_cause: with ``result_dropped``, the cause for readers.
            short_result: ``result`` without its optional parts. The server stores this instead if
                ``result`` would leave less than half of the budget.

        Raises:
            LeaseLost: the lease is no longer valid, for example because another worker has the
                task.
            TaskNotFound, OutcomeUnknown
        """
        if result is None and not result_dropped:
            return await self._settle(_ACK, lease, timeout_s)
        if result is not None and not result_dropped:
            short = None if short_result is None else convert.sendable_result(short_result)
            if (sent := convert.sendable_result(result)) is not None:
                return await self._settle(_ACK, lease, timeout_s, result=sent, short_result=short)
            if short is not None:
                return await self._settle(_ACK, lease, timeout_s, result=short)
            drop_cause = DropCause.TOO_LARGE
        return await self._settle(
            _ACK, lease, timeout_s, result_dropped=True, drop_cause=drop_cause
        )

    async def ack_batch(
        self,
        leases: Sequence[LeaseRef],
        *,
        timeout_s: float | None = None,
        on_result: Callable[[int, ItemResult[Acked]], None] | None = None,
    ) -> list[ItemResult[Acked]]:
        """Ack leased tasks of any topics, and return one result per lease, in order.

        Args:
            on_result: called in the client's event loop with a lease's index and its result as soon
                as that result is final, even while other acks are still being retried.

        Raises:
            DdqError: the whole batch failed with the same error.
        """
        return await self._settle_batch(_ACK, leases, timeout_s, on_result)

    async def ack_all(
        self,
        leases: Sequence[LeaseRef],
        on_result: Callable[[int, ItemResult[Acked]], None],
        *,
        timeout_s: float | None = None,
    ) -> bool:
        """Ack up to 1,000 leases of one topic; a faster ``ack_batch`` that usually skips results.

        Args:
            on_result: called with each lease's index and result, unless this method returns True.

        Returns:
            True if the first request acked every lease.

        Raises:
            DdqError: the whole batch failed with the same error.
        """
        if len({lease.id for lease in leases}) < len(leases):
            await self._settle_batch(_ACK, leases, timeout_s, on_result)
            return False
        at_first_attempt = True

        def report(index: int, outcome: pb.BatchAckResult | DdqError) -> None:
            nonlocal at_first_attempt
            at_first_attempt, task_id = False, leases[index].id
            if isinstance(outcome, DdqError):
                on_result(index, ItemResult(task_id, error=outcome))
            else:
                acked = convert.acked(outcome.result, outcome.receipt)
                on_result(index, ItemResult(task_id, acked))

        deadline_s = self._deadline(timeout_s)
        outcomes, has_reply = await self._call_batch(_ACK_ALL, leases, deadline_s, report)
        if not has_reply:
            raise_shared_error(outcomes)
        return at_first_attempt

    async def run_again(
        self,
        lease: LeaseRef,
        *,
        delay: timedelta | None = None,
        due: datetime | None = None,
        payload: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        timeout_s: float | None = None,
    ) -> RanAgain:
        """Ack a leased task and enqueue its next occurrence under the same id, atomically.

        Without ``delay`` or ``due``, the next occurrence is due immediately.

        Args:
            delay: the time until the next occurrence is due. A negative delay counts as zero.
            due: the time at which it is due, as a timezone-aware datetime.
            payload, headers: the content of the next occurrence. If both are None, the current
                content is reused. If only one is given, the other is empty.

        Raises:
            LeaseLost: the lease is no longer valid. Nothing was enqueued.
            InvalidArgument, TaskNotFound, OutcomeUnknown
        """
        _check_lease(lease)
        request = pb.RunAgainRequest(topic=lease.topic, id=lease.id, lease_token=lease.token)
        convert.put_schedule(request.next, _at_least(_AT_ONCE, delay), due)
        if payload is not None or headers is not None:
            request.next.content.CopyFrom(convert.content(payload or b"", headers or {}))
        deadline, what = self._deadline(timeout_s), f"{lease.topic}/{lease.id}"
        async with self._in_order({(lease.topic, lease.id)}, deadline):
            reply = await self._call(methods.RUN_AGAIN, what, request, deadline)
        return convert.ran_again(reply.result, reply.receipt)

    async def nack(
        self,
        lease: LeaseRef,
        *,
        error: str = "",
        delay: timedelta | None = None,
        dead_letter: bool = False,
        max_attempts: int | None = None,
        timeout_s: float | None = None,
    ) -> Nacked:
        """Report a failed attempt. The task is retried, or becomes dead after its last attempt.

        Args:
            error: a message that is stored as the task's ``last_error``, cut to 2,048 bytes.
            delay: the time until the retry. Defaults to the backoff of the task's retry policy.
                A negative delay counts as zero.
            dead_letter: make the task dead now, even if it has attempts left.
            max_attempts: use this number instead of the task's own to decide whether attempts are
                left. It is not stored, so it does not apply to an expired lease.

        Raises:
            LeaseLost, TaskNotFound, OutcomeUnknown
        """
        verdict = convert.verdict(
            error, _at_least(_AT_ONCE, delay), dead_letter=dead_letter, max_attempts=max_attempts
        )
        return await self._settle(_NACK, lease, timeout_s, verdict=verdict)

    async def nack_batch(
        self,
        leases: Sequence[LeaseRef],
        *,
        error: str = "",
        delay: timedelta | None = None,
        dead_letter: bool = False,
        timeout_s: float | None = None,
    ) -> list[ItemResult[Nacked]]:
        """Nack leased tasks of any topics, and return one result per lease, in order.

        Raises:
            DdqError: the whole batch failed with the same error.
        """
        verdict = convert.verdict(error, _at_least(_AT_ONCE, delay), dead_letter=dead_letter)
        return await self._settle_batch(_NACK, leases, timeout_s, verdict=verdict)

    async def extend(
        self,
        lease: LeaseRef,
        duration: timedelta | None = None,
        *,
        timeout_s: float | None = None,
    ) -> Extended:
        """Renew a lease so that it lasts ``duration`` from now. A lease is never shortened.

        Args:
            duration: defaults to the topic's ``default_lease_duration``.

        Raises:
            LeaseLost, TaskNotFound: the lease is lost for good. Stop working on the task.
            OutcomeUnknown
        """
        lasts = convert.duration("duration", duration)
        return await self._settle(_EXTEND, lease, timeout_s, lease_duration=lasts)

    async def extend_batch(
        self,
        leases: Sequence[LeaseRef],
        duration: timedelta | None = None,
        *,
        timeout_s: float | None = None,
    ) -> list[ItemResult[Extended]]:
        """Extend leases of any topics, and return one result per lease, in order.

        Raises:
            DdqError: the whole batch failed with the same error.
        """
        lasts = convert.duration("duration", duration)
        return await self._settle_batch(_EXTEND, leases, timeout_s, lease_duration=lasts)

    async def release(self, lease: LeaseRef, *, timeout_s: float | None = None) -> Released:
        """Give up a lease. The task is ready again, and the attempt does not count.

        Raises:
            LeaseLost, TaskNotFound, OutcomeUnknown
        """
        return await self._settle(_RELEASE, lease, timeout_s)

    async def release_batch(
        self, leases: Sequence[LeaseRef], *, timeout_s: float | None = None
    ) -> list[ItemResult[Released]]:
        """Release leases of any topics, and return one result per lease, in order.

        Raises:
            DdqError: the whole batch failed with the same error.
        """
        return await self._settle_batch(_RELEASE, leases, timeout_s)

    async def snooze(
        self, lease: LeaseRef, delay: timedelta, *, reason: str = "", timeout_s: float | None = None
    ) -> Snoozed:
        """Postpone a leased task by ``delay``, without using an attempt.

        Args:
            delay: the time until the task is due again, at most 10 years. A delay below 1 ms, or a
                negative delay, counts as 1 ms.
            reason: a note that is shown as the task's ``snooze_reason``, also in its next lease.

        Raises:
            SnoozeLimit: the task has been snoozed 10,000 times. The lease is still valid.
            LeaseLost, TaskNotFound, OutcomeUnknown
        """
        put_off = convert.duration("delay", _at_least(_SHORTEST_SNOOZE, delay))
        reason = convert.note("reason", reason)
        return await self._settle(_SNOOZE, lease, timeout_s, delay=put_off, reason=reason)

    async def snooze_batch(
        self,
        leases: Sequence[LeaseRef],
        delay: timedelta,
        *,
        reason: str = "",
        timeout_s: float | None = None,
    ) -> list[ItemResult[Snoozed]]:
        """Snooze leased tasks of any topics, and return one result per lease, in order.

        Raises:
            DdqError: the whole batch failed with the same error.
        """
        put_off = convert.duration("delay", _at_least(_SHORTEST_SNOOZE, delay))
        reason = convert.note("reason", reason)
        return await self._settle_batch(_SNOOZE, leases, timeout_s, delay=put_off, reason=reason)

    async def _settle[V](
        self, kind: ItemRpc[V], lease: LeaseRef, timeout_s: float | None, **fields: Any
    ) -> V:
        """Send one lease's id and token with ``fields``."""
        return await self._call_item(kind, _item(kind, lease, fields), timeout_s)

    async def _settle_batch[V](
        self,
        kind: ItemRpc[V],
        leases: Sequence[LeaseRef],
        timeout_s: float | None,
        on_result: Callable[[int, ItemResult[V]], None] | None = None,
        **fields: Any,
    ) -> list[ItemResult[V]]:
        """Send each lease's id and token with ``fields``; return the results in order."""
        items = [_item(kind, lease, fields) for lease in leases]
        return await self._call_batches(
            kind, items, timeout_s, on_result=on_result, ids_may_recur=True
        )


def _at_least(least: timedelta, delay: timedelta | None) -> timedelta | None:
    """Raise a delay to the server's minimum. The codec rejects a value of another type.

    A delay such as ``reset_time - now`` may just have passed. Its rejection would use an attempt,
    or end a series of runs.
    """
    return least if isinstance(delay, timedelta) and delay < least else delay


def _check_lease(lease: LeaseRef) -> None:
    if not isinstance(lease, LeaseRef):
        raise wrong_type("lease", lease, "a Lease or a LeaseRef")


def _item(kind: ItemRpc[Any], lease: LeaseRef, fields: Mapping[str, Any]) -> Item:
    _check_lease(lease)
    return kind.item(lease.topic, lease.id, lease_token=lease.token, **fields)
