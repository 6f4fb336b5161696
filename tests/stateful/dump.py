"""Reads a real shard's keys as a specification's Shard, and checks that they agree.

What is compared is everything: each field of each task, every index, counter and record. A check
names the promise that a disagreement would break.
"""

from __future__ import annotations

import struct
import uuid
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import redis

from ddq.store.schema.keys import ShardId
from ddq.store.schema.records import pack_headers
from models.key_limits import WAITING_MS, fill_slots, has_slot, is_waiting, within_limits
from models.operations import HELD, Configure, Enqueue, Policy, State
from models.queue import Shard, Successor, Task

HEADERS = {"h": "v"}
HEADERS_MARK = b"H" * len(pack_headers(HEADERS))
"""A content that begins with this mark stands for HEADERS and the payload behind the mark."""

_POLICY = struct.Struct(">IQQII")
_WIDE = struct.Struct(">BQQQ28s16sI")
_COMPACT_BYTES = 33
_WALK = struct.Struct(">QQBB")
_STATE = struct.Struct(">BBQQIIIQQB")
_WITH_OPTIONS = struct.Struct(">BQQQ28s16sQQH")
_EVENTS = ("failed_attempts", "dead_lettered", "expired_tasks", "retention_purged")
_VERDICTS = {
    0: "",
    1: "acked",
    2: "retried",
    3: "dead",
    4: "released",
    5: "snoozed",
    6: "",
    7: "last",
}
_FOLLOWED = 6
_MARK = b"\xff"
_RESULT_STATUSES = {1: "KEPT", 2: "DROPPED"}
_SUCCESSOR = b"\1>"
_INDEXES = {
    State.SCHEDULED: "tasks",
    State.READY: "ready",
    State.LEASED: "leases",
    State.DEAD: "dead",
    State.SUCCEEDED: "finished",
    State.CANCELLED: "finished",
    State.PURGED: "finished",
}


class DisagreementError(AssertionError):
    """The keys of a shard do not agree with each other; names the promise that is broken."""


def _require(condition: bool, promise: str, summary: str) -> None:
    if not condition:
        raise DisagreementError(f"{promise}: {summary}")


