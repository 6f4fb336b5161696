"""Edits of what workers and producers were refused."""

from __future__ import annotations

from functools import partial
from typing import Any

from tests.chaos.edits.base import Edited, TaskTrace
from tests.chaos.edits.clients import MS, delayed, once_delivered
from tests.chaos.edits.registry import edit, legal


def _refused(
    run: Edited, task: TaskTrace, at_ns: int, op: str, error: str = "LEASE_LOST", **request: Any
) -> None:
    named = {"topic": task.topic, "id": task.id} | request
    reply = {"error": error, "message": ""}
    run.insert(at_ns, op, named, reply, type="fail", took_ns=50_000)


def worked_on(task: TaskTrace) -> object:
    """Between its delivery and its ack there is room for another request."""
    if not once_delivered(task):
        return False
    call, _ = task.leases[0]
    return task.answered("ack")[0].begin["time_ns"] > call.end["time_ns"] + 200_000


def _with_a_good_token(run: Edited, *, op: str, error: str, request: dict[str, int]) -> None:
    task = run.task(worked_on)
    call, lease = task.leases[0]
    _refused(run, task, call.end["time_ns"], op, error, token=lease["token"], **request)


for op, request in (
    ("ack", {}), ("extend", {}), ("nack", {}), ("release", {}), ("snooze", {"delay_ms": 50}),
):  # fmt: skip
    edit(
        "G8",
        f"The {op} was refused with LEASE_LOST; its token acked the task right after.",
        f"a_{op}_refused_with_a_good_token",
    )(partial(_with_a_good_token, op=op, error="LEASE_LOST", request=request))
    edit(
        "G8",
        f"The {op} of a worker did not find the task that the worker held.",
        f"a_{op}_that_did_not_find_its_task",
    )(partial(_with_a_good_token, op=op, error="TASK_NOT_FOUND", request=request))

edit("G10", "The first snooze of a run is not one too many.", "a_first_snooze_beyond_the_limit")(
    partial(_with_a_good_token, op="snooze", error="SNOOZE_LIMIT", request={"delay_ms": 50})
)


@edit("G8", "A worker that kept its lease to the end got LEASE_LOST at once.")
def refused_long_before_the_lease_expired(run: Edited) -> None:
    task = run.task(
        lambda s: (
            [entry["op"] for entry in s.entries[:4]] == ["enqueue", "promote", "lease", "expire"]
            and s.leases
            and s.leases[0][1]["revision"] == s.entries[2]["revision"]
        )
    )
    call, lease = task.leases[0]
    _refused(run, task, call.end["time_ns"] + 100 * MS, "ack", token=lease["token"])


def _after_the_expiry(run: Edited, *, op: str) -> None:
    """Between the end of a lease and the ack with its token, long before the next failover."""
    ended = ["lease", "expire", "ack"]
    tasks = [s for s in run.tasks.values() if [entry["op"] for entry in s.entries[-3:]] == ended]
    task = min(tasks, key=lambda s: s.entries[-1]["at_ms"])
    revision = task.entries[-3]["revision"]
    lease = next(lease for _, lease in task.leases if lease["revision"] == revision)
    ack = task.answered("ack")[-1]
    # The lease expired at about the time at which the ack was sent.
    at_ns = (ack.begin if op == "ack" else ack.end)["time_ns"] - MS
    _refused(run, task, at_ns, op, token=lease["token"])


edit("G8", "A lease had expired; until the next one its token still acks.", "an_ack_refused_late")(
    partial(_after_the_expiry, op="ack")
)
legal("A lease that has expired cannot be extended.", "an_extend_refused_late")(
    partial(_after_the_expiry, op="extend")
)


@legal("A token is refused when another worker has the task.")
def refused_after_the_next_lease(run: Edited) -> None:
    task = run.task(
        lambda s: (
            len(s.leases) > 1
            and s.leases[0][1]["incarnation"] == s.leases[1][1]["incarnation"]
            and s.leases[0][1]["token"] != s.leases[1][1]["token"]
        )
    )
    _, first = task.leases[0]
    call, _ = task.leases[1]
    _refused(run, task, call.end["time_ns"], "ack", token=first["token"])


