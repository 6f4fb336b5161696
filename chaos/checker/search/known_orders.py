"""Caches the orders that explained a task, and tries them on later tasks of the same shape.

A task's "shape" is its requests and replies without their times, ids and tokens. Most tasks of a
run have the same shape: enqueued, delivered, acked. The specification's responses depend on the
requests and on their order, but not on their times, as long as each promotion follows the due time.
So the search (chaos/checker/search/search.py) runs once for each shape, and the order that it finds
is cached. For another task of that shape only the times are checked: each operation must fit
between its request and its reply, and the store's clock must never run backwards.

If the times do not fit the cached order, another order may still fit, so the search runs again. An
order is not cached if it needs an unreported lease, the expiry of the task, a redrive or deletion
of a dead task, or the removal of a tombstone. Nor is that of a task with a successor or a mark.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import astuple

from chaos.checker.facts.cases import Case
from chaos.checker.search.search import (
    EXPIRED,
    PROMOTED,
    Asked,
    Search,
    asked,
    earliest_ms,
    latest_ms,
    said,
)
from chaos.checker.view import RunView
from chaos.history.operations import Value
from chaos.history.reader import Op

_DEFERRING = frozenset({"enqueue", "run_again", "reschedule", "nack", "snooze"})
"""Operations that may change the due time of a task."""


def explains(view: RunView, case: Case, doubted: list[Op]) -> bool:
    """Return the result of ``Search.explains``, but try the cached order first.

    Args:
        doubted: rejected operations that the order must also explain.

    Raises:
        TooLargeError: the search reached its limit without a result.
    """
    if case.may_follow or case.marks:
        return Search(view, case, doubted).explains()
    ops = asked(view, case, doubted)
    shape = _shape(view, case, ops)
    known = view.known_orders.get(shape)
    if known is not None and _is_possible(view, case, ops, known):
        return True
    search = Search(view, case, doubted)
    if not search.explains():
        return False
    if search.order is not None:
        view.known_orders[shape] = search.order
    return True


def _shape(view: RunView, case: Case, ops: list[Asked]) -> tuple[Any, ...]:
    """Return the cache key: all that the specification's responses depend on, except times.

    Tokens, incarnations, payloads and keys are replaced by numbers, so that similar tasks match.
    """
    names: dict[Any, int] = {0: 0, None: -1}
    shape: list[Any] = [_fields(view.settings(case.topic).policy)]
    for _, _, op in ops:
        request, reply = op.request, said(case, op)
        kind = op.op
        token = reply.token if kind == "retrieve" else getattr(request, "token", 0)
        shape += (
            kind,
            op.error,
            op.outcome,
            names.setdefault(token, len(names)),
            names.setdefault(getattr(reply, "incarnation", 0), len(names)),
        )
        if kind == "retrieve":
            shape += (reply.promotion, reply.run, reply.attempt)
        elif kind == "enqueue":
            shape += (
                names.setdefault(request.payload, len(names)),
                request.on_conflict,
                _fields(request.policy),
                names.setdefault(request.key, len(names)),
                reply is not None and (reply.created, not reply.store_ms),
            )
        elif kind == "cancel":
            shape += (request.revoke, reply is not None and reply.already)
        elif kind == "cancel_by_key":
            shape += (request.revoke, names.setdefault(request.key, len(names)))
        elif kind == "nack":
            shape += (request.dead, request.delay_ms is None)
        elif kind == "run_again":
            shape += (names.setdefault(request.payload, len(names)), reply and reply.cancelled)
    return tuple(shape)


def _is_possible(view: RunView, case: Case, ops: list[Asked], order: tuple[int, ...]) -> bool:
    """Return whether the times of these operations allow the order.

    The loop replays the order, and keeps in ``mark_ms`` the earliest time that the store's clock
    can have reached. An item of ``order`` is an index into ``ops`` or, if negative, a step that the
    store took by itself: PROMOTED for a promotion, or ``EXPIRED - N`` for the expiry of a lease
    that is followed by a backoff of N ms.
    """
    mark_ms = due_ms = expire_ms = revision = begun_ns = 0
    # Tokens whose run_again has created the next run. A retry only reports that run again.
    next_runs: set[str] = set()
    for position in order:
        if position < 0:
            passed_ms = due_ms if position == PROMOTED else expire_ms
            mark_ms = max(mark_ms, passed_ms)
            if position <= EXPIRED:
                due_ms = mark_ms + EXPIRED - position
            continue
        begin_ns, end_ns, op = ops[position]
        if begun_ns > end_ns:
            return False
        begun_ns = max(begun_ns, begin_ns)
        reply = said(case, op)
        at_ms = earliest_ms(case, op, reply)
        mark_ms = max(mark_ms, at_ms)
        if mark_ms > latest_ms(view, op, reply):
            return False
        named = getattr(reply, "revision", 0)
        if named:
            if named < revision:
                return False
            revision = named
        if op.op == "retrieve":
            expire_ms = reply.expire_ms
        elif op.op == "extend":
            length_ms = op.request.lease_ms or view.settings(case.topic).lease_ms
            expire_ms = max(expire_ms, mark_ms + length_ms, getattr(reply, "expire_ms", 0))
        elif op.op in _DEFERRING and getattr(op.request, "token", "") not in next_runs:
            deferred_ms = _due_ms(op, due_ms, mark_ms)
            if deferred_ms is None:
                return False
            due_ms = deferred_ms
            if op.op == "run_again":
                next_runs.add(op.request.token)
    return True


def _due_ms(op: Op, before_ms: int, mark_ms: int) -> int | None:
    """Return the task's due time after ``op``; None if only the full search can compute it.

    The result may be later than the specification's due time, but never earlier: too late a time
    only makes a cached order fail, while too early a time could accept an early delivery.
    ``before_ms`` is the previous due time, and ``mark_ms`` the earliest store time of ``op``.
    """
    delay_ms = op.request.delay_ms
    if op.reply is None:
        # A nack without a delay waits for the backoff.
        return None if op.op == "nack" and delay_ms is None else mark_ms + (delay_ms or 0)
    if op.op == "enqueue" and not op.reply.created:
        # The task already existed, so the reply may have the due time of a later attempt.
        return max(before_ms, mark_ms + (delay_ms or 0))
    return int(op.reply.due_ms) or mark_ms + (delay_ms or 0)


def _fields(value: Value | None) -> tuple[Any, ...]:
    return () if value is None else astuple(value)


__all__ = ["explains"]
