"""Judges the journals of a plan.

The two runs do not interleave alike, so a task may be running at a kill on one broker, and waiting
on the other. Each task is therefore judged by its own events: a loss has a cause, and ddq may have
only the causes that Redis has.
"""

from typing import NamedTuple

from tests.celery_ecosystem.differential.journal import select, taken_count

INTERRUPTED = "a kill or a cold stop came between its early ack and its end"
ACK_IN_FLIGHT = "a kill or a cold stop came while its early ack was on the way to the store"
"""The store can still apply that ack, on Redis too."""
ACKED_UNFINISHED = "Celery acked it despite acks_late, after a cold stop had interrupted it"
"""The solo and gevent pools do that."""
ALLOWED = {INTERRUPTED, ACK_IN_FLIGHT, ACKED_UNFINISHED}
"""The causes that Redis has too. Any other cause is allowed only if Redis lost that task alike."""
FRESH_S = 0.5
"""docs/CELERY.md: a task with acks_late may miss a revoke that comes this soon after its fetch."""


class Fault(NamedTuple):
    task: str
    text: str


def losses(plan, events):
    """Return the cause for each task that was published, not revoked, and never run to its end."""
    return {
        name: _cause(task, events)
        for name, task in plan.tasks.items()
        if not select(events, "ended", "revoked", task=name)
    }


def _cause(task, events):
    if not (attempts := select(events, "accepted", "entered", task=task.name)):
        return "no worker took it"
    worker = attempts[-1].worker
    own = {"task": task.name, "worker": worker}
    if taken_count(events, **own) == len(select(events, "skipped", **own)):
        return "its worker skipped it"
    if not select(events, "killed", "cold", worker=worker):
        return "its worker dropped it"
    if task.ack == "early":
        return INTERRUPTED if select(events, "started", **own) else ACK_IN_FLIGHT
    if select(events, "cold", worker=worker) and select(events, "acked", **own):
        return ACKED_UNFINISHED
    return "it has acks_late, and did not come again"


def faults(plan, on_redis, on_ddq):
    """Return the losses that Redis does not have, and the broken promises of the manual."""
    lost_on_redis = losses(plan, on_redis)
    found = [
        Fault(name, f"is lost: {cause}")
        for name, cause in losses(plan, on_ddq).items()
        if cause not in {*ALLOWED, lost_on_redis.get(name)}
    ]
    for position, event in enumerate(on_ddq):
        if event.kind == "started":
            task, before = plan.tasks[event.task], on_ddq[:position]
            found += [
                Fault(task.name, text)
                for text, is_broken in PROMISES.items()
                if is_broken(plan, task, event, before)
            ]
    return found


def _is_early(_plan, task, start, before):
    (publishing,) = select(before, "publishing", task=task.name)
    return start.at_s < publishing.at_s + task.countdown_s


def _is_repeated(_plan, task, _start, before):
    """Only a worker that is stopping may run a task whose ack is not confirmed."""
    return task.ack == "early" and any(
        not _is_stopping(each.worker, _until(each, before))
        for each in select(before, "started", task=task.name)
    )


def _ignores_revoke(_plan, task, start, before):
    if not (revokes := select(before, "revoked", task=task.name)):
        return False
    earlier, worker = _until(revokes[0], before), start.worker
    own = {"task": task.name, "worker": worker}
    if taken_count(earlier, **own) > len(select(earlier, "left", "skipped", **own)):
        return False  # The task had begun.
    if not select(earlier, "launched", worker=worker):
        return True
    if task.ack == "early":
        return not _is_stopping(worker, before)
    # A task with acks_late also starts if the store does not answer its check in time.
    entered = select(before, "entered", **own)[-1]
    is_fresh = entered.at_s - revokes[0].at_s < FRESH_S
    return not (is_fresh or start.at_s - entered.at_s >= FRESH_S or select(before, "stalled"))


def _ignores_stop(plan, _task, start, before):
    """Celery itself, on any broker, still starts the tasks that it is handing to the pool."""
    if plan.pool == "threads":
        return False  # Its executor takes waiting tasks until the main thread gets to close it.
    if not (stops := select(before, "stopping", worker=start.worker)):
        return False
    earlier = _until(stops[0], before)
    since = before[len(earlier) :]
    entered = {each.task for each in select(since, "entered", worker=start.worker)}
    started = {each.task for each in select([*since, start], "started", worker=start.worker)}
    done_count = len(select(earlier, "left", "skipped", worker=start.worker))
    is_busy = len(select(earlier, "entered", worker=start.worker)) > done_count
    most_count = 0 if plan.pool == "solo" and is_busy else plan.concurrency
    return start.task in entered and len(entered & started) > most_count


PROMISES = {
    "started before its countdown was over": _is_early,
    "ran again although it has no acks_late": _is_repeated,
    "started although it was revoked": _ignores_revoke,
    "was started by a stopping worker": _ignores_stop,
}


def _until(event, events):
    return events[: events.index(event)]


def _is_stopping(worker, events):
    return bool(select(events, "warm", "cold", worker=worker))


def story(name, events):
    """Return the lines of a task's events, among those of the workers and the broker."""
    return [
        f"    {each.at_s - events[0].at_s:6.2f} s  {each.worker:6} {each.kind} {each.task}".rstrip()
        for each in events
        if each.task in {name, ""}
    ]
