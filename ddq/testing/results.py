"""Find results that were dropped. A worker only logs that, and a test that passes shows no log."""

import contextlib

from ddq.client import ResultStatus, SyncClient
from ddq.client.results import drop_text
from ddq.errors import NotFound
from ddq.worker import Job


def dropped_result(client: SyncClient, job: Job) -> str | None:
    """Say why the result of an acked job was not stored; None if it was, or if there is none."""
    if job.result_to_send() is not None:
        with contextlib.suppress(NotFound):
            task = client.get_task(job.topic, job.id, with_payload=False)
            if task.result_status is ResultStatus.DROPPED:
                why = job.encoding_problem() or drop_text(task.drop_cause)
                return f"{job.topic}/{job.id} succeeded, but its result was dropped: {why}"
    return None
