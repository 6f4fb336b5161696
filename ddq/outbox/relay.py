"""Send the rows of an outbox, so that each takes effect once and in order (ADR 067).

A relay claims rows, sends their requests, and deletes the rows. Three rules make that safe with
any number of relays, which may crash or pause at any point:

1. A row is sent only after the earlier rows for its id or key have left the waiting state.
2. A request's deadline is fixed before its claim begins, and passes before the claim expires. A
   paused relay's request therefore has no effect once another relay can hold the row.
3. A row that may have taken effect keeps its request id, by which the store recognizes a replay.
"""

import dataclasses
import math
import time
import uuid
from collections import Counter
from collections.abc import Callable, Sequence
from typing import TypeAlias

from google.protobuf.message import DecodeError

from ddq import errors
from ddq.client import Client, Enqueued, NewTask, OnConflict
from ddq.client.codec.tasks import already_enqueued
from ddq.deferred.causes import cause_of
from ddq.deferred.guard import IsForeign
from ddq.deferred.order import STEP_MAX_COUNT, Label, labels, limited, steps
from ddq.deferred.outcomes import Outcome, failure, with_advice
from ddq.deferred.requests import KEY_CANCELS, Kind, Request
from ddq.outbox.rows import Claimed, RowState, Waiting, new_request_id, request_of
from ddq.outbox.table import RelayTable
from ddq.telemetry.logs import escaping_logger

log = escaping_logger("ddq.outbox")

SEND_S = 5.0
"""The time for claiming and sending one step."""
CLAIM_MS = 8_000
"""Longer than SEND_S by more than twice the default max_clock_skew."""
WINDOWS = (STEP_MAX_COUNT, 4 * STEP_MAX_COUNT, 16 * STEP_MAX_COUNT)
"""How many rows a relay reads. It takes the next number if it can send none of those rows."""
TURN_COUNT = 32
"""How many rows of one id and kind a round sends. Each takes a step, while later rows wait."""
WARN_EVERY_S = 60.0
LATE_MS = 2_000
OLD_MS = 60_000
CLOCK_TOLERANCE_MS = 1_000

Send: TypeAlias = Callable[[Sequence[Request], float], Sequence[Outcome]]
"""Sends independent requests, which have no effect after the given monotonic time."""

_CANCELS = {Kind.CANCEL, *KEY_CANCELS}

_MISSING_TOPIC_MARK = "waits for its topic: "
"""Begins the error of a waiting cancel that has once found its topic missing."""


