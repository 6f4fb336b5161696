"""Seeds mistakes that only default topics and real workers reach, for the end-to-end check."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any
from unittest import mock

from chaos.mutants.mistakes import Patch, edited
from ddq.client import Client
from ddq.task import TopicSettings
from ddq.worker import handlers
from ddq.worker.execution import RETURNED


@contextmanager
def _changes_not_marked() -> Iterator[None]:
    with (
        edited("= { field }, true", "= { field }, changed"),
        edited("{ [member] = score }, true", "{ [member] = score }, changed"),
    ):
        yield


@contextmanager
def _long_default_backoff() -> Iterator[None]:
    policy = TopicSettings().retry_policy
    right_ms = policy.initial_backoff_ms
    object.__setattr__(policy, "initial_backoff_ms", policy.max_backoff_ms)
    try:
        yield
    finally:
        object.__setattr__(policy, "initial_backoff_ms", right_ms)


def _first_ack_only() -> AbstractContextManager[object]:
    ack_all = Client.ack_all

    async def first(client: Client, leases: Any, *args: Any, **options: Any) -> bool:
        return await ack_all(client, leases[:1], *args, **options)

    return mock.patch.object(Client, "ack_all", first)


DEFAULT_PATHS: Mapping[str, tuple[str, Patch]] = {
    "plain-not-stored": (
        "without a journal, a confirmed enqueue is never written",
        partial(edited, "bulk_moves, changed = moves, true", "bulk_moves = moves"),
    ),
    "cancel-not-stored": (
        "without a journal, a confirmed cancel or nack is never written",
        _changes_not_marked,
    ),
    "long-default-backoff": (
        "a topic without a retry policy begins with the longest backoff",
        _long_default_backoff,
    ),
    "failure-acked": (
        "the worker acks a task whose handler raised",
        partial(mock.patch.object, handlers, "raised", lambda _error: RETURNED),
    ),
    "first-ack-only": (
        "the worker sends only the first ack of a batch, and reports all as done",
        _first_ack_only,
    ),
}
"""Name → the description and the patch."""
