"""Edits that give an ack a result, and then keep or break G17."""

from __future__ import annotations

from typing import NamedTuple

from tests.chaos.edits.base import Call, Edited
from tests.chaos.edits.registry import edit, legal

UNKNOWN = {"type": "info", "reply": {"error": "OUTCOME_UNKNOWN"}}


class Calls(NamedTuple):
    ack: Call
    retry: Call
    reads: list[Call]


def _read_as(run: Edited, *results: str | None, status: str = "kept") -> Calls:
    """A task is acked with "first", and again with "retry". Then these results are read."""
    task = run.task(
        lambda task: (
            [(call.op, call.ok) for call in task.calls] == [("enqueue", True), ("ack", True)]
        )
    )
    ack = task.calls[1]
    ack.request["result"], ack.reply["result_status"] = "first", "kept"
    calls = [
        run.insert(ack.end["time_ns"], "ack", ack.request | {"result": "retry"}, {**ack.reply})
    ]
    names = ("revision", "incarnation", "promotion", "attempt", "run", "due_ms")
    seen = {name: task.entries[-1][name] for name in names} | {"state": "succeeded"}
    for result in results:
        request = {"topic": task.topic, "id": task.id}
        reply = seen | {"result": result, "result_status": status}
        calls.append(run.insert(calls[-1].end["time_ns"], "get", request, reply))
    return Calls(ack, calls[0], calls[1:])


@legal("The first ack decides the result.")
def the_result_of_the_first_ack(run: Edited) -> None:
    _read_as(run, "first", "first")


@legal("The first ack may never have reached the store.")
def the_result_of_a_retry_after_a_lost_ack(run: Edited) -> None:
    _read_as(run, "retry").ack.end.update(UNKNOWN)


@legal("The shard's budget may be used up.")
def a_result_that_was_dropped_at_its_ack(run: Edited) -> None:
    ack, retry, _ = _read_as(run, None, status="dropped")
    ack.reply["result_status"] = retry.reply["result_status"] = "dropped"


@legal("The basic view has only the status.")
def a_result_that_was_not_asked_for(run: Edited) -> None:
    _read_as(run, "first", None).reads[1].request["with_payload"] = False


@legal("A retry without a result gets no status, and changes nothing.")
def a_result_after_a_plain_retry(run: Edited) -> None:
    retry = _read_as(run, "first").retry
    del retry.request["result"], retry.reply["result_status"]


@edit("G17", "A retry changes nothing.")
def the_result_of_a_retry(run: Edited) -> None:
    _read_as(run, "retry")


@edit("G17", "Either ack may have been first, but not both.")
def a_result_that_changes_between_reads(run: Edited) -> None:
    _read_as(run, "first", "retry").ack.end.update(UNKNOWN)


@edit("G17", "No ack had these bytes.")
def the_result_of_another_task(run: Edited) -> None:
    _read_as(run, "another")


@edit("G17", "A rejected ack stores nothing.")
def the_result_of_a_rejected_ack(run: Edited) -> None:
    _read_as(run, "first").ack.end.update(type="fail", reply={"error": "LEASE_LOST"})


@edit("G17", "The ack had confirmed the result.")
def a_result_that_is_gone(run: Edited) -> None:
    _read_as(run, None, status="")


@edit("G17", "A kept result cannot be dropped later.")
def a_result_that_was_dropped_after_its_ack(run: Edited) -> None:
    _read_as(run, None, status="dropped")


@edit("G17", "The full view has the bytes of a kept result.")
def a_kept_result_without_bytes(run: Edited) -> None:
    _read_as(run, None)


@edit("G17", "The first ack had no result.")
def a_result_that_a_retry_added(run: Edited) -> None:
    ack = _read_as(run, "retry").ack
    del ack.request["result"], ack.reply["result_status"]


@edit("G17", "The result was neither kept nor reported as dropped.")
def a_result_that_was_ignored(run: Edited) -> None:
    ack, retry, _ = _read_as(run, None, status="")
    del ack.reply["result_status"], retry.reply["result_status"]