def read_shard(client: redis.Redis, shard: ShardId) -> Shard:
    """The shard as the specification would hold it.

    Raises:
        DisagreementError: indexes, records and counters do not agree.
    """
    keys: dict[str, Any] = {}
    names: dict[str, set[bytes]] = {}
    pipe = client.pipeline(transaction=True)
    hashes = ("control", "payloads", "states", "requests")
    zsets = ("tasks", "ready", "leases", "dead", "finished", "deadlines", "request_expiry")
    pipe.zrange(shard.key("by_key"), 0, -1)
    for root in hashes:
        pipe.hgetall(shard.key(root))
    for root in zsets:
        pipe.zrange(shard.key(root), 0, -1, withscores=True)
    by_key, *values = pipe.execute()
    payloads = values[hashes.index("payloads")]
    keys["successors"] = {
        _name(name[2:]): payloads.pop(name) for name in list(payloads) if name[:2] == _SUCCESSOR
    }
    for root, value in zip(hashes + zsets, values, strict=True):
        pairs = value.items() if root in hashes else [(name, int(at)) for name, at in value]
        as_text = _record_name if root in {"requests", "request_expiry"} else _name
        keys[root] = {as_text(name): each for name, each in pairs}
        _require(
            len(keys[root]) == len(pairs),
            "G11 conservation",
            f"{root} has a task by two names: {[name for name, _ in pairs]}",
        )
        names[root] = {name for name, _ in pairs}
    # Scripts find a task in an index by the name that its records have.
    for root in zsets[:-1]:
        others = names[root] - names["payloads"] - names["states"]
        _require(not others, "G2 no loss", f"{root} has names that no record has: {others}")
    control = {name.decode(): value for name, value in keys["control"].items()}
    number = {
        name: int(value)
        for name, value in control.items()
        if name not in {"uid", "lineage", "nonce", "policies", "moving", "limits", "lost"}
        and not name.startswith("p:")
    }
    tasks = {}
    for task_id in sorted(keys["payloads"].keys() | keys["states"].keys()):
        task = _read_task(task_id, keys)
        tasks[task.id] = task
    followed = {task.id.encode() for task in tasks.values() if task.successor}
    orphans = keys["successors"].keys() - followed
    _require(not orphans, "G2 no loss", f"the successors of {orphans} wait for no lease")
    _check_indexes(keys, tasks)
    of_limits = {member for member in by_key if member < b" "}
    _check_option_indexes(keys["deadlines"], set(by_key) - of_limits, tasks)
    stored_names = {_name(name).decode(): name for name in names["payloads"]}
    for task_id, name in stored_names.items():
        task = tasks.get(task_id)
        if task and b"\5" + task.key.encode() + b"\0" + name in of_limits:
            tasks[task_id] = task._replace(keeps_turn=True)
    _check_slots(of_limits, tasks, stored_names)
    counts = {name[2:]: value for name, value in number.items() if name.startswith("n:") and value}
    _check_counters(counts, tasks)
    _check_bytes(number, tasks, counts.pop("bytes", 0))
    return Shard(
        tasks=tasks,
        counts=counts,
        records=_read_records(keys),
        settings=Configure(
            bool(number["paused"]),
            number["max_tasks"],
            number["retention_ms"],
            number.get("max_bytes", 0),
            *map(int, control.get("limits", b"").split() or (0, 0)),
            number.get("dead_retention_ms", 0),
        ),
        sequence=number.get("sequence", 0),
        mark_ms=number.get("mark_ms", 0),
        purge_watermark=number.get("purge_cut", 0),
        purge_unreported=number.get("purge_unreported", 0),
        nonce=control.get("nonce", b""),
        epoch=number.get("epoch", 0),
        leader_until_ms=number.get("leader_until_ms", 0),
        leader_rank=number.get("leader_rank", 0),
        bytes_from=number.get("bytes_from", 0),
        taken_until_us=number.get("taken_until_us", 0),
        results_until_us=number.get("results_until_us", 0),
        events={name: number[name] for name in _EVENTS if name in number},
    )


def _name(raw: bytes) -> bytes:
    """An id in text, from either name of it."""
    if raw[:1] == b"\2" and len(raw) == 17:
        return str(uuid.UUID(bytes=raw[1:])).encode()
    return raw[1:] if raw[:1] == b"\1" else raw


def _record_name(field: bytes) -> bytes:
    """The name of a request record, with its id in text."""
    kind, size, rest = field.split(b":", 2)
    request_id, task_id = rest[: int(size)], rest[int(size) + 1 :]
    return b":".join((kind, size, request_id, _name(task_id)))


