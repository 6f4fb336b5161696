"""G13 idempotent: retrying a request with the same id or token never has a second effect.

- A Retrieve that is retried with its request_id returns the same leases. That is not a second
  delivery, but different leases are a second effect.
- An enqueue of an id that is taken creates no second incarnation while the task or its tombstone
  exists.
- A token settles its task once, and a retry changes nothing.
- A retry of a cancel by key returns the same totals.
"""

from __future__ import annotations

from collections import Counter
from itertools import combinations, pairwise

from chaos.checker.excuses.excuses import OUTAGES_AND_PAUSES
from chaos.checker.facts.cases import REMEMBERED_MS, Case, Delivery
from chaos.checker.facts.store_clock import NEAR_NS
from chaos.checker.inference.attempts import allowed_count
from chaos.checker.inference.causes import in_time
from chaos.checker.inference.timing import moment_ns
from chaos.checker.rules.chain import illegal_transitions
from chaos.checker.rules.successors import broken_successions
from chaos.checker.verdict import Anomaly, Found
from chaos.checker.view import MS, RunView
from chaos.history.journal import Entry
from chaos.history.operations import ENDED, Lease
from chaos.history.reader import Op


def check(view: RunView) -> Found:
    """Check retried Retrieves and cancels by key, then each task."""
    found = Found(anomalies=[*illegal_transitions(view, "G13"), *broken_successions(view, "G13")])
    _retrieves(view, found)
    _key_cancels(view, found)
    for case in view.cases:
        if len(case.enqueues) > 1:
            _enqueues(view, found, case)
        for op in case.cancels:
            found.looked_at += op.ok
        _effects(view, found, case, [op for op in case.cancels if op.ok and not op.reply.already])
        for token, ops in case.settles.items():
            acks = [op for op in ops if op.ok and op.op == "ack"]
            if len(acks) > 1:
                found.looked_at += 1
                _same_revision(view, found, case, acks, token)
            again = [op for op in ops if op.ok and op.op == "run_again"]
            if len(again) > 1:
                found.looked_at += 1
                _same_revision(view, found, case, again, token)
        _lives(view, found, case)
        if view.journaled(case.topic):
            _more_than_asked(view, found, case)
            _taken(view, found, case)
            if case.run_agains:
                _half_done(view, found, case)
    return found


def _key_cancels(view: RunView, found: Found) -> None:
    for op in view.grouped.key_cancels:
        first = view.grouped.answered_before(op) if op.ok else None
        if first is None:
            continue
        found.looked_at += 1
        before, after = ((each.reply.cancelled, each.reply.running) for each in (first, op))
        if before != after:
            summary = (
                f"topic {op.request.topic} reported {before} cancelled and running tasks of key "
                f"{op.request.key!r} at {view.at(first)}, and {after} to the retry at {view.at(op)}"
            )
            events = (first.end, op.end)
            found.anomalies.append(Anomaly("G13", summary, op.request.topic, events=events))


def _retrieves(view: RunView, found: Found) -> None:
    repeats: dict[str, list[Op]] = {}
    for op in view.grouped.retrieves:
        if op.ok and op.request.request_id:
            repeats.setdefault(op.request.request_id, []).append(op)
    for ops in repeats.values():
        granting = [op for op in ops if op.reply.leases]
        if len(ops) < 2 or not granting:
            continue
        found.looked_at += 1
        _leased_twice(view, found, granting)
        first = min(granting, key=lambda op: op.end_ns)
        for op in ops:
            if op.begin_ns > first.end_ns and (
                _granted_others(view, found, first, op) or _withheld(view, found, first, op)
            ):
                break
    for first in view.grouped.retrieves if view.unreported else ():
        entries = view.unreported.get(first.index, [])
        for op in repeats.get(first.request.request_id, ()) if entries else ():
            found.looked_at += 1
            if _granted_again(view, found, (first, entries), op):
                break