# States and revisions --------------------------------------------------------------------------


def _waiting(run: Edited) -> TaskTrace:
    """A task that waits for a second and more, and that no request changes meanwhile."""
    return run.task(lambda s: delayed(s) and s.answered("enqueue")[0].request["delay_ms"] > 1_200)


def _while_it_waits(
    run: Edited, *, op: str, error: str, after_ms: int = 500, by: int | None = None, **request: Any
) -> None:
    """A request is refused so long after the enqueue; ``by``: it expects a revision so far off."""
    task = _waiting(run)
    enqueue = task.answered("enqueue")[0]
    if by is not None:
        request["expected_revision"] = enqueue.reply["revision"] + by
    _refused(run, task, enqueue.end["time_ns"] + after_ms * MS, op, error, **request)


edit(
    "G4",
    "A replacement was refused for a worker that had the task; it was not to be due for a while.",
    "a_replacement_of_a_scheduled_task_that_says_leased",
)(
    partial(
        _while_it_waits,
        op="enqueue",
        error="TASK_LEASED",
        payload="another",
        on_conflict="replace_scheduled",
    )
)

MOVED: dict[str, Any] = {"op": "reschedule", "error": "REVISION_MISMATCH", "delay_ms": 50}
edit("G8", "The task had the revision that was expected.", "a_revision_that_was_right")(
    partial(_while_it_waits, by=0, **MOVED)
)
edit("G8", "The request had named no revision.", "a_revision_that_was_not_named")(
    partial(_while_it_waits, **MOVED)
)
legal("The task never had that revision.", "a_revision_that_was_wrong")(
    partial(_while_it_waits, by=-1, **MOVED)
)


def _as_it_changes(run: Edited, *, op: str, error: str, **request: Any) -> None:
    """A request is refused a moment after the task was leased."""
    task = run.task(worked_on)
    enqueue = task.answered("enqueue")[0]
    if error == "REVISION_MISMATCH":
        request["expected_revision"] = enqueue.reply["revision"]
    _refused(run, task, task.leases[0][0].end["time_ns"], op, error, **request)


for error in ("TASK_LEASED", "REVISION_MISMATCH"):
    legal("The task had been promoted and leased just before.", f"{error}_beside_a_lease")(
        partial(_as_it_changes, op="reschedule", error=error, delay_ms=50)
    )


def _dead_for_long(run: Edited, *, error: str) -> None:
    task_id = next(iter(run.final["topics"]["mixed1"]["held"]["dead"]))
    _refused(run, run.tasks["mixed1", task_id], run.end_ns + 1_000 * MS, "delete_dead", error)


edit("G4", "The task had been dead for seconds.", "a_dead_task_that_is_said_to_live")(
    partial(_dead_for_long, error="TASK_NOT_DEAD")
)


# Producers -------------------------------------------------------------------------------------


def _free_id(run: Edited, *, error: str, **request: str) -> None:
    named = {"topic": "mixed1", "id": "free", "payload": "free"} | request
    reply = {"error": error, "message": ""}
    run.insert(run.end_ns // 2, "enqueue", named, reply, type="fail")


for error, mode in (
    ("TASK_ID_CONFLICT", "fail"), ("TASK_FINISHED", "replace_scheduled"),
    ("TASK_LEASED", "debounce"),
):  # fmt: skip
    edit(
        "G13",
        f"An enqueue got {error} for an id that no client had used.",
        f"a_free_id_that_is_refused_with_{error}",
    )(partial(_free_id, error=error, on_conflict=mode))


def _conflict(run: Edited, **request: str) -> None:
    """An enqueue that is repeated, or changed, gets TASK_ID_CONFLICT."""
    enqueue = run.task(once_delivered).answered("enqueue")[0]
    reply = {"error": "TASK_ID_CONFLICT", "message": ""}
    named = enqueue.request | request
    run.insert(enqueue.end["time_ns"] + MS, "enqueue", named, reply, type="fail")


edit("G13", "The repeat of an enqueue was taken for another task.", "a_repeat_that_conflicts")(
    _conflict
)
legal("Another content under a taken id is refused.", "another_content_that_conflicts")(
    partial(_conflict, payload="another")
)
