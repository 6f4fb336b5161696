"""Seeds partial outages, crashes and mistakes with stopped handlers, which a storm must show."""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any
from unittest import mock

from chaos.mutants.mistakes import Patch, edited
from ddq.app.retries import RetryRule
from ddq.errors import Overloaded
from ddq.node.guard.guard import Guard
from ddq.store.pipeline.group_commit import GroupCommit
from ddq.store.topology import SentinelTopology
from ddq.worker.completer import Completer, StopReason
from ddq.worker.execution import RETURNED, End, Outcome
from ddq.worker.job import Job, Verdict

FAILED_SHARE = 0.5


def _cancels_fail() -> AbstractContextManager[object]:
    run = GroupCommit.commit

    async def failing(commit: GroupCommit, script: Any, *rest: Any) -> Any:
        if script.name == "remove" and random.random() < FAILED_SHARE:
            raise Overloaded("too many cancels; retry later")
        return await run(commit, script, *rest)

    return mock.patch.object(GroupCommit, "commit", failing)


def _exits_at_failover() -> AbstractContextManager[object]:
    return mock.patch.object(SentinelTopology, "_tell", side_effect=lambda *_: os._exit(1))


@contextmanager
def _guard_fails() -> Iterator[None]:
    change = Guard._change  # noqa: SLF001 - mutated below

    async def failing(guard: Guard, action: Any, group: Any, sick: Any) -> None:
        await change(guard, action, group, sick)
        if group.stamp.term:
            asyncio.get_running_loop().call_later(1.0, os._exit, 1)

    with mock.patch.object(Guard, "_change", failing):
        yield


def _acked_after(stop: StopReason) -> AbstractContextManager[object]:
    send = Completer._send_result  # noqa: SLF001 - mutated below

    async def acking(
        completer: Completer, job: Job, outcome: Outcome | None, reason: StopReason | None
    ) -> Verdict:
        is_wrong = reason is stop and outcome is not None and outcome.end is End.STOPPED
        return await send(completer, job, RETURNED if is_wrong else outcome, reason)

    return mock.patch.object(Completer, "_send_result", acking)


STORM_MISTAKES: Mapping[str, tuple[str, str, str, Patch]] = {
    "cancels-fail": ("one server fails half of its cancels", "G6", "api2", _cancels_fail),
    "scheduler-exits": (
        "one scheduler exits at each failover",
        "CRASH",
        "scheduler3",
        _exits_at_failover,
    ),
    "guard-exits": ("a guard exits after it has started a term", "CRASH", "", _guard_fails),
    "overrun-acked": (
        "the worker acks a handler that returned when max_run stopped it",
        "E2E",
        "",
        partial(_acked_after, StopReason.OVERRUN),
    ),
    "unleased-acked": (
        "the worker acks a handler that returned when its lease was lost",
        "E2E",
        "",
        partial(_acked_after, StopReason.LOST),
    ),
    "retry-after-cancel": (
        "a task that was cancelled during its attempt is retried if that attempt fails",
        "G4",
        "",
        partial(edited, "MARK then return end_as_cancelled(op, t)", "MARK then t.request_id = ''"),
    ),
    "once-released": (
        "a stopping worker releases a started at_most_once task",
        "E2E",
        "",
        partial(mock.patch.object, RetryRule, "begin", return_value=True),
    ),
}
"""Name → the description, the broken promise, the only process that gets it, and the patch."""
