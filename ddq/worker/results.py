"""Sends the ack of a job that has a result, and warns if the result is not kept."""

from __future__ import annotations

import asyncio
import logging
import math

from ddq.client import Client, DropCause, ResultStatus
from ddq.errors import InvalidArgument
from ddq.worker.job import Job

log = logging.getLogger("ddq.worker")

WARNING_INTERVAL_S = 60.0
"""Each cause is logged at most this often for a topic."""

_UNENCODED = "it could not be encoded"
_WRONG_TYPE = "the {error}"
_TOO_LARGE = (
    "it has {size:,} bytes, which exceeds 64 KiB; store it elsewhere and return a reference"
)
_REJECTED = "the request was rejected; raise the proxy's limit for the size of a request"
_OVER_BUDGET = (
    "the budget for results is used up; raise the servers' --result-budget-bytes, or shorten the "
    "topic's tombstone_retention"
)


class ResultSender:
    """Sends each ack at once. The client merges concurrent acks into requests of up to 1 MB."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._quiet_until_s: dict[tuple[str, str], float] = {}

    async def ack(self, job: Job, timeout_s: float) -> None:
        """Ack a job with its result, if it has one; the errors are those of ``Client.ack``."""
        if (to_send := job.result_to_send()) is None:
            await self._client.ack(job.lease, timeout_s=timeout_s)
            return
        result, size_bytes, error = to_send
        cause = _OVER_BUDGET
        if error:
            cause = _WRONG_TYPE
        elif result is None:
            cause = _TOO_LARGE if size_bytes else _UNENCODED
        try:
            acked = await self._client.ack(
                job.lease,
                result=result,
                short_result=job.short_form_of(result),
                result_dropped=result is None,
                drop_cause=DropCause.TOO_LARGE if size_bytes else DropCause.NOT_ENCODED,
                timeout_s=timeout_s,
            )
        except InvalidArgument:
            # A proxy may reject the size of the request, and a result must not fail its task.
            cause = _REJECTED
            acked = await self._client.ack(
                job.lease, result_dropped=True, drop_cause=DropCause.REJECTED, timeout_s=timeout_s
            )
        if acked.result_status is ResultStatus.DROPPED:
            self._warn(job, cause, size=size_bytes, error=error)

    def _warn(self, job: Job, cause: str, **fields: object) -> None:
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._quiet_until_s.get((job.topic, cause), -math.inf):
            self._quiet_until_s[job.topic, cause] = now_s + WARNING_INTERVAL_S
            log.warning(
                "%(topic)s/%(task)s succeeded, but its result was dropped: %(cause)s",
                {"topic": job.topic, "task": job.id, "cause": cause.format(**fields)},
            )
