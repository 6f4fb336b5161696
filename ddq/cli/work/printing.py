"""The output of ``ddq work``: its first lines, each task, and the summary."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from ddq.cli.common.exits import complain
from ddq.cli.common.output import emit, payload_fields, payload_text, plain
from ddq.client import Client
from ddq.errors import DdqError, TopicNotFound
from ddq.worker import Job, WorkerStats

if TYPE_CHECKING:
    from ddq.app import AppGroup

_TOPIC_CHECK_TIMEOUT_S = 3.0


def announce(address: str, topics: list[str], group: AppGroup | None) -> None:
    """Print the topics, and the functions and schedules of their Apps."""
    complain(f"working on {', '.join(topics)} at {address}")
    listed: dict[str, str] = {}
    for app in group.apps if group else ():
        names = ", ".join(app.functions) or "none; the App's module must import its tasks"
        # Every queue of django.tasks has all of the project's tasks.
        if len(app.functions) > 1 and listed.setdefault(names, app.topic) != app.topic:
            names = f"the same as those of {listed[names]}"
        of_topic = f" of {app.topic}" if len(topics) > 1 else ""
        complain(f"functions{of_topic}: {names}")
        for name, schedule in app.schedules.items():
            complain(f"schedule of {name}: {schedule}")


async def report_missing(client: Client, address: str, topics: list[str]) -> None:
    """Print a line for each topic that does not exist yet."""
    # The worker itself reports a rejected token or an unreachable store.
    with contextlib.suppress(DdqError):
        for topic in topics:
            try:
                await client.get_topic(topic, timeout_s=_TOPIC_CHECK_TIMEOUT_S)
            except TopicNotFound:
                complain(
                    f"topic {topic} does not exist yet at {address}; waiting for its first task"
                )


def job_document(job: Job) -> dict[str, Any]:
    """Return a delivery as JSON, without its payload."""
    return {
        "topic": job.topic,
        "id": job.id,
        "attempt": job.attempt,
        "run": job.lease.task.run,
        "headers": dict(job.headers),
        "due_time": plain(job.due_time),
        "delivery_time": plain(job.lease.receipt.store_time),
        "early": job.early,
        "payload_size_bytes": len(job.payload),
    }


def print_job(job: Job, *, raw: bool, as_json: bool, utf8: bool) -> None:
    """Print a task before it is acked: a line may be repeated, but is never left out."""
    if raw:
        sys.stdout.buffer.write(job.payload)
        sys.stdout.buffer.flush()
    elif as_json:
        emit({"event": "task", **job_document(job), **payload_fields(job.payload, utf8=utf8)})
    else:
        text = payload_text(job.payload)
        retry = f" (attempt {job.attempt})" if job.attempt > 1 else ""
        sys.stdout.write(f"{job.topic}/{job.id}{retry}: {text}\n")
        sys.stdout.flush()


def print_summary(stats: WorkerStats, *, as_json: bool) -> None:
    """Print the number of deliveries and their results."""
    verdicts = {verdict.value: count for verdict, count in stats.verdicts.items()}
    if as_json:
        emit({"event": "summary", "delivered": stats.delivered, "early": stats.early, **verdicts})
        return
    parts = ", ".join(f"{count} {name}" for name, count in verdicts.items() if count) or "nothing"
    early = f"{stats.early} EARLY" if stats.early else "none early"
    complain(f"delivered {stats.delivered}: {parts}; {early}")


@contextlib.contextmanager
def locked_stdout() -> Iterator[None]:
    """Keep the other children from printing, since a pipe may interleave long lines."""
    with contextlib.ExitStack() as stack:
        import fcntl  # noqa: PLC0415 - missing on Windows

        # Not every system can lock a pipe or a terminal.
        with contextlib.suppress(OSError):
            fcntl.lockf(1, fcntl.LOCK_EX)
            stack.callback(fcntl.lockf, 1, fcntl.LOCK_UN)
        yield
