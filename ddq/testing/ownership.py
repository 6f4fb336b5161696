"""Note the topics and tasks that this process creates on a server that others can use too."""

import asyncio
import contextlib
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from ddq.client import Client
from ddq.client.rpc import methods
from ddq.client.rpc.batch import Item, ItemRpc
from ddq.errors import DdqError, TaskIdConflict
from ddq.testing.patches import Patcher

Claim = tuple[str, str | None]
"""A topic, with a task's id or with None for the topic itself."""
_LOOKUP_TIMEOUT_S = 2.0


class Ownership:
    """Counts the calls that may have created each topic and task.

    A call counts from before its request is sent, because a call that fails or is cancelled may
    still take effect. It does not count if the topic or the task was there already.
    """

    def __init__(self, address: str, *, ignored_topic: str) -> None:
        self._address = address
        self._ignored_topic = ignored_topic
        self._lock = threading.Lock()
        self._in_flight: Counter[Claim] = Counter()
        self._ended: Counter[Claim] = Counter()

    def __bool__(self) -> bool:
        """Return whether this process may have left anything on the server."""
        return bool(self._in_flight or self._ended)

    def has(self, topic: str, task_id: str | None = None) -> bool:
        """Return whether this process has created the topic, or that task of the topic."""
        with self._lock:
            return (topic, task_id) in self._in_flight or (topic, task_id) in self._ended

    @contextlib.contextmanager
    def forgetting(self) -> Iterator[None]:
        """If the block succeeds, forget the calls that had ended when the block began."""
        with self._lock:
            ended = self._ended.copy()
        yield
        with self._lock:
            self._ended -= ended

    def watch_clients(self, patches: Patcher) -> None:
        """Count the calls of every Client until the patches are undone."""

        async def call(client: Client, rpc: Any, what: str, *rest: Any, **more: Any) -> Any:
            with self._claiming([(what, None)] if rpc is methods.CREATE_TOPIC else []):
                return await send(client, rpc, what, *rest, **more)

        async def call_item(client: Client, kind: Any, item: Any, *rest: Any, **more: Any) -> Any:
            with self._claiming(_claims(kind, [item])) as found:
                try:
                    value = await send_item(client, kind, item, *rest, **more)
                except TaskIdConflict:
                    found[item.topic, item.id] += 1
                    raise
                found[item.topic, item.id] += _was_there(value, None)
                return value

        async def call_batch(client: Client, kind: Any, items: Any, *rest: Any, **more: Any) -> Any:
            with self._claiming(_claims(kind, items)) as found:
                results = await send_batch(client, kind, items, *rest, **more)
                for item, result in zip(items, results, strict=True):
                    found[item.topic, item.id] += _was_there(result.value, result.error)
                return results

        calls = {"_call": call, "_call_item": call_item, "_call_batches": call_batch}
        send, send_item, send_batch = (getattr(Client, name) for name in calls)
        for name, replacement in calls.items():
            patches.setattr(Client, name, replacement)

    @contextlib.contextmanager
    def _claiming(self, claims: Sequence[Claim]) -> Iterator[Counter[Claim]]:
        """Count a call. The block adds the tasks that were there already to the yielded Counter."""
        topics = {topic for topic, _ in claims} - {self._ignored_topic}
        # Another thread may create the topic during the lookup, hence the second check.
        topics = {name for name in topics if self.has(name) or self._is_new(name) or self.has(name)}
        own = Counter({claim for claim in claims if claim[0] in topics})
        own |= Counter((topic, None) for topic in topics)
        found: Counter[Claim] = Counter()
        with self._lock:
            self._in_flight += own
        try:
            yield found
        finally:
            with self._lock:
                self._ended.update(own - found)
                self._in_flight -= own

    def _is_new(self, topic: str) -> bool:
        """Ask the server. This blocks the caller's loop, so that later calls keep their order."""

        async def look_up() -> bool:
            async with Client(self._address) as client:
                try:
                    await client.get_topic(topic, timeout_s=_LOOKUP_TIMEOUT_S)
                except DdqError:
                    return True
            return False

        with ThreadPoolExecutor(1) as pool:
            return pool.submit(asyncio.run, look_up()).result()


def _claims(kind: ItemRpc[Any], items: Sequence[Item]) -> list[Claim]:
    return [(item.topic, item.id) for item in items] if kind.rpc is methods.ENQUEUE else []


def _was_there(value: object, error: DdqError | None) -> bool:
    return isinstance(error, TaskIdConflict) or getattr(value, "created", True) is False
