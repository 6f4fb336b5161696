"""Paged queries: the tasks in one state or with given ids, and the history of one task."""

from __future__ import annotations

import asyncio
import heapq
import logging
import re
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain, islice, repeat
from typing import Any, NamedTuple

from ddq.config import LIMITS
from ddq.errors import DdqError, FieldViolation, InvalidArgument, StoreMalformed
from ddq.store.pipeline.runner import Call, ScriptReply, ScriptRunner, rows, text
from ddq.store.pipeline.sending import Args
from ddq.store.schema.keys import pack_id, shard_of, unpack_id
from ddq.store.schema.records import unpack_task
from ddq.store.schema.types import ENVELOPE_BYTES, Cursor, Order
from ddq.task import Task, TaskState, Topic

log = logging.getLogger(__name__)

LIST_SCRIPTS_MAX_COUNT = 32
"""Scripts that may read tasks for a page, plus one per further shard. Each reads about 4 MiB."""
_BEFORE_ALL_IDS, _AFTER_ALL_IDS = b"", b"\xff"


async def list_page(
    scripts: ScriptRunner,
    topic: Topic,
    state: TaskState | None,
    *,
    full: bool,
    limit: int,
    cursor: Cursor,
    call: Call,
    key: str = "",
    newest_first: bool = False,
) -> tuple[list[Task], Cursor | None]:
    """See JobStore.list_tasks."""
    if cursor == Cursor():
        forward = Order.BY_SHARD if key else Order.ASCENDING
        cursor = Cursor(order=Order.DESCENDING if newest_first else forward)
    elif newest_first != (cursor.order is Order.DESCENDING) or (
        key and cursor.order is Order.ASCENDING
    ):
        problem = "belongs to a listing in another order; give none to start over"
        raise InvalidArgument(
            f"page_token: {problem}", violations=(FieldViolation("page_token", problem),)
        )
    return await _Merge(scripts, topic, state, key, cursor).page(limit, call, full=full)


