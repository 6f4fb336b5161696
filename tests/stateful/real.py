"""The real JobStore behind the specification's words: takes a Request, gives a Response.

Time and chance are the request's: the scripts read a key instead of the clock, and tokens and
jitter are handed out in the order in which the request names them.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Coroutine, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Any, TypeVar

import redis

from ddq.base.task_options import EXPIRE_AFTER, KEY, KEY_LIMIT
from ddq.config import Settings
from ddq.errors import DdqError
from ddq.store.pipeline.runner import Call, rows
from ddq.store.runtime.open import Store, open_store
from ddq.store.scheduler_api import Leadership
from ddq.store.schema import types as job_values
from ddq.store.schema.keys import ShardId, pack_id
from ddq.store.schema.options import pack_options
from ddq.store.schema.records import pack_topic_policy
from ddq.store.topology import StoreUrl, open_topology
from ddq.task import (
    NewTask,
    OnConflict,
    Outcome,
    ResultStatus,
    RetryOverrides,
    Schedule,
    Task,
    TaskState,
    Topic,
    TopicSettings,
)
from models import operations as ops
from tests.stateful.dump import HEADERS, HEADERS_MARK
from tests.support.store import scripts_with

T = TypeVar("T")

CLOCK_KEY = "test:clock_ms"
CLOCK_LUA = f"local function now_ms() return tonumber(redis.call('GET', '{CLOCK_KEY}')) end\n"
TOPIC = "t"
TOKEN_BYTES = 16
_FAR_S = 60.0

_STATUS = {
    "TASK_ID_CONFLICT": "CONFLICT",
    "TASK_READY": "READY",
    "TASK_LEASED": "LEASED",
    "TASK_FINISHED": "FINISHED",
    "TASK_NOT_FOUND": "NOT_FOUND",
    "TASK_NOT_DEAD": "NOT_DEAD",
    "REVISION_MISMATCH": "REVISION",
    "TOPIC_FULL": "FULL",
    "LEASE_LOST": "LEASE_LOST",
    "SNOOZE_LIMIT": "SNOOZED_OUT",
    "STORE_MALFORMED": "MALFORMED",
}
_MODES = {
    "fail": OnConflict.FAIL,
    "existing": OnConflict.RETURN_EXISTING,
    "replace_scheduled": OnConflict.REPLACE_IF_SCHEDULED,
    "replace_finished": OnConflict.REPLACE_IF_FINISHED,
    "debounce": OnConflict.DEBOUNCE,
    "debounce_or_follow": OnConflict.DEBOUNCE_OR_FOLLOW,
}


class GivenEntropy:
    """Hands out the tokens and numbers that a request names, in its order."""

    def __init__(self) -> None:
        self.tokens: deque[bytes] = deque()
        self.numbers: deque[float] = deque()
        self._lineages = 0

    def token(self, size_bytes: int) -> bytes:
        """Named tokens; a lineage tag, which is shorter, is only counted."""
        count, rest = divmod(size_bytes, TOKEN_BYTES)
        if count and not rest and self.tokens:
            return b"".join(self.tokens.popleft() for _ in range(count))
        self._lineages += 1
        return self._lineages.to_bytes(size_bytes, "big")

    def random(self) -> float:
        """A named number."""
        return self.numbers.popleft() if self.numbers else 0.0


class GivenClock:
    """The caller's clock, as the request says."""

    def __init__(self) -> None:
        self.ms = 0

    def now_ms(self) -> int:
        """Milliseconds since 1970."""
        return self.ms


@dataclass(frozen=True)
class Failure:
    """A call that the store refused as a whole."""

    error: DdqError


