"""G10 retry bound: at most ``max_attempts`` leases per run, each after its policy's backoff.

A lease does not count if it was, or may have been, released or snoozed; snoozes have a limit of
their own. A refunded lease does not count either: the store gives the attempt back because no
client received the lease. chaos/checker/rules/refunds.py finds wrong refunds, and
chaos/checker/rules/unsent.py finds missing ones. A redrive begins a new run. A nack may name its
own ``max_attempts``, which then decides whether that attempt is the last.

The backoff counts from the nack, or from the lease's expiry. A task also breaks G10 if it waits
longer than its backoff, or becomes dead with attempts left although no worker asked for that.
"""

from __future__ import annotations

import math
import sys
from itertools import pairwise

from chaos.checker.facts.cases import Case, Delivery
from chaos.checker.inference.policies import lenient_policy, possible_policies
from chaos.checker.inference.timing import error_ms
from chaos.checker.rules.chain import PAST
from chaos.checker.rules.refunds import false_refunds
from chaos.checker.rules.unsent import unrefunded_leases
from chaos.checker.verdict import Found
from chaos.checker.view import MS, RunView
from chaos.history.journal import Entry
from chaos.history.operations import (
    SNOOZES_MAX_COUNT,
    RetrySettings,
)
from chaos.history.reader import Op


def check(view: RunView) -> Found:
    """Check each run of attempts, in the replies and in the journal."""
    found = Found()
    for case in view.cases:
        runs: dict[tuple[int, int], list[Delivery]] = {}
        for delivery in case.deliveries:
            found.looked_at += 1
            runs.setdefault((delivery.lease.incarnation, delivery.lease.run), []).append(delivery)
        for leases in runs.values():
            policy = lenient_policy(view, case, leases[0])
            _count(view, found, case, leases, policy)
            for first, second in pairwise(leases):
                if second.lease.attempt == first.lease.attempt + 1:
                    _backoff(view, found, case, (first, second), policy)
        _reported(view, found, case)
        _entries(view, found, case)
        _retries(view, found, case)
        found.anomalies += false_refunds(view, case)
        found.anomalies += unrefunded_leases(view, case)
    return found


def _reported(view: RunView, found: Found, case: Case) -> None:
    """Report a lease that tells its worker a retry policy other than the task's own.

    A worker that is told too low a ``max_attempts``, for example, could give up early.
    """
    if case.topic not in view.run.topics:
        return
    for delivery in case.deliveries:
        said = delivery.lease.policy
        policies = possible_policies(view, case, delivery.lease.incarnation)
        if said is None or said in policies:
            continue
        names = said.__struct_fields__
        name = next(name for name in names if getattr(said, name) != getattr(policies[0], name))
        summary = (
            f"was delivered at {view.at(delivery.op)} with {name} {getattr(said, name)} in its "
            f"retry policy instead of {getattr(policies[0], name)}"
        )
        found.anomalies.append(view.anomaly("G10", summary, case, delivery.op))
        return


def _given_back(case: Case, delivery: Delivery) -> bool:
    """Return whether a release or snooze gave the attempt back, or may have."""
    ops = case.with_token(delivery.lease.token, "release", "snooze")
    return any(op.may_have_happened for op in ops)


def _named_limits(case: Case) -> list[int]:
    """Return the values of ``max_attempts`` that the task's nacks may have applied."""
    asked = (op.request.max_attempts for op in case.nacks if op.may_have_happened)
    return [limit for limit in asked if limit]


def _count(
    view: RunView, found: Found, case: Case, leases: list[Delivery], policy: RetrySettings
) -> None:
    most = max([policy.max_attempts or 1, *_named_limits(case)])
    spent = [delivery for delivery in leases if not _given_back(case, delivery)]
    beyond = next((d for d in leases if d.lease.attempt > most), None)
    if beyond is None and len(spent) > most:
        beyond = spent[most]
    if beyond is not None:
        number = max(beyond.lease.attempt, len(spent))
        summary = f"was delivered at {view.at(beyond.op)}, attempt {number} of {most}"
        lost = (each.op for each in spent if view.lost(each.op, case))
        found.anomalies.append(view.anomaly("G10", summary, case, *lost, beyond.op))
        return
    for first, second in pairwise(leases):
        if second.lease.attempt <= first.lease.attempt and not _given_back(case, first):
            summary = (
                f"was delivered as attempt {first.lease.attempt} at {view.at(first.op)}, and "
                f"again as attempt {second.lease.attempt} at {view.at(second.op)}: the attempt "
                "count did not increase"
            )
            found.anomalies.append(view.anomaly("G10", summary, case, first.op, second.op))
            return