def _read_task(task_id: bytes, keys: dict[str, Any]) -> Task:
    record, state_record = keys["payloads"].get(task_id), keys["states"].get(task_id)
    name = task_id.decode()
    content, policy, created_ms = b"", Policy(), 0
    options: dict[str, Any] = {}
    if record is not None:
        record, options = _without_options(record)
        incarnation, created_ms, first_due_ms, policy, content = _read_payload(
            record, keys["control"].get(b"policies", b"")
        )
        policy = replace(policy, repeats_topic=options.pop("repeats_topic", False))
        options["first_due_ms"] = first_due_ms
        if state_record is None:
            score = keys["tasks"].get(task_id)
            _require(score is not None, "G2 no loss", f"task {name} is in no index")
            return Task(
                name, content, policy, State.SCHEDULED, incarnation, incarnation, first_due_ms,
                score, created_ms, **options,
            )  # fmt: skip
    (_, number, revision, incarnation, promotion, attempt, run, due_ms, _, verdict) = (
        _STATE.unpack_from(state_record)
    )
    texts, at = [], _STATE.size
    for size_format in (">B", ">B", ">B", ">B", ">H"):
        (size,) = struct.unpack_from(size_format, state_record, at)
        at += struct.calcsize(size_format)
        texts.append(state_record[at : at + size])
        at += size
    snoozes = int.from_bytes(state_record[at : at + 4], "big")
    options["deadline_ms"] = int.from_bytes(state_record[at + 4 : at + 12], "big")
    token, settled, digest, cancelled_by, last_error = texts
    state = State(number)
    score = keys[_INDEXES[state]].get(task_id)
    _require(score is not None, "G2 no loss", f"task {name} is {state.name} but not in its index")
    held = state in HELD
    _require(held == (record is not None), "G2 no loss", f"payload of {name} in {state.name}")
    tail = state_record[at + 12 :]
    if state == State.SUCCEEDED and tail:
        status = _RESULT_STATUSES.get(tail[0], "unreadable")
        result = tail[1:] if status == "KEPT" else tail[2:] or None  # after the cause
        options |= {"result_status": status, "result": result}
    else:
        options["snooze_reason"] = tail.decode()
    return Task(
        id=name,
        content=content if held else digest.rstrip(b"\0"),
        policy=policy,
        state=state,
        incarnation=incarnation,
        revision=revision,
        due_ms=due_ms,
        at_ms=score,
        created_ms=created_ms,
        promotion=promotion,
        attempt=attempt,
        run=run,
        token=token,
        settled=(settled, _VERDICTS[verdict]),
        cancelled_by=cancelled_by.removeprefix(_MARK).decode(),
        cancel_requested=cancelled_by == _MARK,
        last_error=last_error.decode(),
        snoozes=snoozes,
        successor=_read_successor(task_id, keys) if verdict == _FOLLOWED else None,
        **options,
    )


def _read_successor(task_id: bytes, keys: dict[str, Any]) -> Successor:
    _require(task_id in keys["successors"], "G2 no loss", f"{task_id!r} has lost its successor")
    record, options = _without_options(keys["successors"][task_id])
    revision, since_ms, due_ms, policy, content = _read_payload(
        record, keys["control"].get(b"policies", b"")
    )
    policy = replace(policy, repeats_topic=options.get("repeats_topic", False))
    op = Enqueue(
        task_id.decode(), content, policy=policy,
        expire_after_ms=options.get("expire_after_ms", 0), key=options.get("key", ""),
        key_limit=options.get("key_limit", 0),
    )  # fmt: skip
    return Successor(op, revision, since_ms, due_ms, options.get("deadline_ms", 0))


def _without_options(record: bytes) -> tuple[bytes, dict[str, Any]]:
    """A record with options as a wide one, and the fields of a Task that it loses by that."""
    if record[0] != 2:
        return record, {}
    *_, origin, deadline_ms, size = _WITH_OPTIONS.unpack_from(record)
    options: dict[str, Any] = {"deadline_ms": deadline_ms}
    at, end = _WITH_OPTIONS.size, _WITH_OPTIONS.size + size
    while at < end:
        tag, length = struct.unpack_from(">BH", record, at)
        value, at = record[at + 3 : at + 3 + length], at + 3 + length
        if tag == 0:
            options["repeats_topic"] = True
        elif tag == 1:
            options["expire_after_ms"] = int.from_bytes(value, "big")
        elif tag == 3:
            options["key_limit"] = int.from_bytes(value, "big")
        else:
            options |= {"key": value.decode(), "origin": origin}
    return record[: _WIDE.size - 4] + record[end:], options


def _read_payload(record: bytes, policies: bytes) -> tuple[int, int, int, Policy, bytes]:
    """Incarnation, times of enqueue and first due time, policy and content."""
    if record[0] < 128:
        _, incarnation, created_ms, due_ms, packed, _, size = _WIDE.unpack_from(record)
        content = _content(record[_WIDE.size :], size)
        return incarnation, created_ms, due_ms, _policy(packed), content
    created_ms, incarnation, wait_ms = (
        int.from_bytes(record[first:end], "big") for first, end in ((1, 6), (6, 11), (12, 17))
    )
    number, size, at = record[0] & 63, 0, _COMPACT_BYTES
    if number == 63:
        packed = record[at : at + _POLICY.size]
        at += _POLICY.size
    else:
        packed = policies[number * _POLICY.size :][: _POLICY.size]
    if record[0] & 64:
        size = int.from_bytes(record[at : at + 4], "big")
        at += 4
    content = _content(record[at:], size)
    return incarnation, created_ms, created_ms + wait_ms, _policy(packed), content


