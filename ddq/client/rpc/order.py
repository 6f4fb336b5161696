"""Applies the mutations of one client on one task in the order in which they were called.

Each task has a first-in, first-out lock, which a call holds through all its retries. A batch joins
the queues of all its tasks in one step, so two batches cannot deadlock. The enqueues with a key and
the cancels of that key are ordered too.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import OrderedDict
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass, field
from typing import Any, TypeAlias

import grpc

from ddq.client.rpc import batch
from ddq.client.rpc.status import transport_failure
from ddq.errors import DdqError, Overloaded

Key: TypeAlias = tuple[str, str]
"""A topic and a task id."""


@dataclass(eq=False, slots=True)
class _Waiter:
    missing: set[Key]
    ready: asyncio.Event = field(default_factory=asyncio.Event)


class TaskLocks:
    """The locks that are held, each with the calls that wait for it."""

    def __init__(self) -> None:
        self._held: dict[Key, OrderedDict[_Waiter, None] | None] = {}
        self._waiting_count = 0

    def try_acquire(self, key: Key) -> bool:
        """Take a lock if it is free."""
        if key in self._held:
            return False
        self._held[key] = None
        return True

    async def acquire(self, keys: set[Key], timeout_s: float) -> None:
        """Take locks after all earlier calls that need one of them.

        Raises:
            TransportError, Overloaded: no lock is held, and the call must not be sent.
        """
        busy = self._held.keys() & keys
        if busy and self._waiting_count >= batch.WAITING_MAX_COUNT:
            raise Overloaded(
                f"{self._waiting_count} calls are queued in this client behind earlier calls on "
                "the same tasks; send fewer concurrent calls for each task id"
            )
        self._held.update(dict.fromkeys(keys - busy))
        if not busy:
            return
        waiter, name = _Waiter(busy), "/".join(next(iter(busy)))
        queues = {key: self._held[key] or OrderedDict() for key in busy}
        for queue in queues.values():
            queue[waiter] = None
        self._held.update(queues)
        self._waiting_count += 1
        try:
            async with asyncio.timeout(timeout_s):
                await waiter.ready.wait()
        except BaseException as error:
            for key in waiter.missing:
                del queues[key][waiter]
            self.release(keys - waiter.missing)
            if not isinstance(error, TimeoutError):
                raise
            raise _not_sent(name) from None
        finally:
            self._waiting_count -= 1

    def release(self, keys: Iterable[Key]) -> None:
        """Pass each lock to the call that has waited longest."""
        held = self._held
        for key in keys:
            if queue := held[key]:
                waiter, _ = queue.popitem(last=False)
                waiter.missing.remove(key)
                if not waiter.missing:
                    waiter.ready.set()
            else:
                del held[key]

    def release_after(self, future: asyncio.Future[Any], keys: Iterable[Key]) -> None:
        """Release locks once a future is done."""
        future.add_done_callback(lambda _: self.release(keys))

    @contextlib.asynccontextmanager
    async def holding(self, keys: set[Key], timeout_s: float) -> AsyncIterator[None]:
        """Hold locks during a block, which removes from ``keys`` those that it releases early."""
        await self.acquire(keys, timeout_s)
        try:
            yield
        finally:
            self.release(keys)


class KeyOrder:
    """The calls in flight, by topic and task key.

    A cancel of a key waits for the earlier enqueues with that key, and an enqueue for the earlier
    cancels. Calls of the same kind do not wait for each other.
    """

    def __init__(self) -> None:
        self.enqueues: dict[Key, set[asyncio.Future[None]]] = {}
        self.cancels: dict[Key, set[asyncio.Future[None]]] = {}


class KeyTurn:
    """One call in a KeyOrder, from its start until ``close``.

    Attributes:
        earlier: the calls that it has to wait for.
    """

    __slots__ = ("_done", "_keys", "_own", "earlier")

    def __init__(self, order: KeyOrder, keys: set[Key], *, cancels: bool = False) -> None:
        others = order.enqueues if cancels else order.cancels
        self.earlier = {call for key in keys for call in others.get(key, ())} if others else set()
        self._keys, self._own = keys, order.cancels if cancels else order.enqueues
        self._done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        for key in keys:
            self._own.setdefault(key, set()).add(self._done)

    async def wait(self, timeout_s: float) -> None:
        """Wait for the earlier calls.

        Raises:
            TransportError: they lasted too long, and the call must not be sent.
        """
        if self.earlier:
            _, pending = await asyncio.wait(self.earlier, timeout=timeout_s)
            if pending:
                raise _not_sent("the same key")

    def close(self, _: object = None) -> None:
        """Let the later calls go on. This also serves as a future's done callback."""
        self._done.set_result(None)
        for key in self._keys:
            calls = self._own[key]
            calls.remove(self._done)
            if not calls:
                del self._own[key]


def _not_sent(name: str) -> DdqError:
    why = (
        f"the request was not sent: it timed out waiting for this client's earlier calls on {name}"
    )
    return transport_failure(grpc.StatusCode.DEADLINE_EXCEEDED, why).error
