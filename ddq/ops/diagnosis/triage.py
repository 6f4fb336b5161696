"""Scans a topic's dead tasks, counts them by cause, and redrives or deletes a selection.

The console and the command line share it, so it must not need the packages of the extra
``console``.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import NamedTuple

from ddq.client import Client, ItemResult, Task, TaskState, Topic
from ddq.config import LIMITS
from ddq.errors import DdqError, RevisionMismatch, TaskNotDead, TaskNotFound, TopicNotFound
from ddq.ops.diagnosis.causes import Cause, Selection, cause_of

SCAN_DEFAULT_COUNT = 10_000
"""The default limit of a scan, in dead tasks."""
_BATCH_COUNT = LIMITS.batch_max_items
_CHANGED = (RevisionMismatch, TaskNotDead, TaskNotFound)


class Match(NamedTuple):
    """A dead task as a scan saw it. While it has this revision, it has this cause."""

    id: str
    revision: int
    cause: Cause
    dead_time: datetime | None


@dataclass(slots=True)
class Group:
    """The number of dead tasks with one cause, and the time at which the newest became dead."""

    function: str
    error: str
    count: int
    newest_time: datetime | None


@dataclass(slots=True)
class Changes:
    """The result of a redrive or a deletion.

    Attributes:
        skipped_count: the tasks that were left alone, because they have changed since the scan.
        error: the failure that stopped it before the last task.
    """

    count: int = 0
    skipped_count: int = 0
    error: DdqError | None = None


@dataclass(slots=True)
class Scan:
    """Reads a topic's dead tasks page by page, and keeps no payloads.

    Every scan begins with the newest task, so that scans with the same limit see the same tasks.

    Attributes:
        dead_count: the number of dead tasks when the scan began.
        limit_count: the maximum number of tasks to read; 0 for no limit.
        matches: the selected tasks, newest first.
        page_token: the position of the next page, or None after the oldest task.
    """

    topic: Topic
    selection: Selection
    dead_count: int
    limit_count: int
    start_time: datetime = field(default_factory=lambda: datetime.now(UTC))
    scanned_count: int = 0
    matches: list[Match] = field(default_factory=list)
    page_token: str | None = ""
    _causes: dict[Cause, Cause] = field(default_factory=dict)

    @classmethod
    async def begin(
        cls, client: Client, topic: str, selection: Selection, limit_count: int
    ) -> Scan:
        """Return a scan that has not read any task yet."""
        found, stats = await client.get_topic(topic), await client.stats(topic)
        return cls(found, selection, stats.counts.dead, limit_count)

    @property
    def is_complete(self) -> bool:
        """Whether the oldest dead task was read."""
        return self.page_token is None

    @property
    def has_ended(self) -> bool:
        """Whether the scan is complete or at its limit."""
        return self.is_complete or 0 < self.limit_count <= self.scanned_count

    @property
    def expected_count(self) -> int:
        """The number of tasks that the scan will have read at its end."""
        return max(min(self.dead_count, self.limit_count or self.dead_count), self.scanned_count)

    async def step(self, client: Client) -> list[Task]:
        """Read the next page, and return its selected tasks without their payloads."""
        size = LIMITS.page_max_count
        page = await client.tasks_page(
            self.topic.name,
            TaskState.DEAD,
            with_payload=True,
            page_size=min(size, self.limit_count - self.scanned_count)
            if self.limit_count
            else size,
            page_token=self.page_token or "",
            newest_first=True,
        )
        self.page_token = page.next_page_token or None
        self.scanned_count += len(page.items)
        selected = []
        for task in page.items:
            if (cause := cause_of(task)) in self.selection:
                shared = self._causes.setdefault(cause, cause)
                self.matches.append(Match(task.id, task.revision, shared, task.update_time))
                selected.append(replace(task, payload=None))
        return selected

    async def change(
        self,
        client: Client,
        matches: Sequence[Match],
        *,
        delete: bool,
        timeout_s: float | None = None,
        duration_s: float = math.inf,
        report: Callable[[Changes], None] = lambda _: None,
    ) -> Changes:
        """Redrive or delete the matches that have not changed since the scan, and forget them.

        Args:
            duration_s: stop after the batch that exceeds this time.
            report: called with the progress.

        Raises:
            TopicNotFound: the topic was deleted. The revisions of a new topic with its name could
                be equal by chance.
        """
        name, changes, passed = self.topic.name, Changes(), set[str]()
        if (await client.get_topic(name)).uid != self.topic.uid:
            raise TopicNotFound(f"topic {name!r} was deleted since the scan; scan it again")
        end_s = time.monotonic() + duration_s
        for at in range(0, len(matches), _BATCH_COUNT):
            batch = matches[at : at + _BATCH_COUNT]
            try:
                results = await (_delete if delete else _redrive)(client, name, batch, timeout_s)
            except DdqError as failure:
                changes.error = failure
                break
            errors = {result.id: result.error for result in results}
            for match in batch:
                error = errors.get(match.id, RevisionMismatch("it has changed since the scan"))
                if error is None or isinstance(error, _CHANGED):
                    passed.add(match.id)
                    changes.count += error is None
                    changes.skipped_count += error is not None
                else:
                    changes.error = changes.error or error
            report(changes)
            if changes.error or time.monotonic() >= end_s:
                break
        self.matches = [match for match in self.matches if match.id not in passed]
        return changes


def groups(matches: Sequence[Match]) -> list[Group]:
    """Count matches by cause, and return the largest group first."""
    found: dict[Cause, Group] = {}
    for match in matches:
        found.setdefault(match.cause, Group(*match.cause, 0, match.dead_time)).count += 1
    return sorted(found.values(), key=lambda group: -group.count)


async def unchanged_tasks(client: Client, topic: str, matches: Sequence[Match]) -> list[Task]:
    """Return the tasks of the matches that have not changed, without their payloads."""
    found = await client.get_tasks(topic, [match.id for match in matches], with_payload=False)
    return [
        task
        for match in matches
        if (task := found.get(match.id)) and task.revision == match.revision
    ]


async def _delete(
    client: Client, topic: str, batch: Sequence[Match], timeout_s: float | None
) -> Sequence[ItemResult[bool]]:
    revisions = {match.id: match.revision for match in batch}
    return await client.delete_dead_batch(topic, revisions, timeout_s=timeout_s)


async def _redrive(
    client: Client, topic: str, batch: Sequence[Match], timeout_s: float | None
) -> Sequence[ItemResult[bool]]:
    """Redrive tasks. The RPC takes no revision, so the revisions are checked just before it."""
    ids = [task.id for task in await unchanged_tasks(client, topic, batch)]
    return (await client.redrive(topic, ids, timeout_s=timeout_s)).results if ids else ()
