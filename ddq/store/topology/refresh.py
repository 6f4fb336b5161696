"""Helpers for topology refreshes: query nodes concurrently, and share a refresh among callers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextvars import Context
from typing import Any, Generic, TypeVar

from ddq.base.spawning import start_soon
from ddq.errors import DdqError, StoreUnreachable
from ddq.store.topology.node import Node

T = TypeVar("T")

# The timeout per query, so that a dead or hung node does not hold up the others' responses.
ANSWER_TIMEOUT_S = 1.0
# The extra time for slower nodes once enough have responded, since they may have newer data.
GRACE_S = 0.1
# The pause between refreshes, so that a failing store is queried at most ten times a second.
GAP_S = 0.1


class SharedRefresh:
    """Runs one refresh at a time. Callers that need a refresh meanwhile wait for the same run.

    Args:
        refresh: performs the refresh, and raises DdqError if it fails.
    """

    def __init__(self, refresh: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._refresh = refresh
        self._task: asyncio.Task[None] | None = None
        self._ended_s = float("-inf")

    async def join(self, deadline_s: float) -> None:
        """Wait for the running refresh, or start a refresh and wait for it.

        Raises:
            StoreUnreachable: the refresh failed, or did not finish by the deadline.
        """
        if self._task is None or self._task.done():
            # Use an empty context: the refresh serves all callers, so its log lines must not be
            # labelled with this caller's request.
            self._task = start_soon(self._paced(), name="ddq topology refresh", context=Context())
            # Retrieve the exception, or asyncio would log it if no caller is waiting any more.
            self._task.add_done_callback(lambda task: task.cancelled() or task.exception())
        task = self._task
        try:
            async with asyncio.timeout_at(deadline_s):
                await asyncio.shield(task)
        except TimeoutError:
            raise StoreUnreachable(
                "the deadline passed before the store's master was found"
            ) from None
        except DdqError as error:
            raise StoreUnreachable(error.message) from None
        except asyncio.CancelledError:
            if task.cancelled():
                raise StoreUnreachable("the server is stopping") from None
            raise

    async def _paced(self) -> None:
        loop = asyncio.get_running_loop()
        await asyncio.sleep(max(0.0, self._ended_s + GAP_S - loop.time()))
        try:
            await self._refresh()
        finally:
            self._ended_s = loop.time()

    async def close(self) -> None:
        """Cancel the running refresh."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)


class Answers(Generic[T]):
    """The results of querying several nodes.

    Attributes:
        given: the response of each node that responded.
        failures: the reason for each node that did not.
    """

    def __init__(self) -> None:
        self.given: dict[Node, T] = {}
        self.failures: dict[Node, str] = {}

    def __str__(self) -> str:
        """Return each node with its response or failure, for use in a message."""
        said = {node: str(answer) for node, answer in self.given.items()} | self.failures
        return "; ".join(f"{node}: {text}" for node, text in said.items())


async def ask_all(asks: Mapping[Node, Callable[[], Awaitable[T]]], enough_count: int) -> Answers[T]:
    """Query nodes concurrently, and return their responses and failures.

    Waits until all have finished, ANSWER_TIMEOUT_S has passed, or GRACE_S has passed since
    ``enough_count`` nodes responded.

    Args:
        asks: the query function for each node. It raises an Exception if it gets no response.
    """
    loop = asyncio.get_running_loop()
    end_s = loop.time() + ANSWER_TIMEOUT_S
    answers: Answers[T] = Answers()
    tasks = {asyncio.ensure_future(_ask(ask)): node for node, ask in asks.items()}
    pending = set(tasks)
    in_grace = False
    try:
        while pending and (left_s := end_s - loop.time()) > 0:
            done, pending = await asyncio.wait(
                pending, timeout=left_s, return_when=asyncio.FIRST_COMPLETED
            )
            for task in done:
                if error := task.exception():
                    answers.failures[tasks[task]] = str(error) or type(error).__name__
                else:
                    answers.given[tasks[task]] = task.result()
            if len(answers.given) >= enough_count and not in_grace:
                in_grace = True
                end_s = min(end_s, loop.time() + GRACE_S)
    finally:
        for task in pending:
            task.cancel()
        await asyncio.gather(*pending, return_exceptions=True)
    for task in pending:
        answers.failures[tasks[task]] = "no answer in time"
    return answers


async def _ask(ask: Callable[[], Awaitable[T]]) -> T:
    return await ask()
