"""What a task is, in one line: for the lists of the console and of the command line.

Payloads are untrusted and are only parsed as JSON. The caller escapes the texts for its medium.
This module must not need the packages of the extra ``console``.
"""

from __future__ import annotations

import codecs
import json
from collections import OrderedDict
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import accumulate, groupby, islice

from ddq.base.durations import exact_span_text
from ddq.client import Client, Task, TaskState
from ddq.config import MIB
from ddq.errors import DdqError
from ddq.ops.diagnosis.error_lines import headline

SMALL_MAX_BYTES = 16_384
"""A list reads every payload up to this size."""
LARGE_TOTAL_MAX_BYTES = 524_288
"""A list reads larger payloads, smallest first, up to this total."""
TEXT_MAX_CHARS = 160
_VALUE_MAX_CHARS = 32
_ITEMS_MAX_COUNT = 3
_ARGUMENTS_MAX_COUNT = 20
_DEPTH_MAX_COUNT = 2
_READ_MAX_BYTES = 16 * MIB
"""About this many bytes of payloads are in memory at once."""
_CACHED_MAX_COUNT = 5_000


@dataclass(frozen=True, slots=True)
class Summary:
    """The short form of a payload.

    Attributes:
        function: the function that the payload calls; empty if it is not a call.
        text: the arguments of a call, or else the beginning of a payload that is text.
        remark: the reason why there is neither.
        schedule: the rule of a series, such as ``0 9 * * MON in Europe/Berlin``.
    """

    function: str = ""
    text: str = ""
    remark: str = ""
    schedule: str = ""

    @property
    def call(self) -> str:
        """``charge(order=7)``; empty if the payload is not a call."""
        return f"{self.function}({self.text})" if self.function else ""


TOO_LARGE = Summary(remark="large payload")
NOT_READ = Summary(remark="payload not read")


class _Number(str):
    """A JSON number as it was written: conversion would round it, or reject a long one."""

    __slots__ = ()


def summarize(payload: bytes) -> Summary:
    """Return the short form of any payload. Calls have the form of ddq.app.arguments.payload."""
    if (call := _call(payload)) is not None:
        return call
    head = payload[: 4 * (TEXT_MAX_CHARS + 1)]
    try:
        # The cut may go through a character.
        text = codecs.getincrementaldecoder("utf-8")().decode(head, final=head == payload)
    except UnicodeDecodeError:
        return Summary(remark="binary payload")
    return Summary(text=_cut(" ".join(text.split()), TEXT_MAX_CHARS))


def _call(payload: bytes) -> Summary | None:
    try:
        found = json.loads(payload.decode(), parse_int=_Number, parse_float=_Number)
    except (ValueError, RecursionError):
        return None
    if not isinstance(found, dict):
        return None
    function, arguments = found.get("function"), found.get("arguments")
    if type(function) is not str or not function or not isinstance(arguments, dict):
        return None
    parts = [
        f"{_cut(name, _VALUE_MAX_CHARS)}={_value(value, _DEPTH_MAX_COUNT)}"
        for name, value in islice(arguments.items(), _ARGUMENTS_MAX_COUNT)
    ]
    text = _joined(parts, len(arguments))
    schedule = ""
    if isinstance(rule := found.get("series"), dict):
        function = function.removesuffix("@series")
        schedule = "" if "failed" in found else _cut(_rule_text(rule), TEXT_MAX_CHARS)
    return Summary(_cut(function, TEXT_MAX_CHARS), _cut(text, TEXT_MAX_CHARS), schedule=schedule)


def _rule_text(rule: dict[str, object]) -> str:
    """Describe a rule of ddq.app.series."""
    if "cron" in rule:
        return f"{rule['cron']} in {rule.get('timezone')}"
    every_ms = str(rule.get("every_ms"))
    is_span = every_ms.isdecimal() and len(every_ms) < 15
    return f"every {exact_span_text(int(every_ms))}" if is_span else ""


