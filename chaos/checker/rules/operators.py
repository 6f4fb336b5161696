"""Compares operators' requests on whole topics and on dead tasks with their effects.

Each finding belongs to the same promise as the equivalent request on a single task:

- G4: a task never comes back after a confirmed purge, topic deletion or deletion of a dead task,
  just as after a cancel.
- G5: no task is promoted or delivered while its topic is paused, as if the task were not yet due.
- G2: a redrive, purge or deletion of dead tasks reports the right count; a redrive or deletion
  leaves none of its tasks dead; a topic exists until it is deleted.
- G8: a request with an expected revision changes the task only at that revision.

G6 checks that a redriven task comes back, and G13's count of transitions checks that it does so
only once.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import pairwise
from types import MappingProxyType

from chaos.checker.excuses.writes import SLOW_NS
from chaos.checker.facts.cases import MOVED, Case
from chaos.checker.facts.store_clock import NEAR_NS
from chaos.checker.inference.causes import in_time
from chaos.checker.inference.resolve import SLACK_NS
from chaos.checker.inference.states import (
    are_known,
    entries_during,
    is_past_retention,
    may_be_purged,
)
from chaos.checker.inference.timing import moment_ns
from chaos.checker.verdict import Anomaly
from chaos.checker.view import MS, RunView, seconds
from chaos.history.journal import Entry
from chaos.history.reader import FOREVER_NS, Op


def done_while_paused(view: RunView) -> Iterator[Anomaly]:
    """Yield promotions and leases between a confirmed pause and the following resume request."""
    paused = {
        topic: view.grouped.surely_paused(topic, view.history.end_ns, SLACK_NS)
        for topic in view.grouped.pauses
    }
    for case in view.cases:
        for pause, until_ns in paused.get(case.topic, ()):
            said = f"while its topic was paused from {view.at(pause)} to {seconds(until_ns)}"
            witness = next(_moved(view, case, pause.end_ns, until_ns), None)
            if witness is not None:
                moved = f"was {witness[1].op}d at {witness[1].at_ms} ms"
                yield view.of_entries("G5", f"{moved}, {said}", witness)
                break
            delivery = next(
                (
                    each
                    for each in case.deliveries
                    if each.begin_ns > pause.end_ns and each.end_ns < until_ns
                ),
                None,
            )
            if delivery is not None:
                summary = f"was delivered at {view.at(delivery.op)}, {said}"
                yield view.anomaly("G5", summary, case, pause, delivery.op)
                break


def _moved(view: RunView, case: Case, since_ns: int, until_ns: int) -> Iterator[tuple[int, Entry]]:
    for witness in case.entries:
        entry = witness[1]
        if entry.op not in MOVED:
            continue
        first_ns, last_ns = moment_ns(view, entry.at_ms, NEAR_NS)
        if since_ns < first_ns and last_ns < until_ns:
            yield witness


def alive_after_its_end(view: RunView) -> Iterator[Anomaly]:
    """Yield tasks delivered, changed or still stored after a confirmed purge or deletion."""
    for case in view.cases:
        ends = [op for op in (*view.grouped.purges.get(case.topic, ()), *case.deletes) if op.ok]
        made = {
            op.reply.incarnation: op.end_ns
            for op in case.makers
            if op.ok and (op.op == "run_again" or op.reply.created)
        }
        found = next(
            (
                anomaly
                for end in sorted(ends, key=lambda op: op.end_ns)
                for incarnation, made_ns in made.items()
                if made_ns < end.begin_ns
                and (anomaly := _alive(view, case, incarnation, end)) is not None
            ),
            None,
        )
        if found is not None:
            yield found


def _alive(view: RunView, case: Case, incarnation: int, end: Op) -> Anomaly | None:
    ended = f"was ended by {end.op} at {view.at(end)}"
    for delivery in case.deliveries:
        if delivery.lease.incarnation == incarnation:
            for sighting in delivery.sightings:
                if sighting.begin_ns > end.end_ns:
                    summary = f"{ended}, and delivered at {view.at(sighting)}"
                    return view.anomaly("G4", summary, case, end, sighting)
    for witness in case.entries:
        entry = witness[1]
        if entry.incarnation == incarnation and (
            moment_ns(view, entry.at_ms, NEAR_NS)[0] > end.end_ns
        ):
            summary = f"{ended}, and the journal has a later {entry.op} at {entry.at_ms} ms"
            return view.of_entries("G4", summary, witness)
    topic = view.final.topics.get(case.topic) if view.final else None
    for state, ids in topic.held.items() if topic else ():
        if ids.get(case.id) == incarnation:
            return view.anomaly("G4", f"{ended}, and is held as {state} at the end", case, end)
    return None


Change = tuple[Entry, bool]
"""A redrive or purge entry of the journal, and whether it may have a cause other than an operator's
request: an enqueue that reused the task's id, or the end of ``dead_retention``."""


