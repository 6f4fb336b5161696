"""Compares the reply to a retry with the first reply (G13).

A retry has a receipt of its own. It may also have the task's current revision, and with that the
expiry of an extend or the due time of a reschedule. Every other field must be the same, except
the status of a result, which G17 compares.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations

from chaos.checker.cross_checks.replies.statements import FalseReply
from chaos.checker.facts.cases import Case, Delivery
from chaos.checker.inference.lease_ends import lease_ends_ms
from chaos.checker.inference.states import are_known, entries_during
from chaos.checker.inference.timing import moment_ns
from chaos.checker.rules.order import DONE
from chaos.checker.view import RunView
from chaos.history.operations import Lease, Stamp
from chaos.history.reader import Op


def false_retries(view: RunView, case: Case) -> Iterator[FalseReply]:
    """Yield the replies about a task that a retry must not get."""
    for delivery in case.deliveries:
        for op in delivery.sightings:
            lease = next(each for each in op.reply.leases if each.token == delivery.lease.token)
            for fault in _faults_of_a_lease(view, case, delivery, op, lease):
                yield FalseReply("G13", f"was delivered at {view.at(op)} {fault}", case, op)
    for ops in case.settles.values():
        for first, op in combinations((each for each in ops if each.ok), 2):
            if first.op != op.op:
                continue
            is_later = first.reply.revision != op.reply.revision
            changing = "expire_ms" if op.op == "extend" else "due_ms"
            for fault in _differences(first.reply, op.reply, changing if is_later else ""):
                yield FalseReply("G13", f"was {DONE[op.op]} at {view.at(op)} {fault}", case, op)


def _differences(first: Stamp, retry: Stamp, ignored: str) -> Iterator[str]:
    for name in first.__struct_fields__:
        before, after = getattr(first, name), getattr(retry, name)
        if before != after and name not in {ignored, "result_status", *Stamp.__struct_fields__}:
            yield f"with {name} {after!r}, where the first reply had {before!r}"


def _faults_of_a_lease(
    view: RunView, case: Case, delivery: Delivery, op: Op, lease: Lease
) -> Iterator[str]:
    is_retry = op.begin_ns > delivery.begin_ns
    if op is not delivery.op:
        extends = case.with_token(lease.token, "extend")
        is_extended = any(each.begin_ns <= op.end_ns for each in extends)
        yield from _differences(delivery.lease, lease, "expire_ms" if is_extended else "")
    if lease.expire_ms <= lease.store_ms or (
        is_retry and view.clock.known and moment_ns(view, lease.expire_ms)[1] < op.begin_ns
    ):
        yield f"with a lease that had expired at {lease.expire_ms} ms"
    if (is_retry or op is not delivery.op) and are_known(view, case.topic):
        revision = case.own_revision(lease.revision)
        ends_ms = lease_ends_ms(view, case).get(revision)
        current = {entry.revision for entry in entries_during(view, case, op) if entry}
        if ends_ms is None or (is_retry and revision not in current):
            yield f"as revision {lease.revision}, which its lease did not have during that retry"
        elif not ends_ms[0] <= lease.expire_ms <= ends_ms[1]:
            yield f"with a lease until {lease.expire_ms} ms instead of {ends_ms[1]} ms"
