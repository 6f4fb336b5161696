"""Infers a task's retry policy, which the journal does not record."""

from __future__ import annotations

from chaos.checker.facts.cases import Case, Delivery
from chaos.checker.inference.causes import in_time
from chaos.checker.inference.options import lives
from chaos.checker.view import RunView
from chaos.history.operations import RetrySettings
from chaos.history.reader import Op


def possible_policies(view: RunView, case: Case, incarnation: int = 0) -> list[RetrySettings]:
    """Return the retry policies that an incarnation may have, with defaults filled in.

    The enqueue that created the incarnation sets its policy, and run_again keeps it. If that
    enqueue is unknown, the policy of any enqueue that may have happened is possible.
    """
    if not any(op.request.policy for op in case.enqueues):
        return [view.policy_of_topic(case.topic)]
    makers = [op for op in case.enqueues if op.may_have_happened]
    mine = [
        op for op in makers if op.ok and op.reply.created and op.reply.incarnation == incarnation
    ]
    if incarnation and not mine and all(op.op == "enqueue" for op in case.makers):
        # No reply names the enqueue that created this incarnation. Rule out those known to have
        # created another one; only a run_again could have passed their policy on.
        mine = [op for op in makers if not (op.ok and op.reply.created)]
    if len(mine or makers) > 1:
        mine = _creators(view, case, incarnation, mine or makers) or mine
    return [*map(view.policy_of_enqueue, mine or makers)] or [view.policy_of_topic(case.topic)]


def _creators(view: RunView, case: Case, incarnation: int, enqueues: list[Op]) -> list[Op]:
    """Return the enqueues that were in flight at the task's creation; none if that is unknown."""
    for life in lives(case) if view.journal_complete else ():
        first = life.entries[0]
        # A successor is created when a lease ends, which can be long after its request.
        if not first.follows and any(each.incarnation == incarnation for each in life.entries):
            return in_time(view, enqueues, first)
    return []


def lenient_policy(view: RunView, case: Case, delivery: Delivery | None = None) -> RetrySettings:
    """Return the most lenient combination of the retry policies that a task may have.

    If the run did not record the topic's settings, return the policy in the delivery's lease.
    """
    if case.topic not in view.run.topics and delivery and delivery.lease.policy:
        return delivery.lease.policy
    policies = possible_policies(view, case, delivery.lease.incarnation if delivery else 0)
    if len(policies) == 1:
        return policies[0]
    return RetrySettings(
        max(policy.max_attempts or 0 for policy in policies),
        min(policy.initial_backoff_ms or 0 for policy in policies),
        min(policy.max_backoff_ms or 0 for policy in policies),
        min(policy.multiplier or 0.0 for policy in policies),
        min(policy.jitter or 0.0 for policy in policies),
    )