def _leased_twice(view: RunView, found: Found, granting: list[Op]) -> None:
    """Report overlapping attempts that together returned more than one attempt can have leased."""
    for first, op in combinations(granting, 2):
        # The id of a stream's reply has no claim (docs/reference/promises.md).
        if op.begin_ns > first.end_ns or "/" in op.request.request_id:
            continue
        leases = {each.token: each for each in (*first.reply.leases, *op.reply.leases)}.values()
        if max(each.store_ms for each in leases) >= min(each.expire_ms for each in leases):
            continue  # the store may have forgotten the request
        # An attempt calls each shard once, and the entries of one call share a lineage tag.
        calls = {
            (entry.topic, entry.shard, entry.lineage)
            for lease in leases
            for _, entry in view.grouped.case(lease.topic, lease.id).entries
            if entry.op == "lease" and entry.revision == lease.revision
        }
        most = max(allowed_count(view, first), allowed_count(view, op))
        if len(leases) > most or len(calls) > len({call[:2] for call in calls}):
            case = view.grouped.case(op.reply.leases[0].topic, op.reply.leases[0].id)
            summary = (
                f"was delivered at {view.at(op)} to request {op.request.request_id}, of which "
                f"another attempt leased other tasks at {view.at(first)}"
            )
            found.anomalies.append(view.anomaly("G13", summary, case, first, op))
            return


def _granted_others(view: RunView, found: Found, first: Op, op: Op) -> bool:
    """Report a retry that returns leases which the first reply did not have."""
    granted = {lease.token for lease in first.reply.leases}
    others = [lease for lease in op.reply.leases if lease.token not in granted]
    # The store recognizes a retry by its request id while one of the first reply's leases lasts,
    # and for at least REMEMBERED_MS. After both have passed, a retry may get new leases.
    kept_ms = max(lease.expire_ms for lease in first.reply.leases)
    asked_ns = min(
        view.grouped.case(lease.topic, lease.id).tokens[lease.token].begin_ns
        for lease in first.reply.leases
    )
    if not others or (others[0].store_ms >= kept_ms and op.end_ns >= asked_ns + REMEMBERED_MS * MS):
        return False
    case = view.grouped.case(others[0].topic, others[0].id)
    summary = (
        f"was delivered at {view.at(op)} by a repeat of request {op.request.request_id}, which had "
        f"been granted other leases at {view.at(first)}"
    )
    found.anomalies.append(view.anomaly("G13", summary, case, first, op))
    return True


def _withheld(view: RunView, found: Found, first: Op, op: Op) -> bool:
    """Report a retry that omits a lease which, according to the journal, was still active.

    A reply rightly leaves out the leases of a shard that cannot be reached. So a retry is not
    checked if it overlaps an outage of that shard or of its server, or a pause of its topic.
    """
    if not view.clock.known or op.request.topics != first.request.topics:
        return False
    reported = {lease.token for lease in op.reply.leases}
    for lease in first.reply.leases:
        if lease.token in reported or not view.journaled(lease.topic):
            continue
        case = view.grouped.case(lease.topic, lease.id)
        revision = case.own_revision(lease.revision)
        behind = [entry for _, entry in case.entries if entry.revision >= revision]
        if not behind or behind[0].revision != revision:
            continue
        ended_ms = next((entry.at_ms for entry in behind[1:] if entry.op != "extend"), 1 << 62)
        until_ns = moment_ns(view, min(ended_ms, lease.expire_ms), NEAR_NS)[0]
        excused = view.excuses.delivery_excuses(lease.topic, behind[0].shard, OUTAGES_AND_PAUSES)
        outages = excused, view.excuses.server_outages.of_worker(op.process)
        if op.end_ns < until_ns and not any(e.covered(op.begin_ns, op.end_ns) for e in outages):
            summary = (
                f"was delivered at {view.at(first)}, and is not in the reply to a repeat of "
                f"request {op.request.request_id} at {view.at(op)}, while the lease held"
            )
            found.anomalies.append(view.anomaly("G13", summary, case, first, op))
            return True
    return False


def _granted_again(view: RunView, found: Found, first: tuple[Op, list[Entry]], op: Op) -> bool:
    """Report a retry that got new leases although the first, unanswered Retrieve had made leases.

    Args:
        first: the unanswered Retrieve, and the journal entries of the leases that it made.
    """
    unanswered, entries = first
    other = next((each for each in op.reply.leases if _is_another(view, each, entries, op)), None)
    begun = all(moment_ns(view, entry.at_ms, NEAR_NS)[1] < op.begin_ns for entry in entries)
    kept_ms = max(entry.at_ms for entry in entries)
    kept_ms += max(REMEMBERED_MS, unanswered.request.lease_ms or 0)
    if other is None or not begun or other.store_ms >= kept_ms:
        return False
    summary = (
        f"was delivered at {view.at(op)} by a repeat of request {op.request.request_id}, which had "
        f"leased {entries[0].id} at {entries[0].at_ms} ms"
    )
    case = view.grouped.case(other.topic, other.id)
    found.anomalies.append(view.anomaly("G13", summary, case, unanswered, op))
    return True


