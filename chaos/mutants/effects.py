"""Seeds mistakes in the effects of requests, each with a workload that sends those requests."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from contextlib import AbstractContextManager
from functools import partial
from typing import Any
from unittest import mock

from chaos.mutants.mistakes import Patch, edited
from ddq.server.delivery.fetch import Wanted
from ddq.server.delivery.long_poll import Retrieval
from ddq.server.delivery.notifier import ReadyNotifier
from ddq.store.pipeline import runner
from ddq.store.schema.types import Leased
from ddq.task import Durability, Receipt

MISSED_COUNT = 20
"""The mutated purge misses the tasks of this many latest changes."""
EMPTY_S = 1.0
EMPTY_EVERY_S = 5.0


def _receipt_that_lies() -> AbstractContextManager[Any]:
    """Make every receipt claim that all replicas have the write."""

    def of_all(_: Durability, *rest: Any) -> Receipt:
        return Receipt(Durability.ALL, *rest)

    return mock.patch.object(runner, "Receipt", of_all)


def _wake_up_dropped() -> AbstractContextManager[Any]:
    """Never wake a waiting Retrieve for a ready task; only a new Retrieve finds the task."""
    return mock.patch.object(ReadyNotifier, "notify", return_value=None)


def _empty_while_ready() -> AbstractContextManager[Any]:
    """Make every server periodically answer Retrieves with no tasks."""
    retrieve = Retrieval.retrieve

    async def empty_at_times(
        retrieval: Retrieval, wanted: Wanted, *args: Any, **kwargs: Any
    ) -> list[Leased]:
        if time.monotonic() % EMPTY_EVERY_S < EMPTY_S:
            await asyncio.sleep(min(wanted.wait_s, EMPTY_S))
            return []
        return await retrieve(retrieval, wanted, *args, **kwargs)

    return mock.patch.object(Retrieval, "retrieve", empty_at_times)


EFFECTS: Mapping[str, tuple[str, str, str, str, Patch]] = {
    "repeat-leases-again": (
        "a Retrieve that is repeated leases other tasks",
        "G13",
        "api-killed",
        "bursts",
        partial(edited, "\nif record then\n  local leases", "\nif false then\n  local leases"),
    ),
    "cancel-forgets-the-index": (
        "a cancelled task stays in the index by which it is promoted, and in its record",
        "G4",
        "api-killed",
        "cancel-race",
        partial(
            edited,
            "  local from = t.cut_from or t.state\n  if control.max_bytes",
            "  local from = t.cut_from or t.state\n"
            "  if op == 'cancel' and from == SCHEDULED then\n"
            "    control.sequence = control.sequence + 1\n"
            "    control.lineage = CALL.lineage\n"
            "    t.revision, t.state, t.updated_ms = control.sequence, to, now\n"
            "    count('scheduled', -1)\n"
            "    count('cancelled', 1)\n"
            "    return journal(op, t, from)\n"
            "  end\n"
            "  if control.max_bytes",
        ),
    ),
    "purge-misses": (
        f"a purge misses the tasks of the last {MISSED_COUNT} changes before it",
        "G4",
        "api-killed",
        "operators",
        partial(
            edited,
            "if walk.cut > control.purge_cut then",
            f"walk.cut = walk.cut - {MISSED_COUNT}\nif walk.cut > control.purge_cut then",
        ),
    ),
    "pause-leaks": (
        "tasks of a topic that is paused are promoted",
        "G5",
        "api-killed",
        "operators",
        partial(
            edited,
            "if control.paused == 0 then\n  local due =",
            "if true then\n  local due =",
        ),
    ),
    "extend-is-ignored": (
        "an extended lease ends when it would have without",
        "G7",
        "api-killed",
        "libraries",
        partial(
            edited,
            "transition('extend', t, LEASED, expiry_ms)",
            "transition('extend', t, LEASED, as_ms(get_score(K.leases, t.id)))",
        ),
    ),
    "receipt-lies": (
        "a receipt says that all replicas have a write that a majority has",
        "G2",
        "api-killed",
        "mixed",
        _receipt_that_lies,
    ),
    "end-not-counted": (
        "an acked task is not counted as succeeded",
        "G11",
        "api-killed",
        "mixed",
        partial(
            edited,
            "  count(NAME[to], 1)\n",
            "  if to ~= SUCCEEDED then count(NAME[to], 1) end\n",
        ),
    ),
    "wake-up-dropped": (
        "a Retrieve that waits does not hear of a task that becomes ready",
        "G14",
        "api-killed",
        "one-worker",
        _wake_up_dropped,
    ),
    "empty-while-ready": (
        "a Retrieve is answered with nothing while tasks are ready, for 1 s in 5",
        "G14",
        "api-killed",
        "one-worker",
        _empty_while_ready,
    ),
    "old-epoch-promotes": (
        "a promotion by a scheduler that was deposed is carried out",
        "G12",
        "scheduler-leader-stopped",
        "cancel-race",
        partial(
            edited,
            "if not is_leader(ARGV[ARGS + 1], tonumber(ARGV[ARGS + 2])) then\n"
            "  return finish({ 'NOT_LEADER', 0, -1, next_wake_up() })",
            "if false then\n  return finish({ 'NOT_LEADER', 0, -1, next_wake_up() })",
        ),
    ),
}
"""Name → the description, the broken promise, the scenario, the workload, and the patch."""

__all__ = ["EFFECTS"]