def miscounted(view: RunView) -> Iterator[Anomaly]:
    """Yield redrives, purges and deletions whose reported count contradicts the journal."""
    if not view.journal_complete:
        return
    changes: dict[tuple[str, str], list[Change]] = {}
    for case in view.cases:
        made = {entry.lineage for _, entry in case.entries if entry.op == "enqueue"}
        for _, entry in case.entries:
            if entry.op in COUNTED.values():
                expired = entry.op == "purge" and is_past_retention(view, case, entry)
                change = entry, expired or entry.lineage in made
                changes.setdefault((case.topic, entry.op), []).append(change)
    healthy = view.timeline.quiet(view.bounds.recovery_ms * MS)
    for op in view.history.ops:
        if op.op not in COUNTED or not op.ok or not view.journaled(op.request.topic):
            continue
        near = [
            change
            for change in changes.get((op.request.topic, COUNTED[op.op]), ())
            if (op.op == "purge" or change[0].before == "dead")
            and _concerns(op, {change[0].id})
            and _is_near(op, *moment_ns(view, change[0].at_ms, NEAR_NS))
        ]
        # If a reply is lost, the client retries, and the count omits the work of the first attempt.
        troubled = healthy.troubled(op.begin_ns, op.end_ns) or op.end_ns - op.begin_ns > SLOW_NS
        least = 0 if troubled or _has_rival(view, op) else sum(map(_is_counted, near))
        if not least <= op.reply.count <= len(near):
            yield Anomaly(
                "G2",
                f"topic {op.request.topic} counted {op.reply.count} tasks in the {op.op} at "
                f"{view.at(op)}, and the journal has {len(near)} at that time",
                op.request.topic,
                events=(op.end,),
            )


COUNTED: Mapping[str, str] = MappingProxyType(
    {"redrive": "redrive", "purge": "purge", "delete_dead_tasks": "purge"}
)
"""Maps each request whose reply counts the changed tasks to the journal transition it causes."""


def _is_near(op: Op, begin_ns: int, end_ns: int, apart_ns: int = 0) -> bool:
    """Return whether a request may have been in flight in an interval, give or take a margin."""
    return begin_ns <= op.end_ns + apart_ns and op.begin_ns <= end_ns + apart_ns


def _concerns(op: Op, ids: set[str]) -> bool:
    """Return whether an operator's request may concern one of these tasks; no ids means all."""
    named = {op.request.id} if op.op == "delete_dead" else set(getattr(op.request, "ids", ()))
    return not named or not ids or not named.isdisjoint(ids)


def _has_rival(view: RunView, op: Op) -> bool:
    """Return whether another request may have made the changes that are attributed to ``op``."""
    ids = set(getattr(op.request, "ids", ()))
    return any(
        other is not op
        and (other.op in COUNTED or other.op == "delete_dead")
        and other.request.topic == op.request.topic
        and other.may_have_happened
        and _concerns(other, ids)
        and _is_near(op, other.begin_ns, other.end_ns, 2 * NEAR_NS)
        for other in view.history.ops
    )


def _is_counted(change: Change) -> bool:
    """Return whether only an operator's request can have made a change, so its reply must count it.

    A purge takes effect lazily: each task is removed by the first operation that touches it. If an
    earlier purge was abandoned, the scheduler removes that purge's tasks as they become due, and no
    reply counts them. So a purge is only required to count the tasks that are dead or not yet due.
    """
    entry, replaced = change
    waits = entry.before == "dead" or entry.due_ms > entry.at_ms
    return not replaced and (entry.op == "redrive" or waits)


def left_dead(view: RunView) -> Iterator[Anomaly]:
    """Yield tasks that were dead before a confirmed redrive or deletion, and stayed dead."""
    requests = [
        op for op in view.history.ops if op.op in {"redrive", "delete_dead_tasks"} and op.ok
    ]
    if not requests:
        return
    dead = [case for case in view.cases if any(entry.after == "dead" for _, entry in case.entries)]
    for op in requests:
        # A count below the number of ids means that the request may have failed for some of them.
        if not are_known(view, op.request.topic) or op.reply.count < len(op.request.ids):
            continue
        for case in dead:
            if case.topic != op.request.topic or not _concerns(op, {case.id}):
                continue
            entry, *moved = entries_during(view, case, op)
            if entry is None or moved or entry.after != "dead":
                continue
            if not may_be_purged(view, case, entry.incarnation, op.end_ns):
                summary = f"was dead since {entry.at_ms} ms, and still is after the {op.op} at "
                yield view.anomaly("G2", f"{summary}{view.at(op)}", case, op)


def denied_topics(view: RunView) -> Iterator[Anomaly]:
    """Yield the first request of each topic that got TOPIC_NOT_FOUND while the topic existed."""
    named: set[str] = set()
    for op in view.history.ops:
        if op.error != "TOPIC_NOT_FOUND" or op.outcome != "fail":
            continue
        for topic in op.request.topics if op.op == "retrieve" else (op.request.topic,):
            if topic not in named and _is_there(view, topic, op):
                named.add(topic)
                yield Anomaly(
                    "G2",
                    f"topic {topic} existed, but {op.op} at {view.at(op)} was answered with "
                    f"TOPIC_NOT_FOUND",
                    topic,
                    events=(op.end,),
                )