def _is_another(view: RunView, lease: Lease, entries: list[Entry], repeat: Op) -> bool:
    """Return whether a lease in a retry's reply is new, and not one of the first attempt's leases.

    An attempt calls the store once per shard, and the journal entries of one call share a random
    tag, ``lineage``. So in a shard where the first attempt is known to have leased, a lease with
    another tag is new. In any other shard, a lease counts as new if it may have begun after the
    retry was sent.

    Args:
        entries: the journal entries of the leases that the first attempt is known to have made.
    """
    case = view.grouped.case(lease.topic, lease.id)
    revision = case.own_revision(lease.revision)
    made = next((entry for _, entry in case.entries if entry.revision == revision), None)
    if made is None:
        return True
    scripts = {
        each.lineage for each in entries if (each.topic, each.shard) == (made.topic, made.shard)
    }
    if scripts:
        return made.lineage not in scripts
    return view.store_span_ns(made.at_ms)[0] + NEAR_NS >= repeat.begin_ns


def _enqueues(view: RunView, found: Found, case: Case) -> None:
    """Report an id that was created twice within its retention, without a request to replace it."""
    made = [op for op in case.enqueues if op.ok and op.reply.created]
    made.sort(key=lambda op: op.reply.incarnation)
    found.looked_at += len(case.enqueues)
    keep_ns = view.settings(case.topic).retention_ms * MS
    for first, second in pairwise(made):
        if second.reply.incarnation == first.reply.incarnation or second.request.replaces:
            continue
        if second.begin_ns - first.end_ns < keep_ns and second.reply.incarnation:
            summary = (
                f"was created at {view.at(first)} as incarnation {first.reply.incarnation}, and "
                f"by the same enqueue at {view.at(second)} as {second.reply.incarnation}"
            )
            found.anomalies.append(view.anomaly("G13", summary, case, first, second))
            return


def _effects(view: RunView, found: Found, case: Case, cancels: list[Op]) -> None:
    """Report two cancels of one incarnation that both claim to have cancelled it."""
    first: dict[int, Op] = {}
    for op in cancels:
        known = first.setdefault(op.reply.incarnation, op)
        if known is not op:
            summary = f"was cancelled at {view.at(known)}, and once more at {view.at(op)}"
            found.anomalies.append(view.anomaly("G13", summary, case, known, op))
            return


def _same_revision(view: RunView, found: Found, case: Case, acks: list[Op], token: str) -> None:
    """Report a retried ack or run_again whose revision differs from that of the first reply."""
    first = acks[0]
    for op in acks[1:]:
        if op.reply.revision != first.reply.revision:
            summary = (
                f"was acked as revision {first.reply.revision} at {view.at(first)}, and with the "
                f"same token {token[:8]} as revision {op.reply.revision} at {view.at(op)}"
            )
            found.anomalies.append(view.anomaly("G13", summary, case, first, op))
            return


def _lives(view: RunView, found: Found, case: Case) -> None:
    """Report a task with more delivered incarnations than requests that can have created one.

    Each enqueue can create one incarnation. So can run_again, but only once per lease token,
    however often it is retried. This rule reads replies, not the journal, so it also sees
    incarnations on an old master whose writes a failover lost.
    """
    firsts: dict[int, Delivery] = {}
    for delivery in case.deliveries:
        firsts.setdefault(delivery.lease.incarnation, delivery)
    if len(firsts) < 2:
        return
    asked = sum(op.outcome != "fail" for op in case.enqueues)
    asked += len({op.request.token for op in case.run_agains if op.outcome != "fail"})
    # If no request can have created the task, it is a phantom, which G1 reports.
    if 0 < asked < len(firsts):
        ops = [delivery.op for delivery in firsts.values()]
        summary = (
            f"was delivered as {len(firsts)} incarnations, the last at {view.at(ops[-1])}, and was "
            f"enqueued only {asked} time(s)"
        )
        found.anomalies.append(view.anomaly("G13", summary, case, *ops))


