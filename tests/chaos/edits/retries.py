"""Edits in which the reply to a retry differs from the first reply, or exceeds its limits."""

from functools import partial

from tests.chaos.edits.clients import MS
from tests.chaos.edits.refusals import worked_on
from tests.chaos.edits.registry import edit, legal
from tests.chaos.edits.replies import LOST


def repeat(run, call, reply, *, at_ns=0, outcome="ok", **request):
    at_ns = at_ns or call.end["time_ns"]
    return run.insert(at_ns, call.op, call.request | request, reply, type=outcome, took_ns=1_000)


def time_ns(run, at_ms):
    """Convert a store time to the controller's time."""
    acks = (call for call in run.calls() if call.op == "ack" and call.ok)
    return at_ms * MS + max(ack.begin["time_ns"] - ack.reply["store_ms"] * MS for ack in acks)


def passing(run, *ops):
    """Yield each task that has these transitions in a row, with their entries."""
    for task in run.tasks.values():
        for at in range(len(task.entries)):
            entries = task.entries[at : at + len(ops)]
            if tuple(entry["op"] for entry in entries) == ops:
                yield task, entries


def lone_lease(run, *ops):
    """Return a Retrieve with one lease that these transitions followed, and the entries."""
    return next(
        (call, lease, entries)
        for task, entries in passing(run, "lease", *ops)
        for call, lease in task.leases
        if lease["revision"] == entries[0]["revision"] and len(call.reply["leases"]) == 1
    )


def _another_field(run, *, name, change):
    call, lease = run.task(worked_on).leases[0]
    value = lease.get(name, 1) + change if isinstance(change, int) else change
    leases = [each | {name: value} if each is lease else each for each in call.reply["leases"]]
    repeat(run, call, {"leases": leases})


for name, change in {
    "payload": "other", "key": "other", "policy": {"max_attempts": 1}, "incarnation": 1,
    "promotion": 1, "attempt": 1, "run": 1, "due_ms": 1, "deadline_ms": 1, "expire_ms": 1,
    "revision": 1,
}.items():  # fmt: skip
    edit("G13", "A retry must return the same lease.", f"a_retried_retrieve_with_another_{name}")(
        partial(_another_field, name=name, change=change)
    )


def _after_an_extend(run, *, by_ms):
    call, lease, _ = lone_lease(run, "extend")
    extends = run.tasks[lease["topic"], lease["id"]].answered("extend")
    extend = next(each for each in extends if each.request["token"] == lease["token"])
    extended = lease | extend.reply | {"expire_ms": extend.reply["expire_ms"] + by_ms}
    repeat(run, call, {"leases": [extended]}, at_ns=extend.end["time_ns"])


legal("A retry reports the lease as it is now.", "a_retry_with_the_extended_lease")(
    partial(_after_an_extend, by_ms=0)
)
edit("G13", "The extend gave another expiry.", "a_retry_beyond_the_extended_lease")(
    partial(_after_an_extend, by_ms=1)
)


def _after_the_expiry(run, *, returns):
    call, lease, _ = lone_lease(run, "expire")
    repeat(run, call, {"leases": [lease] * returns}, at_ns=time_ns(run, lease["expire_ms"] + 40))


legal("A retry returns only live leases.", "a_retry_without_its_expired_lease")(
    partial(_after_the_expiry, returns=False)
)
edit("G13", "A retry returns only live leases.", "a_retry_with_an_expired_lease")(
    partial(_after_the_expiry, returns=True)
)


def _of_several(run):
    return next(call for call in run.retrieves() if call.ok and call.reply.get("leases", [])[1:])


@edit("G7", "The first attempt's max_tasks applies, whatever a retry asks for.")
def a_retry_that_raises_max_tasks(run):
    call = _of_several(run)
    repeat(run, call, call.reply)
    call.request["max_tasks"] = 1


@legal("The first attempt's max_tasks and lease length apply.")
def a_retry_that_asks_for_less(run):
    call = _of_several(run)
    repeat(run, call, call.reply, max_tasks=1, lease_ms=100)


@edit("G7", "The lost first attempt made the lease, and had asked for a shorter one.")
def a_retry_that_lengthens_the_lease(run):
    call, _, _ = lone_lease(run, "expire")
    repeat(run, call, call.reply, at_ns=call.end["time_ns"] + 50 * MS)
    call.request["lease_ms"] -= 100
    call.end |= {"type": "info", "reply": LOST}


@edit("G13", "Two attempts were in flight together, and each leased max_tasks.")
def overlapping_attempts_that_both_lease(run):
    call = _of_several(run)
    other = {"leases": [call.reply["leases"].pop()]}
    call.request["max_tasks"] = len(call.reply["leases"])
    begin_ns = call.begin["time_ns"]
    run.insert(begin_ns, "retrieve", call.request, other, took_ns=call.end["time_ns"] - begin_ns)


def _after_the_promotion(run, *, op, **changes):
    """Retry a request between the task's next promotion and its next lease."""
    call, promotion = next(
        (call, entries[1])
        for task, entries in passing(run, op, "promote", "lease")
        for call in task.answered(op)
        if call.reply["revision"] == entries[0]["revision"]
    )
    reply = call.reply | {"revision": promotion["revision"], "store_ms": promotion["at_ms"]}
    if op == "enqueue":
        reply |= {"created": False, "state": "ready"}
    at_ns = time_ns(run, promotion["at_ms"] - 1)
    run.insert(at_ns, op, call.request, reply | changes, took_ns=3 * MS)


for op in ("enqueue", "nack", "snooze"):
    legal("A retry has the task's current revision.", f"a_late_retry_of_{op}")(
        partial(_after_the_promotion, op=op)
    )
    edit("G6", "A promotion keeps the due time.", f"a_late_retry_of_{op}_with_another_due_time")(
        partial(_after_the_promotion, op=op, due_ms=1)
    )
edit("G13", "The nack had scheduled a retry.", "a_late_retry_of_nack_that_says_dead")(
    partial(_after_the_promotion, op="nack", state="dead")
)
edit("G5", "A reschedule's reply is recorded.", "a_retry_of_reschedule_with_a_later_revision")(
    partial(_after_the_promotion, op="reschedule")
)


def _rejected(run, *, op):
    call = next(
        call
        for call in run.calls()
        if call.op == op and call.ok and call.reply.get("due_ms", 0) > call.reply["store_ms"] + 40
    )
    repeat(run, call, {"error": "LEASE_LOST"}, outcome="fail")


for op in ("nack", "snooze", "run_again"):
    edit("G13", "The task had not been leased again.", f"a_rejected_retry_of_{op}")(
        partial(_rejected, op=op)
    )
