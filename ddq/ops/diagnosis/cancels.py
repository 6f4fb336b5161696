"""Cancels tasks, and finds out how many of them had started.

A cancel that revokes leases does not report that, so a plain cancel comes first. It is final too.
This module must not need the packages of the extra ``console``.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from ddq.client import Cancelled, Client, ItemResult, KeyCancelled
from ddq.client.rpc.outcome import after_steps
from ddq.errors import TaskLeased


async def cancel_ids(
    client: Client,
    topic: str,
    ids: Sequence[str],
    *,
    revoke_lease: bool,
    timeout_s: float | None = None,
) -> tuple[list[ItemResult[Cancelled]], list[str]]:
    """Return the results as ``cancel_batch`` does, and the ids of the tasks that were running."""
    results = await client.cancel_batch(topic, ids, timeout_s=timeout_s)
    running = [each.id for each in results if isinstance(each.error, TaskLeased)]
    if not (revoke_lease and running):
        return results, running
    with after_steps(f"cancel in {topic}", len(running), began=True):
        revoked = await client.cancel_batch(topic, running, revoke_lease=True, timeout_s=timeout_s)
    by_id = {each.id: each for each in revoked}
    return [by_id.get(each.id, each) for each in results], running


async def cancel_key(
    client: Client, topic: str, key: str, *, revoke_lease: bool, timeout_s: float | None = None
) -> KeyCancelled:
    """Act as ``cancel_by_key``, but count a task whose lease is revoked also in ``running``."""
    result = await client.cancel_by_key(topic, key, timeout_s=timeout_s)
    if not (revoke_lease and result.running):
        return result
    with after_steps(f"cancel in {topic}", result.cancelled + result.running, began=True):
        await client.cancel_by_key(topic, key, revoke_lease=True, timeout_s=timeout_s)
    return replace(result, cancelled=result.cancelled + result.running)
