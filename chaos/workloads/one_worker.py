"""One worker that waits most of the time.

Among several workers one soon asks again, and gets the task whose wake-up was lost. Here that task
stays ready until the wait of the only Retrieve is over, which G14 sees.
"""

from __future__ import annotations

from chaos.workloads.actor import Actor, Workload, ms, refused
from chaos.workloads.working import retrieve
from ddq.client import NewTask


async def produce(actor: Actor) -> None:
    """One task that is due within a second; the pace counts its retrieve and its ack too."""
    task_id = actor.new_id()
    task = NewTask(task_id.encode(), task_id, delay=ms(actor.rng.randrange(0, 1_000)))
    await actor.pace(3)
    with refused():
        await actor.recorder.enqueue_task(actor.topic(), task, timeout_s=actor.timeout_s())


async def work(actor: Actor) -> None:
    """Takes and acknowledges all that is ready, so that the next Retrieve has to wait."""
    if leases := await retrieve(actor, max_tasks=100):
        with refused():
            await actor.recorder.ack_batch(leases, timeout_s=actor.timeout_s())


ONE_WORKER = Workload(
    "one-worker",
    "one worker that waits for nearly every task",
    produce,
    work,
    workers=1,
    calm_rate_min=30.0,  # Each task counts as three operations.
)