def _backoff(
    view: RunView, found: Found, case: Case, pair: tuple[Delivery, Delivery], policy: RetrySettings
) -> None:
    first, second = pair
    backoff_ms = base_backoff_ms(policy, first.lease.attempt)
    if case.reschedules and any(op.outcome != "fail" for op in case.reschedules):
        return  # a reschedule sets its own due time
    nacks = case.with_token(first.lease.token, "nack")
    ended = [op for op in nacks if op.may_have_happened and op.begin_ns < second.end_ns]
    if any(op.request.delay_ms is not None for op in ended):
        return  # G5 checks a nack's explicit delay
    if ended:
        # It is unknown which nack took effect, so count from when the first was sent.
        began_ns = min(op.begin_ns for op in ended)
        early_ms = backoff_ms - (second.end_ns - began_ns) / MS
        early_by_store = first.at_ms + backoff_ms - second.at_ms
        # An unconfirmed nack may have had no effect. If so, the lease expired and the backoff
        # counts from that expiry instead.
        expired = first.lease.expire_ms + backoff_ms <= second.at_ms
        if expired and not any(op.ok for op in ended):
            return
        if early_ms > error_ms(view, began_ns, second.end_ns) or early_by_store > 0:
            _too_soon(view, found, case, (first, second, ended[0]), backoff_ms)
    elif (
        # G7 reports a lease that began before the previous one expired.
        first.lease.expire_ms <= second.at_ms < first.lease.expire_ms + backoff_ms
        and not _given_back(case, first)
    ):
        _too_soon(view, found, case, (first, second, None), backoff_ms)


def _too_soon(
    view: RunView,
    found: Found,
    case: Case,
    witnesses: tuple[Delivery, Delivery, Op | None],
    backoff_ms: float,
) -> None:
    first, second, nack = witnesses
    ended = f"nacked at {view.at(nack)}" if nack else f"to expire at {first.lease.expire_ms} ms"
    summary = (
        f"was delivered at {view.at(first.op)}, {ended}, and delivered again at "
        f"{view.at(second.op)}, sooner than the backoff of {backoff_ms:.0f} ms"
    )
    ops = [op for op in (first.op, nack, second.op) if op is not None]
    found.anomalies.append(view.anomaly("G10", summary, case, *ops))


