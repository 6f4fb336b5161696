"""Edits that are wrong by less than a lease or a backoff, so that a wide tolerance hides them."""

from collections import Counter
from functools import partial

from tests.chaos.edits.clients import MS
from tests.chaos.edits.refusals import worked_on
from tests.chaos.edits.registry import edit, legal
from tests.chaos.edits.replies import LOST
from tests.chaos.edits.retries import lone_lease, passing, time_ns


def _named(entry):
    return {"topic": entry["topic"], "id": entry["id"]}


def _jump_at_the_end(run):
    """Add a clock fault long after the traffic, and a reply that shows an error of 900 ms."""
    at_ns = run.end_ns + 10_000 * MS
    ack = run.task(worked_on).answered("ack")[0]
    store_ms = (at_ns - time_ns(run, 0)) // MS + 900
    note = {"index": 2_000_000, "time_ns": at_ns, "process": "nemesis", "type": "info"}
    run.events.append(note | {"op": "fault", "reply": {"kind": "clock-jump", "target": "master"}})
    run.insert(at_ns, "ack", ack.request, ack.reply | {"store_ms": store_ms})


legal("A fault may shift the store's clock.", "a_clock_jump")(_jump_at_the_end)


def _replacement(run, task, at_ns, error):
    request = _named(task) | {"payload": "other", "on_conflict": "replace_scheduled"}
    run.insert(at_ns, "enqueue", request, {"error": error}, type="fail", took_ns=1_000)


def _while_leased(run, *, error):
    call, lease = run.task(worked_on).leases[0]
    _replacement(run, lease, call.end["time_ns"], error)


legal("A worker had the task.", "a_short_lease_with_TASK_LEASED")(
    partial(_while_leased, error="TASK_LEASED")
)
for error in ("TASK_READY", "TASK_FINISHED"):
    edit("G4", "A worker had the task, and had sent no ack.", f"a_short_lease_with_{error}")(
        partial(_while_leased, error=error)
    )


@edit("G4", "The task was in its backoff of 100 ms, and the clock jumped only much later.")
def a_backoff_with_the_error_of_a_lease(run):
    _, lease, entries = lone_lease(run, "expire", "promote")
    _replacement(run, lease, time_ns(run, entries[1]["at_ms"] + 50), "TASK_LEASED")
    _jump_at_the_end(run)


def _look_in_a_backoff(run, *, at):
    _, _, entries = lone_lease(run, "expire", "promote")
    names = ("revision", "incarnation", "promotion", "attempt", "run", "due_ms")
    reply = {name: entries[at][name] for name in names} | {"state": entries[at]["to"]}
    run.insert(time_ns(run, entries[1]["at_ms"] + 50), "get", _named(entries[0]), reply)


legal("The task was scheduled.", "a_look_in_a_backoff")(partial(_look_in_a_backoff, at=1))
for at, name in ((0, "past"), (2, "future")):
    edit("G2", "The task was scheduled.", f"a_look_into_the_{name}")(
        partial(_look_in_a_backoff, at=at)
    )


@edit("G2", "A list misses a task in the middle of its lease; the clock jumped only much later.")
def a_list_that_misses_a_lease(run):
    _, lease, entries = lone_lease(run, "expire")
    request = {"topic": lease["topic"], "state": "leased"}
    run.insert(time_ns(run, entries[0]["at_ms"] + 400), "list", request, {"tasks": []})
    _jump_at_the_end(run)


def _counts(run, *, age_ms):
    _, lease, entries = lone_lease(run, "expire", "promote")
    at_ms, shards = entries[1]["at_ms"] + 50, [Counter(), Counter()]
    for entry in run.journal:
        if entry["topic"] == lease["topic"] and entry["at_ms"] <= at_ms - age_ms:
            counts = shards[entry.get("shard", 0)]
            counts.update({"enqueued": 1} if entry["op"] == "enqueue" else {entry["from"]: -1})
            counts[entry["to"]] += 1
    reply = {"shards": [*map(dict, shards)]}
    run.insert(time_ns(run, at_ms), "stats", {"topic": lease["topic"]}, reply)


legal("The counts are current.", "counts_in_a_backoff")(partial(_counts, age_ms=0))
edit("G11", "The lease had expired.", "counts_from_before_a_backoff")(partial(_counts, age_ms=60))


@edit("G4", "A task was cancelled 300 ms before the only cancel was sent.")
def a_cancel_before_its_request(run):
    task, _ = next(each for each in passing(run, "cancel") if len(each[0].calls) == 2)
    cancel = task.answered("cancel")[0]
    run.remove(cancel)
    run.insert(cancel.end["time_ns"] + 300 * MS, "cancel", cancel.request, LOST, type="info")