class RealShard:
    """One topic of one shard on a real server.

    Args:
        socket: of the server, whose database is emptied.
        replace: other texts for some scripts, to plant a mistake.
    """

    def __init__(self, socket: str, replace: Mapping[str, str] | None = None) -> None:
        self.redis = redis.Redis(unix_socket_path=socket)
        self.redis.flushdb()
        self.runner = asyncio.Runner()
        self.entropy = GivenEntropy()
        self.clock = GivenClock()
        self._store_ms: int | None = None
        self.set_clock(1_000_000)
        self.clock.ms = 1_000_000
        self.scripts = scripts_with({"clock": CLOCK_LUA, **(replace or {})})
        self.store: Store = open_store(
            open_topology(StoreUrl("unix", path=Path(socket))),
            Settings(
                max_request_age_ms=10_000,
                promote_batch_count=3,
                leader_lease_ms=5_000,
                store_timeout_ms=60_000,
            ),
            scripts=self.scripts,
            clock=self.clock,
            entropy=self.entropy,
        )
        self.last_survey: Any = None
        self.told: dict[bytes, tuple[int, bool, str]] = {}
        """By token: a lease's topic_max_attempts, has_topic_attempts and snooze reason."""
        self.id = ShardId(TOPIC, 0)
        self.topic: Topic = self.wait(self._create())

    async def _create(self) -> Topic:
        call = Call(asyncio.get_running_loop().time() + _FAR_S)
        topic, _ = await self.store.topics.create(TOPIC, 1, TopicSettings(), call)
        return topic

    def recreate(self) -> None:
        """Delete the topic, and create it again."""
        call = Call(self.runner.get_loop().time() + _FAR_S)
        progress = self.wait(self.store.operator_api.delete_topic(self.topic, call))
        assert progress.done, "G4 cancel is final: the deletion of a topic does not end"
        self.topic = self.wait(self._create())

    def wait(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Runs one coroutine to its end."""
        return self.runner.run(coroutine)

    def close(self) -> None:
        """Closes both connections."""
        self.wait(self.store.close())
        self.runner.close()
        self.redis.close()

    def set_clock(self, now_ms: int) -> None:
        """What the scripts take for the time from now on."""
        if now_ms != self._store_ms:
            self.redis.set(CLOCK_KEY, now_ms)
            self._store_ms = now_ms

    def migrate(self, limit: int) -> int:
        """Run one step of a migration, and return how many entries are left."""
        args: list[bytes | int] = [pack_topic_policy(self.topic.settings.retry_policy), limit]
        call = Call(self.runner.get_loop().time() + _FAR_S, durable=False)
        reply = self.wait(self.store.scripts.run_on_shard(self.topic, 0, "migrate", args, call))
        return int(reply.body[0][1])

    def ask(self, request: ops.Request, now_ms: int) -> ops.Response:
        """Runs a request at a moment."""
        self.set_clock(now_ms)
        self.clock.ms = request.caller_ms
        try:
            results, at_ms = self.wait(self._dispatch(request))
        except DdqError as error:
            return ops.Response(error.reason)
        return ops.Response("OK", at_ms, results)

    async def _dispatch(self, request: ops.Request) -> tuple[tuple[Any, ...], int]:
        call = Call(
            asyncio.get_running_loop().time() + _FAR_S, request.not_after_ms, request.request_id
        )
        kind = type(request.operations[0])
        handled: Handled = await _HANDLERS[kind](self, request.operations, call)
        return handled


# How each operation is asked of JobStore and what its outcome is called in the specification.
# A handler returns the results and the moment at which the script ran.

Handled = tuple[tuple[Any, ...], int]


def _status(error: DdqError) -> str:
    return refusal(error.reason, error.metadata)[0]


def refusal(reason: str, metadata: Mapping[str, str]) -> tuple[Any, ...]:
    """Return an item's error as the specification states it."""
    if "same_content" in metadata:
        numbers = (int(metadata[name]) for name in ("revision", "incarnation", "due_ms"))
        return ("STOPPED", ops.State[metadata["state"]], *numbers)
    if reason == "WRONG_FUNCTION":
        return (f"{reason} {metadata['function']}",)
    return ("UNFOLLOWED" if "successor_removed" in metadata else _STATUS.get(reason, reason),)


def _results(outcomes: Sequence[Outcome[Any]], describe: Any) -> Handled:
    """Each item's result; a refusal of the whole call is raised."""
    results, at_ms = [], 0
    for outcome in outcomes:
        if outcome.receipt is None:
            assert outcome.error is not None
            raise outcome.error
        at_ms = outcome.receipt.store_ms
        if outcome.error is not None:
            results.append(refusal(outcome.error.reason, outcome.error.metadata))
        else:
            results.append(describe(outcome.value))
    return tuple(results), at_ms


def _schedule(when: ops.When) -> Schedule:
    return Schedule(when.value_ms, when.absolute)


def stated_attempts(policy: ops.Policy) -> int | None:
    """Return the max_attempts that a producer sends to a topic with the default settings."""
    return None if policy.has_topic_attempts(ops.Policy().max_attempts) else policy.max_attempts


def short_digest(content: bytes) -> bytes:
    """Return the digest of a content: its beginning, except for series, which all begin alike."""
    return (sha256(content).hexdigest().encode() if b"@series" in content else content)[:16]


def new_task(op: ops.Enqueue) -> NewTask:
    """A task for JobStore: its content gives the headers, the payload and the digest."""
    policy = op.policy
    options = {EXPIRE_AFTER: op.expire_after_ms, KEY: op.key, KEY_LIMIT: op.key_limit}
    return NewTask(
        id=op.id,
        payload=op.content.removeprefix(HEADERS_MARK),
        headers=HEADERS if op.content.startswith(HEADERS_MARK) else {},
        schedule=_schedule(op.when),
        retry_policy=RetryOverrides(
            stated_attempts(policy),
            policy.initial_backoff_ms,
            policy.max_backoff_ms,
            policy.multiplier_milli / 1000,
            policy.jitter_milli / 1000,
        ),
        digest=short_digest(op.content).ljust(16, b"\0"),
        on_conflict=_MODES[op.on_conflict],
        expected_revision=op.expected_revision,
        debounce_limit_ms=op.limit_ms,
        options=pack_options({option: value for option, value in options.items() if value}),
        expected_functions=op.expected_functions,
    )


async def _enqueue(real: RealShard, items: Sequence[ops.Enqueue], call: Call) -> Handled:
    outcomes = await real.store.jobs.enqueue(TOPIC, [new_task(item) for item in items], call)
    return _results(
        outcomes,
        lambda value: (
            "FOLLOWS" if value.is_successor else "CREATED" if value.created else "EXISTS",
            ops.State(value.state),
            value.revision,
            value.incarnation,
            value.due_ms,
        ),
    )


async def _retrieve(real: RealShard, items: Sequence[ops.Retrieve], call: Call) -> Handled:
    (op,) = items
    reply = await real.store.jobs.retrieve(
        real.topic,
        0,
        max_tasks=len(op.tokens),
        max_bytes=min(op.max_bytes, 1 << 40),
        lease_ms=op.lease_ms,
        call=call,
        recall_only=op.recall_only,
        offer=job_values.Offer(real.topic, 0, call.request_id, 0, b"".join(op.tokens)),
        is_prefetch=op.is_prefetch,
        extra_tasks=op.extra_tasks,
    )
    leases, repeated, ready, _ = reply
    real.told = {
        each.token: (each.topic_max_attempts, each.has_topic_attempts, each.task.snooze_reason)
        for each in leases
    }
    status = "LAST_ATTEMPT" if isinstance(reply, job_values.PrefetchRefused) else "LEASED"
    granted = tuple((lease.task.id, lease.token, lease.expiry_ms) for lease in leases)
    at_ms = leases[0].receipt.store_ms if leases else 0
    return (("REPEATED" if repeated else status, ready, granted),), at_ms


async def _withdraw(real: RealShard, items: Sequence[ops.Withdraw], call: Call) -> Handled:
    (op,) = items
    offer = job_values.Offer(real.topic, 0, call.request_id, op.not_after_ms, b"".join(op.tokens))
    return (("OK" if await real.store.jobs.withdraw(offer, call) else "AGAIN",),), 0


async def _ack(real: RealShard, items: Sequence[ops.Ack], call: Call) -> Handled:
    real.store.jobs.result_budget_bytes = items[0].budget_bytes
    settlements = [
        job_values.ResultSettlement(
            item.id, item.token, item.result, item.result_dropped, short_result=item.short_result
        )
        if item.reports_result
        else job_values.Settlement(item.id, item.token)
        for item in items
    ]
    return _results(await real.store.jobs.ack(TOPIC, settlements, call), acked)


def acked(value: Any) -> tuple[Any, ...]:
    """Return the store's or the service's reply to an ack as the specification states it."""
    status = (ResultStatus(value.result_status).name,) if value.result_status else ()
    return ("OK", value.revision, *status)


def result_view(status: int, result: bytes | None) -> tuple[Any, ...]:
    """Return the elements that a task's result adds to the specification's reply to a Get."""
    has_result = status > ResultStatus.NONE or result is not None
    return (ResultStatus(status).name, result) if has_result else ()


async def _run_again(real: RealShard, items: Sequence[ops.RunAgain], call: Call) -> Handled:
    (op,) = items
    content = None
    if op.content is not None:
        content = job_values.Content(op.content, {}, op.content[:16].ljust(16, b"\0"))
    item = job_values.Continuation(op.id, op.token, _schedule(op.when), content)
    outcome = await real.store.jobs.run_again(TOPIC, item, call)
    return _results(
        [outcome],
        lambda value: (
            ("CANCELLED", value.revision, value.incarnation)
            if value.is_cancelled
            else ("OK", value.incarnation, value.due_ms)
        ),
    )


async def _release(real: RealShard, items: Sequence[ops.Release], call: Call) -> Handled:
    settlements = [job_values.Settlement(item.id, item.token) for item in items]
    outcomes = await real.store.jobs.release(TOPIC, settlements, call)
    return _results(outcomes, lambda value: ("OK", value.revision))


async def _snooze(real: RealShard, items: Sequence[ops.Snooze], call: Call) -> Handled:
    real.store.jobs.snoozes_max_count = items[0].limit
    postponed = [
        job_values.SnoozeItem(item.id, item.token, item.delay_ms, item.reason) for item in items
    ]
    outcomes = await real.store.jobs.snooze(TOPIC, postponed, call)
    return _results(outcomes, lambda value: ("OK", value.revision, value.at_ms))


async def _extend(real: RealShard, items: Sequence[ops.Extend], call: Call) -> Handled:
    extensions = [job_values.Extension(item.id, item.token, item.lease_ms) for item in items]
    outcomes = await real.store.jobs.extend(TOPIC, extensions, call)
    return _results(outcomes, lambda value: ("OK", value.revision, value.at_ms))


async def _nack(real: RealShard, items: Sequence[ops.Nack], call: Call) -> Handled:
    real.entropy.numbers = deque(item.random for item in items)
    rejections = [
        job_values.NackItem(
            item.id, item.token, item.delay_ms, item.dead, item.error, item.max_attempts
        )
        for item in items
    ]
    outcomes = await real.store.jobs.nack(TOPIC, rejections, call)
    real.entropy.numbers.clear()
    return _results(
        outcomes, lambda value: ("OK", ops.State(value.state), value.revision, value.at_ms)
    )


async def _cancel(real: RealShard, items: Sequence[ops.Cancel], call: Call) -> Handled:
    removals = [
        job_values.CancelItem(item.id, item.revoke, item.expected_revision, item.expected_functions)
        for item in items
    ]
    outcomes = await real.store.jobs.remove(TOPIC, removals, call)
    return _results(
        outcomes,
        lambda value: (
            "ALREADY" if value.already else "CANCELLED", value.revision, value.incarnation,
        ),
    )  # fmt: skip


async def _cancel_by_key(real: RealShard, items: Sequence[ops.CancelByKey], call: Call) -> Handled:
    """One step of the script: OperatorApi's own loop would run several."""
    (op,) = items
    args = [call.request_id, op.key, int(op.revoke), op.limit]
    reply = await real.store.scripts.run_on_shard(real.topic, 0, "cancel_by_key", args, call)
    return (tuple(reply.body[0]),), reply.store_ms


async def _reschedule(real: RealShard, items: Sequence[ops.Reschedule], call: Call) -> Handled:
    (op,) = items
    outcome = await real.store.jobs.reschedule(
        TOPIC, op.id, _schedule(op.when), op.expected_revision, call, op.expected_functions
    )
    return _results([outcome], lambda value: ("OK", value.revision, value.at_ms))


def _view(task: Task) -> tuple[Any, ...]:
    return (
        task.id, ops.State(task.state), task.revision, task.incarnation, task.promotion,
        task.attempt, task.run, task.due_ms, task.last_error, task.deadline_ms, task.has_successor,
        task.cancel_requested, task.first_due_ms,
    )  # fmt: skip


async def _get(real: RealShard, items: Sequence[ops.Get], call: Call) -> Handled:
    (op,) = items
    outcome = await real.store.jobs.get(TOPIC, op.id, full=True, call=call)
    return _results(
        [outcome], lambda task: ("OK", _view(task), *result_view(task.result_status, task.result))
    )


async def _list(real: RealShard, items: Sequence[ops.List], call: Call) -> Handled:
    """JobStore reads on until the page is full, so only what it lists is compared."""
    (op,) = items
    cursor = job_values.Cursor()
    if op.after is not None:
        cursor = job_values.Cursor(0, str(op.after[0]), op.after[1].encode())
    tasks, _ = await real.store.jobs.list_tasks(
        TOPIC, TaskState(op.state), full=False, limit=op.limit, cursor=cursor, call=call, key=op.key
    )
    assert all(task.result is None for task in tasks), "a list contains a result"
    return (("OK", tuple(_view(task) for task in tasks)),), 0


async def _redrive(
    real: RealShard, items: Sequence[ops.Redrive | ops.PurgeDead], call: Call
) -> Handled:
    """One step of the script: JobStore's own loop would run several."""
    (op,) = items
    script = "redrive" if isinstance(op, ops.Redrive) else "purge_dead"
    reply = await real.store.scripts.run_on_shard(
        real.topic, 0, script, [call.request_id, op.limit, *map(pack_id, op.ids)], call
    )
    (redriven, done), results = reply.body
    statuses = tuple(status.decode() for (status,) in rows(results))
    return ((redriven, done, statuses),), reply.store_ms


async def _delete_dead(real: RealShard, items: Sequence[ops.DeleteDead], call: Call) -> Handled:
    (op,) = items
    try:
        revision, receipt = await real.store.operator_api.delete_dead(
            real.topic, op.id, op.expected_revision, call
        )
    except DdqError as error:
        if error.reason in _STATUS and error.metadata:
            return ((_status(error),),), 0
        raise
    return (("OK", revision),), receipt.store_ms


async def _purge(real: RealShard, items: Sequence[ops.Purge], call: Call) -> Handled:
    """One step of the script, as above."""
    (op,) = items
    reply = await real.store.scripts.run_on_shard(
        real.topic, 0, "purge", [call.request_id, op.limit], call
    )
    purged, done = reply.body[0]
    return ((purged, done),), reply.store_ms


async def _configure(real: RealShard, items: Sequence[ops.Configure], call: Call) -> Handled:
    (op,) = items
    reply = await real.store.scripts.run_checked(
        real.topic,
        real.id,
        "configure",
        [
            int(op.paused),
            0,
            op.max_tasks,
            op.retention_ms,
            1,
            1_000,
            pack_topic_policy(real.topic.settings.retry_policy),
            op.max_bytes,
            op.max_leased,
            op.interval_us,
            op.dead_retention_ms,
        ],
        call,
    )
    return (("OK",),), reply.store_ms


async def _survey(real: RealShard, items: Sequence[ops.Survey], call: Call) -> Handled:
    survey = real.last_survey = await real.store.scheduler_api.survey(real.topic, real.id, call)
    counts = {name: value for name, value in (survey.counts | survey.events).items() if value}
    return (("OK", counts),), survey.receipt.store_ms


async def _acquire(real: RealShard, items: Sequence[ops.Acquire], call: Call) -> Handled:
    (op,) = items
    real.entropy.tokens = deque([op.nonce])
    held = Leadership(op.held_nonce, op.held_epoch) if op.held_nonce else None
    acquired = await real.store.scheduler_api.acquire(
        real.topic, real.id, held, call, rank=op.rank, challenge=op.challenge
    )
    leadership = acquired.leadership
    if leadership is None:
        status = "TAKEN"
    else:
        status = "KEPT" if held and leadership.nonce == held.nonce else "ACQUIRED"
    return ((status, acquired.remaining_ms),), acquired.next_wake_up.store_ms


async def _resign(real: RealShard, items: Sequence[ops.Resign], call: Call) -> Handled:
    (op,) = items
    held = Leadership(op.nonce, op.epoch)
    resigned = await real.store.scheduler_api.resign(real.topic, real.id, held, call)
    return (("RESIGNED" if resigned else "NOT_LEADER",),), 0


async def _promote(real: RealShard, items: Sequence[ops.Promote], call: Call) -> Handled:
    (op,) = items
    held = Leadership(op.nonce, op.epoch)
    moved = await real.store.scheduler_api.promote(real.topic, real.id, held, call)
    status = "NOT_LEADER" if moved.deposed else "OK"
    return ((status, moved.count, moved.late_ms),), moved.next_wake_up.store_ms


async def _reap(real: RealShard, items: Sequence[ops.Reap], call: Call) -> Handled:
    (op,) = items
    real.entropy.numbers = deque(op.randoms)
    held = Leadership(op.nonce, op.epoch)
    moved = await real.store.scheduler_api.reap(real.topic, real.id, held, call)
    real.entropy.numbers.clear()
    return (("NOT_LEADER" if moved.deposed else "OK", moved.count),), moved.next_wake_up.store_ms


async def _expire_tasks(real: RealShard, items: Sequence[ops.ExpireTasks], call: Call) -> Handled:
    (op,) = items
    held = Leadership(op.nonce, op.epoch)
    moved = await real.store.scheduler_api.expire(real.topic, real.id, held, call, op.limit)
    return (("NOT_LEADER" if moved.deposed else "OK", moved.count),), moved.next_wake_up.store_ms


async def _collect(real: RealShard, items: Sequence[ops.Collect], call: Call) -> Handled:
    collected, next_wake_up = await real.store.scheduler_api.collect(real.topic, real.id, call)
    return ((collected,),), next_wake_up.store_ms


_HANDLERS: dict[type, Any] = {
    ops.Enqueue: _enqueue, ops.Retrieve: _retrieve, ops.Ack: _ack, ops.RunAgain: _run_again,
    ops.Nack: _nack, ops.Withdraw: _withdraw,
    ops.Extend: _extend, ops.Release: _release, ops.Snooze: _snooze, ops.Cancel: _cancel,
    ops.Reschedule: _reschedule, ops.Get: _get, ops.List: _list, ops.Redrive: _redrive,
    ops.DeleteDead: _delete_dead, ops.Purge: _purge, ops.Configure: _configure,
    ops.Survey: _survey, ops.Acquire: _acquire, ops.Resign: _resign, ops.Promote: _promote,
    ops.Reap: _reap, ops.Collect: _collect, ops.ExpireTasks: _expire_tasks,
    ops.CancelByKey: _cancel_by_key, ops.PurgeDead: _redrive,
}  # fmt: skip


def comparable(request: ops.Request, response: ops.Response) -> ops.Response:
    """The specification's answer with what JobStore does not pass on left out."""
    if response.status in {"CLOCK_UNSAFE", "REQUEST_EXPIRED"}:
        return response
    results = []
    for op, result in zip(request.operations, response.results, strict=True):
        results.append(_comparable(op, result))
    moment = response.now_ms
    if _moment_is_hidden(request, response):
        moment = 0
    return ops.Response(response.status, moment, tuple(results))


def _moment_is_hidden(request: ops.Request, response: ops.Response) -> bool:
    op, result = request.operations[0], response.results[0]
    if isinstance(op, ops.Retrieve):
        return not result[2]
    if isinstance(op, ops.DeleteDead):
        return result[0] != "OK"
    return isinstance(op, ops.List | ops.Resign | ops.Withdraw)


def _comparable(op: ops.Operation, result: tuple[Any, ...]) -> tuple[Any, ...]:
    if isinstance(op, ops.List):
        return ("OK", result[3])
    if isinstance(op, ops.Acquire):
        return (result[0], result[2])
    if isinstance(op, ops.Collect):
        return (sum(result),)
    if isinstance(op, ops.Enqueue) and result[0] not in {"CREATED", "EXISTS", "FOLLOWS", "STOPPED"}:
        return ("CONFLICT" if result[0] == "SCHEDULED" else result[0],)
    if isinstance(op, ops.RunAgain) and result[0] == "CANCELLED":
        return result
    if isinstance(op, ops.Cancel):
        return result if result[0] in {"CANCELLED", "ALREADY"} else result[:1]
    if isinstance(op, ops.Nack) and result[0] == "OK" and result[1] != ops.State.SCHEDULED:
        return (*result[:3], 0)
    plain = ops.Redrive | ops.Purge | ops.Retrieve | ops.Configure | ops.Survey | ops.Resign
    if isinstance(
        op, plain | ops.Promote | ops.Reap | ops.ExpireTasks | ops.CancelByKey | ops.PurgeDead
    ):
        return result
    return result if result[0] == "OK" or isinstance(op, ops.Enqueue) else result[:1]
