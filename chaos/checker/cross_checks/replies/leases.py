"""Finds deliveries that contradict the surviving journal or their own requests."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from chaos.checker.cross_checks.replies.statements import (
    FalseReply,
    Witness,
    by_revision,
    differences,
)
from chaos.checker.facts.cases import Case
from chaos.checker.inference.attempts import leasing_attempts
from chaos.checker.inference.resolve import SLACK_NS, may_have_lapsed
from chaos.checker.inference.revocations import retrieves_that_lost
from chaos.checker.inference.timing import moment_ns
from chaos.checker.rules.order import DONE, UNDONE
from chaos.checker.verdict import Anomaly
from chaos.checker.view import RunView
from chaos.history.journal import Entry
from chaos.history.reader import Op


def false_leases(view: RunView, case: Case) -> Iterator[FalseReply]:
    """Yield deliveries that contradict the journal or request, and unknown or shared tokens."""
    for token, ops in case.settles.items():
        accepted = next((op for op in ops if op.ok), None)
        if accepted is not None and token not in case.tokens:
            yield FalseReply(
                "G8",
                f"was {DONE[accepted.op]} at {view.at(accepted)} with a token that no reply had "
                f"granted",
                case,
                accepted,
            )
    for delivery in case.deliveries:
        for sighting in delivery.sightings:
            other = view.grouped.granted_to[delivery.lease.token]
            if sighting is not other and not _repeats(sighting, other):
                yield FalseReply(
                    "G7",
                    f"was delivered at {view.at(other)}, and under the same token to another "
                    f"request at {view.at(sighting)}",
                    case,
                    sighting,
                )
    if not view.journaled(case.topic) or not view.journal_complete:
        return
    entries = by_revision(case)
    for delivery in case.deliveries:
        lease = delivery.lease
        witness = entries.get(lease.revision)
        if witness is None or witness[1].op != "lease":
            # The reply to a retry may have the revision of a later extension of the lease.
            if witness is None:
                yield FalseReply(
                    UNDONE["retrieve"],
                    f"was delivered as revision {lease.revision} at {view.at(delivery.op)}, which "
                    f"the surviving journal does not hold",
                    case,
                    delivery.op,
                )
            continue
        for name, said, held in differences(lease, witness[1]):
            yield FalseReply(
                UNDONE["retrieve"],
                f"was delivered with {name} {said} at {view.at(delivery.op)}, where the journal "
                f"has {held}",
                case,
                delivery.op,
                witness,
            )
        if lease.due_ms != witness[1].due_ms:
            yield FalseReply(
                "G5" if witness[1].due_ms < lease.due_ms else "G6",
                f"was delivered at {view.at(delivery.op)} as due at {lease.due_ms} ms, where the "
                f"journal has {witness[1].due_ms} ms",
                case,
                delivery.op,
                witness,
            )
        length_ms = lease.expire_ms - witness[1].at_ms
        asked_ms = {
            op.request.lease_ms or view.settings(case.topic).lease_ms
            for op in leasing_attempts(view, case, delivery)
        }
        if length_ms not in asked_ms:
            yield FalseReply(
                UNDONE["retrieve"],
                f"was delivered at {view.at(delivery.op)} with a lease of {length_ms} ms, where "
                f"{' or '.join(map(str, sorted(asked_ms)))} ms were asked for",
                case,
                delivery.op,
                witness,
            )


def leases_of_no_request(view: RunView) -> Iterator[Anomaly]:
    """Yield the leases in the journal that no reply reports and no lost reply can explain.

    A lost reply may have held any leases, up to the number that its request asked for. Two kinds of
    successful Retrieve may also hide a lost reply:

    - A Retrieve that took longer than the lease duration. The client library may have retried it,
      and a retry omits the first attempt's leases once they have expired.
    - A Retrieve over several shards that gave up waiting for one shard during a fault.
    """
    if not view.clock.known or not view.journal_complete:
        return
    able = [
        (
            op.begin_ns,
            op.closed_ns + SLACK_NS,
            op.request.topics,
            op.request.max_tasks,
        )
        for op in view.grouped.retrieves
        if op.outcome == "info" or (op.ok and may_have_lapsed(view, op))
    ]
    able += [
        (
            op.begin_ns,
            op.end_ns,
            op.request.topics,
            op.request.max_tasks - bool(op.reply.leases),  # The most leases that can be missing.
        )
        for op in view.partial_retrieves
    ]
    unreported = [
        (case, witness)
        for case in view.cases
        if view.journaled(case.topic)
        for witness in _unreported(case)
    ]
    # ``lineage`` is a random tag shared by the journal entries of one store call. Counting by it
    # gives each call's unreported leases, which must not exceed what a Retrieve asked for.
    counts = Counter(witness[1].lineage for _, witness in unreported if witness[1].lineage)
    answers = _answers(view) if unreported else {}
    for case, witness in unreported:
        entry = witness[1]
        at_ns = view.clock.ns_of(entry.at_ms)
        last_ns = moment_ns(view, entry.at_ms)[1]
        answer = answers.get(entry.lineage)
        if answer is not None and _expired(case, entry):
            said = f"was leased at {entry.at_ms} ms, and is not in the reply at {view.at(answer)}"
            yield view.of_entries("G7", said, witness)
        elif not retrieves_that_lost(view, case, entry) and not any(
            since_ns <= last_ns
            and at_ns <= until_ns
            and case.topic in topics
            and counts[entry.lineage] <= max_count
            for since_ns, until_ns, topics, max_count in able
        ):
            said = f"was leased at {entry.at_ms} ms, and no request can have asked for it"
            yield view.of_entries("G7", said, witness)


def _unreported(case: Case) -> Iterator[Witness]:
    """Yield the lease entries of a task that no reply reports."""
    reported = {delivery.lease.revision for delivery in case.deliveries}
    for witness in case.entries:
        if witness[1].op == "lease" and witness[1].revision not in reported:
            yield witness


def _answers(view: RunView) -> dict[str, Op]:
    """Return the Retrieve that reported the leases of each store call, by lineage tag."""
    found = {}
    for case in view.cases:
        replies = {delivery.lease.revision: delivery.op for delivery in case.deliveries}
        for _, entry in case.entries:
            if entry.op == "lease" and entry.lineage and entry.revision in replies:
                found[entry.lineage] = replies[entry.revision]
    return found


def _expired(case: Case, lease: Entry) -> bool:
    """Return whether a lease ran until it expired, or is the task's last entry.

    ``lease`` is missing from a Retrieve's reply that has other leases of the same store call. That
    is wrong only if this returns True: a retried Retrieve rightly omits a lease that another
    request, such as a cancel, has already ended.
    """
    after = next((each for _, each in case.entries if each.revision > lease.revision), None)
    return after is None or after.reaps


def _repeats(one: Op, other: Op) -> bool:
    """Return whether two Retrieves have the same request id: one is a retry of the other."""
    return bool(one.request.request_id) and one.request.request_id == other.request.request_id
