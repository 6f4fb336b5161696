"""A worker with prefetch holds tasks that wait for a slot, and gives them back unharmed."""

import asyncio
import threading
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from chaos.eventually import eventually
from ddq import errors
from ddq.client import ItemResult
from ddq.worker import Verdict
from tests.client.queue import FakeQueue, lease
from tests.worker.test_worker import counted, nothing, run, worker

LONG = timedelta(minutes=5)
WAIT_S = 20


def leases(names, span=LONG):
    return [lease(name, span=span) for name in names]


class Busy:
    """A worker with one slot, whose handlers wait for ``proceed``."""

    def __init__(self, queue, **options):
        self.started = []
        self.proceed = asyncio.Event()
        options = {"lease": LONG, "concurrency": 1, "prefetch": 2, **options}
        self.worker = worker(queue, self.handle, **options)

    async def handle(self, job):
        self.started.append(job.id)
        await self.proceed.wait()

    async def until(self, verdict, count):
        await eventually(lambda: self.worker.stats.verdicts[verdict] == count, WAIT_S)

    async def __aenter__(self):
        self.running = asyncio.create_task(self.worker.run())
        await eventually(lambda: self.started, WAIT_S)
        return self

    async def __aexit__(self, *_):
        self.proceed.set()
        await asyncio.wait_for(self.running, WAIT_S)


@pytest.mark.parametrize(("prefetch", "held"), [(0, 1), (2, 3)])
async def test_tasks_beyond_the_slots_are_leased_and_start_in_order(prefetch, held):
    queue = FakeQueue(*leases("abcdef"))
    async with Busy(queue, prefetch=prefetch) as busy:
        assert (busy.started, busy.worker.stats.running, len(queue.ready)) == (
            ["a"],
            held,
            6 - held,
        )
    assert busy.started == [*"abcdef"]
    assert counted(busy.worker) == {Verdict.ACKED: 6}


async def test_sync_handlers_keep_to_their_slots():
    meeting, threads = threading.Barrier(2, timeout=WAIT_S), set()

    def handler(_):
        threads.add(threading.get_ident())
        meeting.wait()

    queue = FakeQueue(*leases("abcdefgh"))
    made = await run(queue, handler, lease=LONG, concurrency=2, prefetch=5)
    assert (len(threads), counted(made)) == (2, {Verdict.ACKED: 8})


async def test_max_jobs_limits_the_prefetch_and_lets_it_finish():
    queue = FakeQueue(*leases("abcdef"))
    made = await run(queue, nothing, lease=LONG, concurrency=1, prefetch=10, max_jobs=4)
    assert (counted(made), len(queue.ready)) == ({Verdict.ACKED: 4}, 2)


async def test_a_stop_releases_waiting_tasks_before_the_grace_period_is_over():
    queue = FakeQueue(*leases("abc"))
    async with Busy(queue, grace=LONG) as busy:
        busy.worker.stop()
        await busy.until(Verdict.RELEASED, 2)
    assert queue.said == [("release", "b"), ("release", "c"), ("ack", "a")]
    assert busy.started == ["a"]


async def test_tasks_that_wait_too_long_are_released_and_not_replaced(monkeypatch):
    monkeypatch.setattr("ddq.worker.prefetch.WAIT_MAX_S", 0.05)
    queue = FakeQueue(*leases("abcd"))
    async with Busy(queue) as busy:
        await busy.until(Verdict.RELEASED, 2)
        await asyncio.sleep(0.1)
        assert [each.id for each in queue.ready] == ["d"]
    assert busy.started == ["a", "d"]


class ExtendingQueue(FakeQueue):
    """Records which leases are extended, and reports those in ``revoked`` as lost."""

    def __init__(self, revoked=""):
        super().__init__(*leases("abc", timedelta(seconds=3)))
        self.revoked = revoked
        self.extended_ids = set()

    async def extend_batch(self, refs, duration, **options):
        self.extended_ids |= {ref.id for ref in refs}
        results = await super().extend_batch(refs, LONG, **options)
        lost = errors.LeaseLost("revoked")
        return [ItemResult(r.id, error=lost) if r.id in self.revoked else r for r in results]


async def test_waiting_tasks_are_extended_and_a_lost_one_never_starts():
    queue = ExtendingQueue(revoked="b")
    async with Busy(queue, lease=None) as busy:
        await eventually(lambda: ("release", "b") in queue.said, WAIT_S)
        assert queue.extended_ids == {*"abc"}
    assert busy.started == ["a", "c"]


async def test_the_release_of_a_revoked_task_is_no_warning(caplog):
    queue = ExtendingQueue(revoked="b")

    async def release(*_, **__):
        raise errors.LeaseLost("revoked")

    queue.release = release
    async with Busy(queue, lease=None) as busy:
        await busy.until(Verdict.LOST, 1)
    assert "may run again" not in caplog.text


async def test_a_waiting_task_does_not_start_after_its_deadline():
    now = datetime.now(UTC)
    first, urgent, last = (lease(name, span=LONG, store_time=now) for name in "abc")
    urgent = replace(urgent, task=replace(urgent.task, deadline=now + timedelta(milliseconds=50)))
    async with Busy(FakeQueue(first, urgent, last)) as busy:
        await busy.until(Verdict.RELEASED, 1)
    assert busy.started == ["a", "c"]


async def test_max_run_counts_from_the_start_of_the_handler():
    queue = FakeQueue(*leases("abc"))

    async def handler(job):
        if job.id != "c":
            await asyncio.Event().wait()

    limit = timedelta(milliseconds=200)
    await run(queue, handler, lease=LONG, concurrency=1, prefetch=2, max_run=limit)
    assert queue.said == [("nack", "a"), ("nack", "b"), ("ack", "c")]


async def test_waiting_tasks_are_released_before_a_suspect_runs():
    queue = FakeQueue(*leases("ab"))
    (suspect,) = leases("s")
    crashed = replace(suspect.task, attempt=3, last_error="the lease of attempt 2 expired")
    async with Busy(queue, poll=timedelta(milliseconds=20)) as busy:
        queue.ready = [replace(suspect, task=crashed)]
        await busy.until(Verdict.RELEASED, 1)
    assert busy.started == ["a", "s"]


@pytest.mark.parametrize(
    ("value", "kind", "text"),
    [
        (-1, ValueError, "prefetch is -1; it must be at least 0"),
        (1.5, TypeError, "prefetch is 1.5; give an int"),
        (True, TypeError, "prefetch is True; give an int"),
        ("auto", TypeError, "prefetch is .*auto.*; give an int"),
    ],
)
def test_an_invalid_prefetch_is_rejected(value, kind, text):
    with pytest.raises(kind, match=text):
        worker(None, nothing, prefetch=value)