def _share(count: int, shards: int) -> int:
    """Return how many of ``count`` entries one shard is likely to have at most."""
    return min(count, 2 * count // shards + 8)


class _Entry(NamedTuple):
    """An index entry. It has no task if the listing skips it."""

    score: str
    id: bytes
    task: Task | None
    size_bytes: int


@dataclass(slots=True)
class _Shard:
    """The part of a shard's index that a page has not passed yet.

    Attributes:
        expected_count: the estimated number of entries that the page has yet to read from it.
        entries: the entries that were read.
        unread_score: the score of the entry after them, or None if there is none.
    """

    index: int
    expected_count: int = 0
    entries: deque[_Entry] = field(default_factory=deque)
    unread_score: str | None = "0"

    @property
    def next_score(self) -> str | None:
        return self.entries[0].score if self.entries else self.unread_score


@dataclass(slots=True)
class _Merge:
    """Merges the indexes of a topic's shards into one page.

    One cursor is a position in all shards, so a page token does not grow with their number. Tasks
    are read from a shard only when its turn comes: reading the first task of each of 64 shards
    could load 64 MiB for a page of 3 MiB.
    """

    scripts: ScriptRunner
    topic: Topic
    state: TaskState | None
    key: str
    cursor: Cursor

    async def page(self, limit: int, call: Call, *, full: bool) -> tuple[list[Task], Cursor | None]:
        """Pass up to ``limit`` index entries, and return their tasks and the next cursor.

        Skipped entries count too. Finished tasks of all kinds share an index, and searching it for
        a rare kind would be one call of unlimited work.
        """
        shards = await self._shards(limit, call)
        heap = sorted(self._rank(each.index, each.next_score) for each in shards if each.next_score)
        tasks: list[Task] = []
        left_count, left_bytes = limit, LIMITS.retrieve_max_bytes
        scripts_count = LIST_SCRIPTS_MAX_COUNT + self.topic.shards - 1
        while heap and left_count:
            shard = shards[abs(heap[0][1])]
            if shard.entries:
                score, last_id, task, size_bytes = shard.entries.popleft()
                if tasks and size_bytes > left_bytes:
                    break
                tasks += [task] if task else []
                left_count, left_bytes = left_count - 1, left_bytes - size_bytes
                self.cursor = replace(self.cursor, shard=shard.index, score=score, id=last_id)
            elif not scripts_count:
                break
            else:
                scripts_count -= 1
                # The estimate is too low if the index has changed since, or is unevenly spread.
                count = min(shard.expected_count, left_count) or _share(left_count, len(heap))
                own = call.half() if tasks else call
                try:
                    await self._read(shard, count, left_bytes * count // left_count, own, full=full)
                except DdqError:
                    if not tasks:
                        raise
                    break
            heapq.heappop(heap)
            if shard.next_score:
                heapq.heappush(heap, self._rank(shard.index, shard.next_score))
        return tasks, self.cursor if heap else None

    def _rank(self, shard: int, score: str | bytes) -> tuple[float, int]:
        """Return the sort key of a shard's entry."""
        if self.cursor.order is Order.BY_SHARD:
            return 0, shard
        if self.cursor.order is Order.DESCENDING:
            return -float(score), -shard
        return float(score), shard

    async def _shards(self, limit: int, call: Call) -> list[_Shard]:
        """Return every shard with its next score and its expected share of the page."""
        indexes = range(self.topic.shards)
        if self.cursor.order is Order.BY_SHARD or len(indexes) == 1:
            return [
                _Shard(index, limit, unread_score="0" if index >= self.cursor.shard else None)
                for index in indexes
            ]
        count = _share(limit, len(indexes))
        replies = await asyncio.gather(
            *(self._run(index, "scores", count, 0, call) for index in indexes),
            return_exceptions=True,
        )
        shards, ranks = [], []
        for index, reply in enumerate(replies):
            if isinstance(reply, BaseException):
                raise reply
            (scores,) = reply.body
            shards.append(_Shard(index, unread_score=text(scores[0]) if scores else None))
            own = [self._rank(index, score) for score in scores]
            # Assume that the unread entries have the last score, as the tasks of one batch do.
            ranks.append(chain(own, repeat(own[-1]) if len(own) > count else ()))
        for _, index in islice(heapq.merge(*ranks), limit):
            shards[abs(index)].expected_count += 1
        return shards

    async def _run(
        self, shard: int, view: str | int, count: int, max_bytes: int, call: Call
    ) -> ScriptReply:
        """Run the script ``list`` on the entries of a shard that come after the cursor."""
        cursor, score, last_id = self.cursor, self.cursor.score, self.cursor.id
        if shard != cursor.shard and cursor.order is Order.BY_SHARD:
            score, last_id = "", b""
        elif shard != cursor.shard:
            # Among equal scores the shard decides, whatever the ids are.
            last_id = _BEFORE_ALL_IDS if shard > cursor.shard else _AFTER_ALL_IDS
        args: Args = [
            int(self.state or 0), view, count, max_bytes, ENVELOPE_BYTES, score, last_id, self.key,
            int(cursor.order is Order.DESCENDING),
        ]  # fmt: skip
        return await self.scripts.run_on_shard(self.topic, shard, "list", args, call)

    async def _read(
        self, shard: _Shard, count: int, max_bytes: int, call: Call, *, full: bool
    ) -> None:
        """Read a shard's next entries with their tasks."""
        reply = await self._run(shard.index, int(full), count, max_bytes, call)
        (more, _, _, results), policies, entries = reply.body
        found = {
            task_id: _unpacked(self.topic, unpack_id(task_id), row, policies)
            for task_id, *row in results
        }
        shard.entries.extend(
            _Entry(text(score), task_id, *found.get(task_id, (None, 0)))
            for task_id, score in zip(entries[::2], entries[1::2], strict=True)
        )
        shard.unread_score = shard.entries.pop().score if more else None
        shard.expected_count = max(shard.expected_count - len(shard.entries), 0)


def _unpacked(
    topic: Topic, name: str, row: Sequence[Any], policies: Any
) -> tuple[Task | None, int]:
    """Return a listed task and its size in a response; no task if it is damaged."""
    record, state_record, expiry_ms, record_size_bytes = row
    try:
        task = unpack_task(
            topic.name,
            name,
            record,
            state_record,
            lease_expiry_ms=expiry_ms,
            record_size_bytes=record_size_bytes,
            policies=policies,
        )
    except StoreMalformed as error:
        # GetTask reports the error for this task; the others are still listed.
        log.error(  # noqa: TRY400 - no bug of ours
            "an unreadable task is left out of a listing: %(error)s", {"error": error}
        )
        return None, 0
    return task, len(name.encode()) + len(record) + len(state_record) + ENVELOPE_BYTES


async def tasks_by_id(
    scripts: ScriptRunner, topic: Topic, ids: Sequence[str], *, full: bool, call: Call
) -> tuple[list[Task], list[str]]:
    """Return the tasks with these ids that fit a response, and the ids that were not read.

    The shards are read in turn, because each script may return several MiB.
    """
    shards: dict[int, list[str]] = {}
    for task_id in ids:
        shards.setdefault(shard_of(task_id, topic.shards), []).append(task_id)
    tasks: list[Task] = []
    unread, left_bytes = dict.fromkeys(ids), LIMITS.retrieve_max_bytes
    for index, own in shards.items():
        args: Args = [int(full), *map(pack_id, own)]
        results, policies = (await scripts.run_on_shard(topic, index, "get", args, call)).body
        for task_id, (status, *row) in zip(own, rows(results), strict=False):
            if status == b"OK":
                task, size_bytes = _unpacked(topic, task_id, row, policies)
                if tasks and size_bytes > left_bytes:
                    return tasks, [*unread]
                tasks += [task] if task else []
                left_bytes -= size_bytes
            del unread[task_id]
    return tasks, [*unread]


ENTRIES_PER_SCRIPT_COUNT = 500
"""Entries that one script looks at: about a millisecond of the store."""
SCRIPTS_MAX_COUNT = 20
"""Scripts for one page at most."""

POSITION = re.compile(r"[1-9]\d{0,15}-\d{1,18}")
"""The id of an entry of a stream, as the store makes it."""
_UINT32_MAX = 2**32 - 1
_STATES = {state.name.lower(): state for state in TaskState}


@dataclass(frozen=True, slots=True)
class Transition:
    """One entry of the journal; see ddq.v1.Transition.

    Attributes:
        from_state: None: the task did not exist in this incarnation.
    """

    operation: str
    from_state: TaskState | None
    to_state: TaskState | None
    at_ms: int
    due_ms: int
    revision: int
    incarnation: int
    promotion: int
    attempt: int
    run: int
    leader_epoch: int
    leader_id: str


@dataclass(frozen=True, slots=True)
class History:
    """One page.

    Attributes:
        before: where the next page begins; empty: there is none.
        searched_ms: time of the earliest entry that was looked at; 0: there was none.
    """

    transitions: tuple[Transition, ...]
    before: str
    searched_ms: int


async def task_history(
    scripts: ScriptRunner, topic: Topic, task_id: str, *, limit: int, before: str, call: Call
) -> History:
    """Return one page of the transitions of a task.

    The journal has no index: each script looks at a bounded number of entries, and so does a page.

    Args:
        before: where the previous page ended, a POSITION; empty: begin with the latest entry.

    Raises:
        DdqError: as ScriptRunner.run_on_shard.
    """
    found: list[Transition] = []
    shard = shard_of(task_id, topic.shards)
    more = True
    searched = ""
    for _ in range(SCRIPTS_MAX_COUNT):
        args: Args = [task_id.encode(), before, limit - len(found), ENTRIES_PER_SCRIPT_COUNT]
        try:
            reply = await scripts.run_on_shard(topic, shard, "history", args, call)
        except DdqError:
            if not searched:
                raise
            # The page ends here, and the next one begins with the error or continues.
            break
        ((last, earlier, entries),) = reply.body
        searched = last.decode() or searched
        before = searched
        more = earlier == b"1"
        found += [_transition(entry) for entry in entries]
        if not more or len(found) >= limit or not POSITION.fullmatch(searched):
            break
    searched_ms = _number(searched.partition("-")[0])
    goes_on = more and POSITION.fullmatch(before)
    return History(tuple(found), before if goes_on else "", searched_ms)


def _transition(entry: Sequence[bytes]) -> Transition:
    """Decode a journal entry; malformed fields become 0 or empty."""
    fields: Mapping[str, str] = {
        name.decode(errors="replace"): value.decode(errors="replace")
        for name, value in zip(entry[::2], entry[1::2], strict=False)
    }

    def number(name: str, most: int = 10**15) -> int:
        return min(_number(fields.get(name, "")), most)

    return Transition(
        operation=fields.get("op", ""),
        from_state=_STATES.get(fields.get("from", "")),
        to_state=_STATES.get(fields.get("to", "")),
        at_ms=number("at_ms"),
        due_ms=number("due_ms"),
        revision=number("revision"),
        incarnation=number("incarnation"),
        promotion=number("promotion", _UINT32_MAX),
        attempt=number("attempt", _UINT32_MAX),
        run=number("run", _UINT32_MAX),
        leader_epoch=number("epoch"),
        leader_id=fields.get("owner", ""),
    )


def _number(text: str) -> int:
    """Return a whole number that the API can carry; 0 for anything else."""
    return int(text) if text.isascii() and text.isdecimal() and len(text) <= 15 else 0