def _entries(view: RunView, found: Found, case: Case) -> None:
    """Check attempts, snoozes and backoffs in the journal, which includes unreported leases."""
    if not case.entries:
        return
    known = bool(case.enqueues) or case.topic in view.run.topics
    policy = lenient_policy(view, case) if known else RetrySettings(sys.maxsize, 0)
    most = max([policy.max_attempts or 1, *_named_limits(case)])
    # A nack with an explicit delay skips the backoff. Entries do not name their request, so if any
    # nack of this task had a delay, only expiries are checked against the backoff.
    waits = (
        {"expire"}
        if any(op.request.delay_ms is not None for op in case.nacks)
        else {"expire", "nack"}
    )
    leases: dict[tuple[int, int], int] = {}
    snoozes: dict[tuple[int, int], int] = {}
    before: Entry | None = None
    for witness in case.entries:
        entry = witness[1]
        key = (entry.incarnation, entry.run)
        if entry.op in waits and entry.after == "scheduled":
            own = possible_policies(view, case, entry.incarnation) if known else [policy]
            backoff_ms = min(base_backoff_ms(each, entry.attempt) for each in own)
            if entry.due_ms < entry.at_ms + backoff_ms and not view.journal_alone:
                summary = (
                    f"is to be tried again {entry.due_ms - entry.at_ms} ms after attempt "
                    f"{entry.attempt} ended at {entry.at_ms} ms, sooner than the backoff of "
                    f"{backoff_ms:.0f} ms"
                )
                found.anomalies.append(view.of_entries("G10", summary, witness))
                return
        if entry.op == "snooze":
            snoozes[key] = snoozes.get(key, 0) + 1
            if snoozes[key] > SNOOZES_MAX_COUNT:
                summary = f"was snoozed {snoozes[key]} times in one run, at {entry.at_ms} ms"
                found.anomalies.append(view.of_entries("G10", summary, witness))
                return
        if (
            entry.op in {"release", "snooze", "refund"}
            and before is not None
            and (before.incarnation, before.run) == key
            and entry.attempt != before.attempt - 1
        ):
            summary = (
                f"was handed back at {entry.at_ms} ms with {entry.attempt} attempts spent, after "
                f"attempt {before.attempt}: the count should have decreased by one"
            )
            found.anomalies.append(view.of_entries("G10", summary, witness))
            return
        if (
            entry.op in {"expire", "nack"}
            and before is not None
            and (before.incarnation, before.run) == key
            and entry.attempt != before.attempt
        ):
            summary = (
                f"was {PAST[entry.op]} at {entry.at_ms} ms with {entry.attempt} attempts spent, "
                f"after attempt {before.attempt}: the count should not have changed"
            )
            found.anomalies.append(view.of_entries("G10", summary, witness))
            return
        if entry.op in {"release", "snooze", "refund"}:
            leases[key] = leases.get(key, 0) - 1
        elif entry.op == "lease":
            leases[key] = number = leases.get(key, 0) + 1
            if number > most:
                summary = f"was leased at {entry.at_ms} ms, attempt {number} of {most}"
                found.anomalies.append(view.of_entries("G10", summary, witness))
                return
            same = before is not None and (before.incarnation, before.run) == key
            if same and before is not None and entry.attempt != before.attempt + 1:
                summary = (
                    f"was leased at {entry.at_ms} ms as attempt {entry.attempt}, after attempt "
                    f"{before.attempt}: the attempt count did not increase by one"
                )
                found.anomalies.append(view.of_entries("G10", summary, witness))
                return
        before = entry


def _retries(view: RunView, found: Found, case: Case) -> None:
    """Report a failed attempt whose retry is scheduled too late, or not at all."""
    if case.topic not in view.run.topics or view.journal_alone:
        return
    # With lost replies, it is unknown which nack ended which attempt. So if any nack asked for a
    # delay or for a dead letter, every nack entry of the task may have that result.
    asked = [op.request for op in case.nacks if op.may_have_happened]
    named_delay = any(request.delay_ms is not None for request in asked)
    named_dead = any(request.dead for request in asked)
    for witness in case.entries:
        entry = witness[1]
        if entry.op not in {"expire", "nack"}:
            continue
        policies = possible_policies(view, case, entry.incarnation)
        longest_ms = max(_longest_backoff_ms(policy, entry.attempt) for policy in policies)
        most = min(policy.max_attempts or 1 for policy in policies)
        if entry.op == "nack":
            most = min([most, *_named_limits(case)])
        if entry.after == "scheduled" and entry.due_ms > entry.at_ms + longest_ms:
            if entry.op == "nack" and named_delay:
                continue
            summary = (
                f"is to be tried again {entry.due_ms - entry.at_ms} ms after attempt "
                f"{entry.attempt} ended at {entry.at_ms} ms, where the backoff is {longest_ms} ms "
                f"at most"
            )
        elif entry.after == "dead" and entry.attempt < most:
            if entry.op == "nack" and named_dead:
                continue
            summary = (
                f"became a dead letter at {entry.at_ms} ms after attempt {entry.attempt} of "
                f"{most}, and no worker had asked for that"
            )
        else:
            continue
        found.anomalies.append(view.of_entries("G10", summary, witness))
        return


def _longest_backoff_ms(policy: RetrySettings, attempt: int) -> int:
    """Return the backoff after an attempt, with the largest possible jitter."""
    return math.ceil(base_backoff_ms(policy, attempt) * (1 + (policy.jitter or 0.0)) + 1)


def base_backoff_ms(policy: RetrySettings, attempt: int) -> float:
    """Return the backoff after an attempt, without jitter."""
    initial_ms = policy.initial_backoff_ms or 0
    if not initial_ms:
        return 0.0
    # Cap the exponent to avoid an overflow; 2**64 ms exceeds any maximum backoff.
    grown = initial_ms * float(policy.multiplier or 1.0) ** min(attempt - 1, 64)
    return float(min(policy.max_backoff_ms or 0, grown))