def _more_than_asked(view: RunView, found: Found, case: Case) -> None:
    """Report a task with more transitions of a kind than requests that can have made them."""
    if not case.entries:
        return
    made = Counter([entry.op for _, entry in case.entries])
    if len(made) == len(case.entries):
        return  # nothing was done twice
    asked = {
        "enqueue": case.makers,
        "cancel": [*case.cancels, *case.key_cancels],
        "reschedule": case.reschedules,
        "ack": [*case.acks, *case.run_agains],
        "nack": case.nacks,
        "release": case.releases,
        "snooze": case.snoozes,
        "redrive": [*case.redrives, *view.grouped.redrives_all.get(case.topic, ())],
    }
    for kind, ops in asked.items():
        able = [op for op in ops if op.may_have_happened]
        # Entries without any request are not the effect of a retry.
        # chaos/checker/cross_checks/unasked.py reports those.
        if able and made[kind] > len(able):
            entries = [witness for witness in case.entries if witness[1].op == kind]
            anomaly = view.of_entries(
                "G13",
                f"has {made[kind]} {kind} entries in the journal for only {len(able)} request(s) "
                f"(first at {view.at(able[0])})",
                *entries,
            )
            found.anomalies.append(
                Anomaly(
                    "G13",
                    anomaly.summary,
                    case.topic,
                    case.id,
                    tuple(op.end if op.end >= 0 else op.index for op in able),
                    anomaly.entries,
                )
            )
            return


def _half_done(view: RunView, found: Found, case: Case) -> None:
    """Report a run_again that acked the task but created no next run. A retry cannot fix that."""
    if any(op.outcome != "fail" for op in case.acks):
        return
    for at, witness in enumerate(case.entries):
        entry = witness[1]
        after = case.entries[at + 1][1] if at + 1 < len(case.entries) else None
        made = after is not None and after.op == "enqueue" and after.lineage == entry.lineage
        if entry.op == "ack" and not made:
            summary = f"was acked by run_again at {entry.at_ms} ms, which made no next run"
            found.anomalies.append(view.of_entries("G13", summary, witness))
            return


def _taken(view: RunView, found: Found, case: Case) -> None:
    """Report an incarnation that was created while the previous one or its tombstone existed."""
    if sum(entry.op == "enqueue" for _, entry in case.entries) < 2:
        return
    next_runs = case.next_runs()
    keep_ms = view.settings(case.topic).retention_ms
    for before, witness in pairwise(case.entries):
        last, entry = before[1], witness[1]
        if entry.op != "enqueue" or entry.follows or entry.incarnation in next_runs:
            continue
        if last.op in {"replace", "set_aside"}:
            continue
        finished = last.after in ENDED
        if finished and (_may_replace(view, case, entry) or entry.at_ms >= last.at_ms + keep_ms):
            continue
        kept = f"kept its tombstone for {keep_ms} ms" if finished else "still existed"
        summary = (
            f"was created as incarnation {entry.incarnation} at {entry.at_ms} ms, while "
            f"incarnation {last.incarnation}, {last.after} since {last.at_ms} ms, {kept}"
        )
        found.anomalies.append(view.of_entries("G13", summary, before, witness))
        return


def _may_replace(view: RunView, case: Case, entry: Entry) -> bool:
    """Return whether an enqueue that may replace a finished task can have made this entry."""
    named = [
        op
        for op in case.enqueues
        if op.ok and op.reply.created and op.reply.incarnation == entry.incarnation
    ]
    # ``lineage`` is a random tag of one store call, so a reply with the entry's tag proves that its
    # request made the entry. Without such a reply, enqueues that got no reply or were told that the
    # task exists (as a retry would be) are candidates too.
    makers = [op for op in named if op.reply.lineage == entry.lineage] or [
        *named,
        *(op for op in case.enqueues if op.may_have_happened and not (op.ok and op.reply.created)),
    ]
    return any(
        op.request.on_conflict in {"replace_finished", "debounce", "debounce_or_follow"}
        for op in in_time(view, makers, entry) or makers
    )
