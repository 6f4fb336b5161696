"""Warn of results that were dropped. A test that passes shows no log."""

import contextlib
import warnings
from collections.abc import Iterable

from ddq.client import ResultStatus, SyncClient
from ddq.client.results import drop_text
from ddq.errors import NotFound
from ddq.worker import Job


def warn_of_dropped_results(client: SyncClient, jobs: Iterable[Job]) -> None:
    """Issue a RuntimeWarning for each of these acked jobs whose result was not stored."""
    for job in jobs:
        with contextlib.suppress(NotFound):
            task = client.get_task(job.topic, job.id, with_payload=False)
            if task.result_status is ResultStatus.DROPPED:
                why = job.encoding_problem() or drop_text(task.drop_cause)
                warnings.warn(
                    f"{job.topic}/{job.id} succeeded, but its result was dropped: {why}",
                    RuntimeWarning,
                    stacklevel=2,
                )