def served_after_its_end(view: RunView) -> Iterator[Anomaly]:
    """Yield the first request of each deleted topic that succeeded after the deletion.

    Retrieves are exempt, because a Retrieve on a missing topic waits for tasks.
    """
    for topic, deletions in view.grouped.deleted.items():
        gone_ns = min((op.end_ns for op in deletions if op.ok), default=FOREVER_NS)
        made = [op for op in view.grouped.created.get(topic, ()) if op.may_have_happened]
        if any(op.end_ns > deletions[0].begin_ns for op in made):
            continue
        for op in view.history.ops:
            if op.op in {"retrieve", "delete_topic"} or op.request.topic != topic:
                continue
            if op.ok and op.begin_ns > gone_ns:
                yield Anomaly(
                    "G4",
                    f"topic {topic} was deleted, and {op.op} at {view.at(op)} was answered as if "
                    f"it still existed",
                    topic,
                    events=(op.end,),
                )
                break


def _is_there(view: RunView, topic: str, op: Op) -> bool:
    """Return whether a topic certainly existed throughout an operation."""
    made = topic in view.run.topics or any(
        each.ok and each.end_ns < op.begin_ns for each in view.grouped.created.get(topic, ())
    )
    return made and not any(
        each.outcome != "fail" and each.begin_ns < op.end_ns
        for each in view.grouped.deleted.get(topic, ())
    )


REPLACED: Mapping[str, frozenset[str]] = MappingProxyType(
    {
        "replace_scheduled": frozenset({"scheduled"}),
        "replace_finished": frozenset(),
        "debounce": frozenset({"scheduled", "ready"}),
        "debounce_or_follow": frozenset({"scheduled", "ready"}),
    }
)
"""The states in which each ``on_conflict`` mode may replace a waiting task."""


def replaced_in_another_state(view: RunView) -> Iterator[Anomaly]:
    """Yield enqueues that replaced a task in a state that their ``on_conflict`` does not allow."""
    if not view.journal_complete:
        return
    for case in view.cases:
        # A replacing enqueue writes two entries: "replace" for the old task, then "enqueue". Map
        # the enqueue's revision to the "replace" entry, which has the old task's state.
        ended = {
            after.revision: before
            for (_, before), (_, after) in pairwise(case.entries)
            if before.op == "replace" and after.op == "enqueue"
        }
        for op in case.enqueues if ended else ():
            before = ended.get(op.reply.revision) if op.ok and op.reply.created else None
            if before and before.before not in REPLACED.get(op.request.on_conflict, frozenset()):
                summary = (
                    f"was {before.before}, but was replaced at {view.at(op)} by an enqueue with "
                    f"on_conflict {op.request.on_conflict}"
                )
                yield view.anomaly("G2", summary, case, op)
                break


def changed_at_another_revision(view: RunView) -> Iterator[Anomaly]:
    """Yield changes that succeeded although the task did not have the expected revision."""
    if not view.journal_complete:
        return
    for case in view.cases:
        if not view.journaled(case.topic):
            continue
        for op in (*case.enqueues, *case.reschedules, *case.cancels, *case.deletes):
            expected = op.request.expected_revision
            is_repeat = getattr(op.reply, "already", False)
            if not op.ok or expected is None or not op.reply.revision or is_repeat:
                continue
            position = next(
                (
                    at
                    for at, (_, entry) in enumerate(case.entries)
                    if entry.revision == op.reply.revision
                ),
                0,
            )
            if op.op == "enqueue" and not op.reply.created:
                continue
            # Skip entries of the same call, such as the entry that ends a replaced task.
            before = [
                entry
                for _, entry in case.entries[:position]
                if entry.lineage != case.entries[position][1].lineage
            ]
            if before and before[-1].revision != case.own_revision(expected):
                entry = case.entries[position][1]
                if op.op == "delete_dead" and _found_it_purged(view, case, op, before[-1], entry):
                    continue
                summary = (
                    f"was changed at {view.at(op)} with expected revision {expected}, but had "
                    f"revision {before[-1].revision}"
                )
                yield view.anomaly("G8", summary, case, op)
                break


def _found_it_purged(view: RunView, case: Case, op: Op, before: Entry, entry: Entry) -> bool:
    """Return whether something else may have purged a task, before or during a delete of it.

    That delete succeeds at any expected revision, reports the purge's entry, and changes nothing.
    """
    if (op.reply.store_ms - entry.at_ms - 1) * MS > op.end_ns - op.begin_ns:
        return True
    rivals = [
        other
        for other in case.deletes
        if other.may_have_happened and other.request.expected_revision in (None, before.revision)
    ]
    until_ns = min(op.end_ns, moment_ns(view, entry.at_ms, SLACK_NS)[1])
    return (
        is_past_retention(view, case, entry)
        or may_be_purged(view, case, entry.incarnation, until_ns)
        or bool(in_time(view, (*rivals, *view.grouped.dead_deletions_of(case)), entry))
    )


__all__ = [
    "alive_after_its_end",
    "changed_at_another_revision",
    "denied_topics",
    "done_while_paused",
    "left_dead",
    "miscounted",
    "replaced_in_another_state",
    "served_after_its_end",
]