def _value(value: object, depth: int) -> str:
    """Return a JSON value with its long texts and collections cut."""
    room = _ITEMS_MAX_COUNT if depth else 0
    if isinstance(value, list):
        return f"[{_joined([_value(each, depth - 1) for each in value[:room]], len(value))}]"
    if isinstance(value, dict):
        items = islice(value.items(), room)
        parts = [f"{_value(name, 0)}: {_value(each, depth - 1)}" for name, each in items]
        return f"{{{_joined(parts, len(value))}}}"
    if isinstance(value, _Number):
        return _cut(value, _VALUE_MAX_CHARS)
    shown = _cut(value, _VALUE_MAX_CHARS) if isinstance(value, str) else value
    return json.dumps(shown, ensure_ascii=False)


def _joined(parts: list[str], total_count: int) -> str:
    return ", ".join(parts if len(parts) == total_count else [*parts, "…"])


def _cut(text: str, most_chars: int) -> str:
    return text if len(text) <= most_chars else f"{text[:most_chars]}…"


def has_expired(task: Task) -> bool:
    """Return whether a task is dead because of its deadline. A handler can say "expired" too."""
    if task.state is not TaskState.DEAD or task.deadline is None or task.update_time is None:
        return False
    return task.last_error.partition(";")[0] == "expired" and task.deadline <= task.update_time


def latest_note(task: Task) -> str:
    """Return the headline of the snooze reason or of the last error, whichever is newer."""
    # A failed attempt clears the snooze reason, so a waiting task has no newer error.
    snoozed = task.snooze_reason and task.state in {TaskState.SCHEDULED, TaskState.READY}
    return headline(f"snoozed: {task.snooze_reason}" if snoozed else task.last_error)


class Summaries:
    """Reads the payloads of listed tasks, and caches their summaries for lists that refresh."""

    def __init__(self) -> None:
        self._cache: OrderedDict[tuple[object, ...], Summary] = OrderedDict()

    async def of(self, client: Client, tasks: Sequence[Task]) -> list[Summary]:
        """Return a summary for each of a topic's tasks. An unreadable payload raises no error."""
        found, unread = [TOO_LARGE] * len(tasks), dict[int, Task]()
        for at in _within_limits(tasks):
            task = tasks[at]
            if task.payload is not None or not task.payload_size_bytes:
                found[at] = summarize(task.payload or b"")
            elif summary := self._cache.get(_identity(task)):
                found[at] = summary
            else:
                found[at], unread[at] = NOT_READ, task
        with suppress(DdqError):
            places = iter(unread)
            async for task in with_payloads(client, [*unread.values()]):
                at = next(places)
                if task.payload is not None:
                    found[at] = self._cache[_identity(task)] = summarize(task.payload)
                    if len(self._cache) > _CACHED_MAX_COUNT:
                        self._cache.popitem(last=False)
        return found


async def with_payloads(client: Client, tasks: Sequence[Task]) -> AsyncIterator[Task]:
    """Yield each of a topic's listed tasks with its payload, or without if that is gone by now."""
    totals = accumulate(task.payload_size_bytes for task in tasks)
    for _, group in groupby(zip(tasks, totals, strict=True), lambda at: at[1] // _READ_MAX_BYTES):
        some = [task for task, _ in group]
        found = await client.get_tasks(some[0].topic, [task.id for task in some])
        for task in some:
            now = found.get(task.id)
            payload = now.payload if now and now.incarnation == task.incarnation else None
            yield replace(task, payload=payload)


def _identity(task: Task) -> tuple[object, ...]:
    # The time tells the tasks of a topic that was created again from those of the first.
    return task.topic, task.id, task.incarnation, task.revision, task.create_time


def _within_limits(tasks: Sequence[Task]) -> list[int]:
    """Return the positions of the tasks whose payloads are present or may be read."""
    chosen, left_bytes = [], LARGE_TOTAL_MAX_BYTES
    for at, task in sorted(enumerate(tasks), key=lambda each: each[1].payload_size_bytes):
        if task.payload is None and task.payload_size_bytes > SMALL_MAX_BYTES:
            left_bytes -= task.payload_size_bytes
            if left_bytes < 0:
                continue
        chosen.append(at)
    return chosen
