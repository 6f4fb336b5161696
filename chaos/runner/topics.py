"""Creates the topics of a run, and describes their settings for the history."""

from __future__ import annotations

from datetime import timedelta

from chaos.faults import Mode
from chaos.history.notes import TopicSettings
from chaos.history.operations import (
    RetrySettings,
)
from ddq.client import Client, Durability, RetryPolicy
from ddq.client import TopicSettings as ClientSettings

RETRY = RetrySettings(6, 100, 1_000, 2.0, 0.1)
"""The retry policy of the workload's topics. Multiplier and jitter are the server's defaults."""


def topic_settings(
    mode: Mode, *, shards: int = 1, journal: bool = False, dead_retention_ms: int = 0
) -> TopicSettings:
    """Return a topic's settings in the form that the history records."""
    return TopicSettings(
        shards, RETRY, durability=mode.value, journal=journal, dead_retention_ms=dead_retention_ms
    )


async def create_topic(
    client: Client,
    name: str,
    mode: Mode,
    *,
    shards: int = 1,
    retry: RetrySettings | None = None,
    journal: bool = False,
    dead_retention_ms: int = 0,
    timeout_s: float | None = None,
) -> None:
    """Create a topic. Omitted settings take the server's defaults.

    Raises:
        DdqError: the topic could not be created.
    """
    policy = (
        None
        if retry is None
        else RetryPolicy(
            retry.max_attempts,
            timedelta(milliseconds=retry.initial_backoff_ms or 0),
            timedelta(milliseconds=retry.max_backoff_ms or 0),
        )
    )
    settings = ClientSettings(
        default_retry_policy=policy,
        durability=Durability[mode.value.upper()],
        journal=journal or None,
        dead_retention=timedelta(milliseconds=dead_retention_ms) or None,
    )
    await client.create_topic(name, shards=shards, settings=settings, timeout_s=timeout_s)


__all__ = ["RETRY", "create_topic", "topic_settings"]