class Relay:
    """Sends the waiting rows of one topic in one database. Its methods block.

    Args:
        is_foreign: see ``Request``.
    """

    def __init__(
        self,
        table: RelayTable,
        send: Send,
        clock: Callable[[], float] = time.monotonic,
        *,
        is_foreign: IsForeign | None = None,
    ) -> None:
        self._table = table
        self._send = send
        self._clock = clock
        self._is_foreign = is_foreign
        self._warned_s: dict[str, float] = {}
        self._found_full = False

    def run_round(self, should_stop: Callable[[], bool] = lambda: False) -> int:
        """Send the oldest rows that can be sent, and return the number of rows claimed."""
        for limit in WINDOWS:
            rows = self._read(limit)
            if rows and rows[0].age_ms > OLD_MS:
                self.warn("its oldest row has waited %(age_s)d s", age_s=rows[0].age_ms // 1_000)
            count = self._send_rows(rows, should_stop)
            if self._found_full:
                count += self._send_cancels(should_stop)
            if count or len(rows) < limit:
                return count
        return 0

    def _read(self, limit: int) -> list[Waiting]:
        """Return the oldest rows, in which no id or cancelled key crowds out the others."""
        rows = self._table.waiting(limit)
        repeats = Counter(row.task_id or row.key for row in rows if not _is_obsolete(row))
        if max(repeats.values(), default=0) > TURN_COUNT:
            return self._table.waiting_in_turns(limit, TURN_COUNT)
        return rows

    def _send_cancels(self, should_stop: Callable[[], bool]) -> int:
        """Let cancels pass the enqueues that wait for room in the topic, since they make room."""
        self._found_full = False
        rows = [
            row if row.kind in _CANCELS or _is_obsolete(row) else row._replace(is_claimed=True)
            for row in self._read(WINDOWS[-1])
        ]
        return self._send_rows(rows, should_stop)

    def _send_rows(self, rows: list[Waiting], should_stop: Callable[[], bool]) -> int:
        if all(row.is_claimed for row in rows):
            return 0
        self._table.supersede()
        # Obsolete rows need no request, so any number of them for one id share a step.
        obsolete = [row for row in rows if _is_obsolete(row)]
        others = [row for row in rows if not _is_obsolete(row)]
        plan = [[obsolete[at] for at in step] for step in limited(obsolete, range(len(obsolete)))]
        plan += [[others[at] for at in step] for step in steps(others)]
        # For each label, the first row that still waits. Later rows that depend on it must too.
        blocked_from: dict[Label, float] = {}

        def is_blocked(row: Waiting) -> bool:
            return any(blocked_from.get(label, math.inf) < row.id for label in labels(row)[1])

        count = 0
        for step in plan:
            if should_stop():
                break
            free = [
                row for row in step if not (row.is_claimed or (blocked_from and is_blocked(row)))
            ]
            is_finished = self._send_step(free) if free else {}
            count += len(is_finished)
            for row in step:
                if not is_finished.get(row.id):
                    for label in labels(row)[0]:
                        blocked_from[label] = min(row.id, blocked_from.get(label, math.inf))
        return count

    def _send_step(self, rows: list[Waiting]) -> dict[int, bool]:
        """Claim, send and settle rows. Return for each claimed row whether it waits no longer."""
        deadline_s = self._clock() + SEND_S
        request_id = new_request_id()
        claimed = self._table.claim([row.id for row in rows], request_id, CLAIM_MS)
        if not claimed:
            return {}
        requests: dict[int, Request] = {}
        failed: dict[int, tuple[Claimed, RowState, str]] = {}
        for row in rows:
            if row.id in claimed and not _is_obsolete(row):
                try:
                    requests[row.id] = _request(self._table.topic, row, claimed[row.id])
                    requests[row.id].is_foreign = self._is_foreign
                except (ValueError, OverflowError, DecodeError) as damage:
                    text = f"the row is damaged, or a newer version of ddq wrote it: {damage}"
                    failed[row.id] = claimed[row.id], RowState.REJECTED, text
        outcomes = self._send_requests([*requests.values()], deadline_s) if requests else ()
        for (row_id, request), outcome in zip(requests.items(), outcomes, strict=True):
            is_replay = request.request_id != request_id
            error = _error_of(request, outcome)
            if is_replay and error and already_enqueued(request.task_id or "", error):
                continue  # an earlier claim may have created the task, which has ended since
            if error is not None:
                kept = claimed[row_id]
                # A cancel of a key takes several calls, of which only the last has failed.
                if request.kind not in KEY_CANCELS and error.definite and not is_replay:
                    kept = kept._replace(request_id=None)
                failed[row_id] = kept, *_after_failure(request, error)
                self._found_full |= isinstance(error, errors.TopicFull)
            elif isinstance(outcome, errors.TaskFinished):
                self._check_cancel(request, claimed[row_id])
        self._check_clock(outcomes, next(iter(claimed.values())), deadline_s - SEND_S)
        self._table.settle([each for each in claimed if each not in failed], [*failed.values()])
        for each in failed.values():
            self._report(*each)
        return {
            each: each not in failed or failed[each][1] is RowState.REJECTED for each in claimed
        }

    def _send_requests(self, requests: list[Request], deadline_s: float) -> Sequence[Outcome]:
        """Send a step. A cancel must not block the first enqueue, which would create the topic."""
        outcomes = [*self._send(requests, deadline_s)]
        missed = [
            at
            for at, outcome in enumerate(outcomes)
            if requests[at].task is None and isinstance(outcome, errors.TopicNotFound)
        ]
        if missed and self._table.has_enqueue():
            self._send([_first_use(self._table.topic)], deadline_s)
            again = self._send([requests[at] for at in missed], deadline_s)
            for at, outcome in zip(missed, again, strict=True):
                outcomes[at] = outcome
        return outcomes

    def _check_cancel(self, request: Request, row: Claimed) -> None:
        """Warn if the task of a cancel may have finished only because the row had to wait."""
        waited_ms = row.until_ms - CLAIM_MS - row.created_ms
        if waited_ms > LATE_MS:
            log.warning(
                "%(topic)s/%(task)s was not cancelled, because it has finished; the cancel waited "
                "%(waited_s)d s in the outbox",
                {"topic": request.topic, "task": request.task_id, "waited_s": waited_ms // 1_000},
            )

    def _check_clock(self, outcomes: Sequence[Outcome], row: Claimed, began_s: float) -> None:
        first = next((each for each in outcomes if isinstance(each, Enqueued)), None)
        if first is None or first.receipt.store_time is None:
            return
        behind_ms = first.receipt.store_time.timestamp() * 1_000 - (row.until_ms - CLAIM_MS)
        elapsed_ms = (self._clock() - began_s) * 1_000
        if not -CLOCK_TOLERANCE_MS <= behind_ms <= elapsed_ms + CLOCK_TOLERANCE_MS:
            self.warn(
                "the clocks of the database and the store differ by %(skew_s).0f s, and delays "
                "are off by that much; synchronize the clocks",
                skew_s=abs(behind_ms) / 1_000,
            )

    def _report(self, row: Claimed, state: RowState, error: str) -> None:
        if state is RowState.WAITING:
            self.warn("rows cannot be sent now, and are retried: %(error)s", error=error)
        else:
            log.error(
                "the outbox of %(topic)s: row %(row)d was rejected, and is kept; see `ddq outbox "
                "list`: %(error)s",
                {"topic": self._table.topic, "row": row.id, "error": error},
            )

    def warn(self, message: str, **fields: object) -> None:
        """Log a warning about this outbox, each message at most once a minute."""
        now_s = self._clock()
        if now_s - self._warned_s.get(message, -math.inf) >= WARN_EVERY_S:
            self._warned_s[message] = now_s
            line = "the outbox of %(topic)s: " + message
            log.warning(line, {"topic": self._table.topic, **fields})


async def withheld(
    client: Client, requests: Sequence[Request], timeout_s: float
) -> dict[int, errors.DdqError]:
    """Return by position the outcome of each request of one topic that must not be sent.

    This keeps a cancel that waited for its topic away from tasks that were enqueued long after it.
    A restore may bring back the task of such a cancel, and a restored topic keeps its creation
    time. A topic that was created after the cancel has only newer tasks.
    """
    times_ms = {
        at: each.topic_before_ms
        for at, each in enumerate(requests)
        if each.topic_before_ms and each.task is None
    }
    if not times_ms:
        return {}
    try:
        topic = await client.get_topic(requests[0].topic, timeout_s=timeout_s)
    except errors.PermissionDenied:
        text = (
            "the topic was missing, and the worker's token may not read whether it was restored; "
            "retry this cancel after a restore, and otherwise delete it"
        )
        return dict.fromkeys(times_ms, errors.FailedPrecondition(text))
    except errors.DdqError as error:
        return dict.fromkeys(times_ms, error)
    created_ms = topic.create_time.timestamp() * 1_000 if topic.create_time else 0
    late = errors.TaskNotFound("the topic is newer than the cancel")
    return {at: late for at, before_ms in times_ms.items() if created_ms >= before_ms}


def _is_obsolete(row: Waiting) -> bool:
    """Return whether a later row undoes all that this enqueue would do.

    After an outage the task may be overdue, and would start before its cancel arrives.
    """
    return row.is_overridden or (row.is_key_cancelled and row.kind == Kind.ENQUEUE)


def _request(topic: str, row: Waiting, claimed: Claimed) -> Request:
    request = request_of(topic, row, claimed)
    if (claimed.error or "").startswith(_MISSING_TOPIC_MARK):
        request = dataclasses.replace(request, topic_before_ms=claimed.created_ms)
    if row.is_key_cancelled and request.kind is Kind.DEBOUNCE:
        # The new task is obsolete, but the task that it replaces may have another key.
        return dataclasses.replace(request, kind=Kind.CANCEL, task=None)
    return request


def _first_use(topic: str) -> Request:
    """Return an enqueue that stores no task, but creates the topic if any enqueue would."""
    unused = uuid.uuid4().hex
    task = NewTask(id=unused, on_conflict=OnConflict.REPLACE_IF_SCHEDULED, expected_revision=1)
    return Request(topic, Kind.REPLACE, unused, task=task, request_id=unused)


def _error_of(request: Request, outcome: Outcome) -> errors.DdqError | None:
    """Return the error that keeps a row. A restore may bring back the tasks of a missing topic."""
    return outcome if isinstance(outcome, errors.TopicNotFound) else failure(request, outcome)


def _after_failure(request: Request, error: errors.DdqError) -> tuple[RowState, str]:
    """Return the new state and error of a row."""
    text = with_advice(error).replace("\0", " ")
    if not cause_of(request, error).retries_row:
        return RowState.REJECTED, text
    was_missing = request.topic_before_ms or isinstance(error, errors.TopicNotFound)
    return (
        RowState.WAITING,
        _MISSING_TOPIC_MARK + text if was_missing and request.task is None else text,
    )