def _content(stored: bytes, headers_bytes: int) -> bytes:
    headers, payload = stored[:headers_bytes], stored[headers_bytes:]
    return HEADERS_MARK + payload if headers == pack_headers(HEADERS) else payload


def _policy(packed: bytes) -> Policy:
    return Policy(*_POLICY.unpack(packed))


def _check_indexes(keys: dict[str, Any], tasks: dict[str, Task]) -> None:
    for root in ("tasks", "ready", "leases", "dead", "finished"):
        for member in keys[root]:
            task = tasks.get(member.decode())
            _require(
                task is not None and _INDEXES[task.state] == root,
                "G11 conservation",
                f"{root} holds {member!r}, which is {task.state.name if task else 'unknown'}",
            )
    _require(
        keys["requests"].keys() == keys["request_expiry"].keys(),
        "G13 idempotent",
        "request records and their expiries differ",
    )


def _check_option_indexes(
    deadlines: dict[bytes, int], by_key: set[bytes], tasks: dict[str, Task]
) -> None:
    waiting = [task for task in tasks.values() if task.state <= State.READY]
    expected = {task.id.encode(): task.deadline_ms for task in waiting if task.deadline_ms}
    _require(deadlines == expected, "G15 never stale", f"deadlines are {deadlines}, not {expected}")
    pairs = (member.split(b"\0", 1) for member in by_key)
    indexed = {(key.decode(), _name(task_id).decode()) for key, task_id in pairs}
    successors = [task.successor.op for task in tasks.values() if task.successor]
    keyed = {(task.key, task.id) for task in tasks.values() if task.key}
    keyed |= {(op.key, op.id) for op in successors if op.key}
    _require(indexed == keyed, "G4 cancel is final", f"by_key holds {indexed}, not {keyed}")


def _check_slots(members: set[bytes], tasks: dict[str, Task], names: dict[str, bytes]) -> None:
    """Check the members of by_key that limits add. ``names`` has the stored name of each id."""
    expected = set()
    for task in tasks.values():
        key, name = task.key.encode(), names.get(task.id, b"")
        if task.keeps_turn and task.state == State.SCHEDULED:
            expected.add(b"\5" + key + b"\0" + name)
        if has_slot(task):
            expected.add(b"\2" + key + b"\0" + name)
            expected.add(b"\3" + struct.pack(">H", len(name)) + name + key)
        elif is_waiting(task):
            order = struct.pack(">QH", task.at_ms - WAITING_MS, task.key_limit)
            expected.add(b"\1" + key + b"\0" + order + name)
    summary = f"by_key lacks {expected - members}, and has {members - expected} in excess"
    _require(members == expected, "G16 key limit", summary)
    slots = [(task.key, task.id, task.key_limit) for task in tasks.values() if has_slot(task)]
    _require(within_limits(tasks.values()), "G16 key limit", f"too many slots are taken: {slots}")
    _require(
        fill_slots(Shard(tasks), 0).tasks == tasks,
        "G14 prompt delivery",
        f"a task waits although its key has room beside {slots}",
    )


def _check_counters(counts: dict[str, int], tasks: dict[str, Task]) -> None:
    for state in HELD:
        exact = sum(task.state == state for task in tasks.values())
        _require(
            counts.get(state.name.lower(), 0) == exact,
            "G11 conservation",
            f"{exact} tasks are {state.name}, the counter says {counts.get(state.name.lower(), 0)}",
        )
    ended = sum(counts.get(name, 0) for name in ("succeeded", "cancelled", "purged"))
    held = sum(task.state in HELD for task in tasks.values())
    _require(
        counts.get("enqueued", 0) == held + ended,
        "G11 conservation",
        f"{counts.get('enqueued', 0)} enqueued, {held} held, {ended} ended",
    )


