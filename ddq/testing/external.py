"""Run the test queue on a server that it has not started, without touching the work of others.

The process notes each topic that it creates and each task that it enqueues, and deletes a topic
only if all its tasks are among them. A topic serves as a lock, so that processes take turns.
"""

import contextlib
import functools
import os
import secrets
import time
from collections.abc import Iterable, Iterator
from datetime import timedelta
from typing import ClassVar

from ddq.client import SyncClient, Task, TaskState, TopicSettings
from ddq.errors import DdqError, TopicExists, TopicNotFound
from ddq.testing.clocks import RealTime
from ddq.testing.ownership import Ownership
from ddq.testing.patches import Patcher

VARIABLE = "DDQ_TEST_ADDRESS"
LOCK_TOPIC = "ddq-test-queue-lock"
"""Exists while a test runs."""
WAIT_S = 30.0
"""The longest wait for one test of another process, or for the scheduler."""
_POLL_S = 0.02
_MARKS = 80_000_000
"""The number of different locks: milliseconds, of less than a day."""
_STORED = (TaskState.SCHEDULED, TaskState.READY, TaskState.LEASED, TaskState.DEAD)
"""In the order of a task's life, so that one which advances meanwhile is in a later list."""


class ExternalServer:
    """The server that ``DDQ_TEST_ADDRESS`` names, and what this process has put there."""

    in_use: ClassVar[dict[str, "ExternalServer"]] = {}
    """By address. The server of an overridden ``ddq_address`` fixture is not among them."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._where = f"the test server at {address} ({VARIABLE})"
        self._own = Ownership(address, ignored_topic=LOCK_TOPIC)
        self._salt = secrets.randbelow(_MARKS)
        self._has_scheduler = False
        self._abandoned_lock: bytes | None = None

    @classmethod
    def use(cls, address: str, patches: Patcher) -> "ExternalServer":
        """Return the server, and note what all clients create until the patches are undone."""
        if address not in cls.in_use:
            server = _server_at(address)
            server._own.watch_clients(patches)  # noqa: SLF001 - of this class
            patches.setattr(cls, "in_use", cls.in_use | {address: server})
        return cls.in_use[address]

    @property
    def has_topics(self) -> bool:
        """Whether this process may have left topics on the server."""
        return bool(self._own)

    @contextlib.contextmanager
    def reserved(self, client: SyncClient) -> Iterator[None]:
        """Have the empty server alone during the block, and leave it empty.

        Raises:
            RuntimeError: the server cannot be used, or has topics or tasks of others.
        """
        try:
            lock = self._lock(client)
        except DdqError as error:
            raise RuntimeError(
                f"cannot use {self._where}; start `ddq dev` there, without TLS or tokens: {error}"
            ) from None
        try:
            self._delete_own(client)
            self._require_scheduler(client)
            try:
                yield
            finally:
                self._delete_own(client)
        finally:
            # If the test has deleted every topic, the lock may be another process's by now.
            with contextlib.suppress(TopicNotFound):
                if client.get_topic(LOCK_TOPIC).uid == lock:
                    client.delete_topic(LOCK_TOPIC)

    def require_own(self, tasks: Iterable[Task]) -> None:
        """Raise RuntimeError for tasks of others, which a test must neither see nor run."""
        if topics := {task.topic for task in tasks if not self._is_own(task)}:
            raise self._rejection(topics)

    def _is_own(self, task: Task) -> bool:
        return self._own.has(task.topic, task.id)

    def _lock(self, client: SyncClient) -> bytes:
        """Wait until this process has created the lock's topic, and return the topic's uid."""
        holder, deadline_s = b"", RealTime.monotonic() + WAIT_S
        # The settings name the holder, which thus finds its lock after a lost reply or an outage.
        mark = timedelta(hours=1, milliseconds=(self._salt + os.getpid()) % _MARKS)
        settings = TopicSettings(tombstone_retention=mark)
        while True:
            with contextlib.suppress(TopicExists):
                return client.create_topic(LOCK_TOPIC, settings=settings)[0].uid
            with contextlib.suppress(TopicNotFound):
                topic = client.get_topic(LOCK_TOPIC)
                if topic.uid != holder:
                    holder, deadline_s = topic.uid, RealTime.monotonic() + WAIT_S
            # Only the first test waits for a lock that is never released.
            if holder == self._abandoned_lock or RealTime.monotonic() >= deadline_s:
                self._abandoned_lock = holder or None
                raise RuntimeError(
                    f"{self._where} has been locked by another test for over {WAIT_S:g} s; let "
                    "that test finish, or if it was killed, run "
                    f"`ddq topics delete {LOCK_TOPIC} --address {self._address}`"
                )
            time.sleep(_POLL_S)

    def _delete_own(self, client: SyncClient) -> None:
        """Delete the topics that have only tasks of this process, and reject any others."""
        others = []
        with self._own.forgetting():
            for name in {topic.name for topic in client.list_topics()} - {LOCK_TOPIC}:
                with contextlib.suppress(TopicNotFound):
                    if self._own.has(name) and self._has_only_own_tasks(client, name):
                        client.delete_topic(name)
                    else:
                        others.append(name)
        if others:
            raise self._rejection(others)

    def _has_only_own_tasks(self, client: SyncClient, topic: str) -> bool:
        tasks = (task for state in _STORED for task in client.list_tasks(topic, state))
        return all(map(self._is_own, tasks))

    def _require_scheduler(self, client: SyncClient) -> None:
        """Without a scheduler, ``Queue.run`` would wait for its tasks forever."""
        if self._has_scheduler:
            return
        probe = client.enqueue(LOCK_TOPIC).id
        deadline_s = RealTime.monotonic() + WAIT_S
        while client.get_task(LOCK_TOPIC, probe).state is TaskState.SCHEDULED:
            if RealTime.monotonic() >= deadline_s:
                raise RuntimeError(
                    f"{self._where} has no scheduler; use `ddq dev`, or `ddq serve --scheduler`"
                )
            time.sleep(_POLL_S)
        self._has_scheduler = True

    def _rejection(self, topics: Iterable[str]) -> RuntimeError:
        names = sorted(topics)
        more = f" and {len(names) - 5} more" if len(names) > 5 else ""
        return RuntimeError(
            f"{self._where} has topics or tasks that this process did not create, in "
            f"{', '.join(names[:5])}{more}; they were not deleted. Set {VARIABLE} to a server "
            "that no other program uses, not even a subprocess of a test. If they are only left "
            f"over from tests, delete each: `ddq topics delete {names[0]} --address "
            f"{self._address}`"
        )


@functools.cache
def _server_at(address: str) -> ExternalServer:
    return ExternalServer(address)
