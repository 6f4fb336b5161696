"""Strategies for the machine's batches, whose items differ in task state, token and arguments."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from hypothesis import strategies as st

from models import operations as ops

EXPIRING = {
    "expired": ops.Policy(3, 700, 1_500, 2_500, 0),
    "leased again": ops.Policy(3, 0, 700, 1_000, 0),
    "out of attempts": ops.Policy(max_attempts=1),
}
"""The roles that a task reaches when its first lease expires, each by its retry policy."""

EXTENDED: Mapping[str, Callable[[str, bytes], ops.Operation] | None] = {
    "held": None,
    "followed": lambda task_id, _: ops.Enqueue(task_id, b"two", on_conflict="debounce_or_follow"),
    "acked": ops.Ack,
    "nacked": ops.Nack,
    "released": ops.Release,
    "snoozed": ops.Snooze,
    "dead": lambda task_id, token: ops.Nack(task_id, token, dead=True),
    "cancelled": lambda task_id, _: ops.Cancel(task_id, revoke=True),
}
"""The roles that a task reaches under a valid lease, each by a request."""

ROLES = st.tuples(
    st.just("held"),
    st.sampled_from(["leased again", "followed"]),
    st.sampled_from(["expired", "expired", "out of attempts"]),
    st.sampled_from(list(EXTENDED)),
).flatmap(st.permutations)
"""One role for each of the machine's four ids. Uniform draws would rarely give two valid leases."""

_MODES = ("fail", "existing", "replace_scheduled", "replace_finished", "debounce_or_follow")
ARGUMENTS: Mapping[Any, list[dict[str, Any]]] = {
    ops.Ack: [{}],
    ops.Nack: [{}, {"delay_ms": 300}, {"dead": True}, {"error": "went wrong", "random": 0.999}],
    ops.Extend: [{"lease_ms": 1}, {"lease_ms": 1_500}, {"lease_ms": 3_000}],
    ops.Release: [{}],
    ops.Snooze: [{"delay_ms": 1}, {"delay_ms": 300, "reason": "busy"}],
    ops.Cancel: [{}, {"revoke": True}],
    ops.Enqueue: [
        {"on_conflict": mode, **task}
        for mode in _MODES
        for task in (
            {"content": b"one"},
            {"content": b"two", "when": ops.When(500), "key": "k", "expire_after_ms": 40},
        )
    ],
}
"""For each kind of item, the choices of arguments other than the id and the token."""
KINDS = (*ARGUMENTS, ops.Redrive, ops.PurgeDead)


def draw_batch(
    data: st.DataObject, kind: Any, items: list[tuple[str, bytes]]
) -> list[ops.Operation]:
    """Return the operations of one request for these ids and tokens."""
    if kind not in ARGUMENTS:
        return [kind(tuple(dict(items)))]
    choices = st.sampled_from(ARGUMENTS[kind])
    drawn = data.draw(st.tuples(*[choices] * len(items)))
    width = 1 if kind in {ops.Cancel, ops.Enqueue} else 2
    return [kind(*item[:width], **arguments) for item, arguments in zip(items, drawn, strict=True)]