def _check_bytes(number: dict[str, int], tasks: dict[str, Task], counted: int) -> None:
    """The counter of bytes, which is kept while there is a bound."""
    exact = sum(
        len(task.content)
        for task in tasks.values()
        if task.state in HELD and task.incarnation > number.get("bytes_from", 0)
    ) + sum(
        len(task.successor.op.content)
        for task in tasks.values()
        if task.successor and task.successor.revision > number.get("bytes_from", 0)
    )
    _require(
        counted == exact or not number.get("max_bytes"),
        "G11 conservation",
        f"the tasks that count have {exact} bytes, the counter says {counted}",
    )


_REFUSALS = (
    "ALREADY",
    "LEASED",
    "FINISHED",
    "REVISION",
    "NOT_FOUND",
    "UNFOLLOWED",
    "WRONG_FUNCTION",
)


def _read_records(keys: dict[str, Any]) -> dict[tuple[str, str, str], tuple[Any, int]]:
    records = {}
    for field, value in keys["requests"].items():
        kind, size, rest = field.decode().split(":", 2)
        request_id, task_id = rest[: int(size)], rest[int(size) + 1 :]
        records[kind, request_id, task_id] = (
            _read_record(kind, value), keys["request_expiry"][field],
        )  # fmt: skip
    return records


def _read_record(kind: str, value: bytes) -> Any:
    if kind.startswith("refused "):
        number, *numbers = struct.unpack_from(">QQQ", value)
        return _REFUSALS[number - 1] + value[24:].decode(), *numbers
    if kind == "expired":
        return int.from_bytes(value[:8], "big"), _name(value[8:]).decode()
    if kind in {"retrieve", "anonymous", "repeat"}:
        leases, at = [], 0
        while at < len(value):
            (size,) = struct.unpack_from(">H", value, at)
            task_id, token = value[at + 2 : at + 2 + size], value[at + 2 + size : at + 18 + size]
            leases.append((_name(task_id).decode(), token))
            at += 18 + size
        return tuple(leases)
    if kind in {"redrive", "purge", "purge dead"}:
        cut, cut_ms, state, size = _WALK.unpack_from(value)
        score, last_id = value[_WALK.size : _WALK.size + size], value[_WALK.size + size :]
        after = (int(score), _name(last_id).decode()) if score else None
        return cut, cut_ms, state, after
    if kind == "cancel key":
        return (*struct.unpack_from(">QQQB", value), _name(value[25:]).decode())
    if kind in {"redriven", "purged dead"}:
        return value.decode()
    return _result_of(kind, struct.unpack(f">{len(value) // 8}Q", value))


def _result_of(kind: str, numbers: tuple[int, ...]) -> tuple[Any, ...]:
    """Return a record of numbers as the specification keeps it."""
    if kind == "last":
        return "CANCELLED", *numbers
    if kind == "kept":
        return "EXISTS", State(numbers[0]), *numbers[1:]
    if kind == "replace" and numbers[0] == numbers[1]:
        return "CREATED", State.SCHEDULED, *numbers
    if kind == "replace":
        return "FOLLOWS", State.LEASED, *numbers
    return ("OK", *numbers) if kind in {"ack", "nack", "release", "snooze"} else numbers


def _kept_successor(successor: Successor) -> Successor:
    """Return a successor without the parts of its request that the store does not keep."""
    op = successor.op
    kept = Enqueue(
        op.id, op.content, policy=op.policy, expire_after_ms=op.expire_after_ms, key=op.key,
        key_limit=op.key_limit,
    )  # fmt: skip
    return successor._replace(op=kept)


def as_kept(shard: Shard, content: Callable[[bytes], bytes]) -> Shard:
    """A specification's shard with what the store forgets of an ended task forgotten."""
    tasks = {
        task.id: task._replace(successor=task.successor and _kept_successor(task.successor))
        if task.state in HELD
        else task._replace(content=content(task.content), policy=Policy(), created_ms=0)
        for task in shard.tasks.values()
    }
    counts = {name: value for name, value in shard.counts.items() if value}
    return shard._replace(tasks=tasks, counts=counts)
