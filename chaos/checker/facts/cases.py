"""Groups a history by task. Tasks are independent, so each can be checked on its own."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain, pairwise
from typing import Any

import msgspec

from chaos.history.journal import Entry, Journal
from chaos.history.operations import (
    MARKING,
    SUCCESSOR_REMOVED,
    Get,
    Lease,
)
from chaos.history.reader import History, Op

Key = tuple[str, str]
"""Topic and id."""

MOVED = frozenset({"promote", "lease"})
"""The transitions that a pause prevents."""

REMEMBERED_MS = 2_000
"""The store recognizes a retry for at least this long after a request's first execution."""


def is_successor(op: Op) -> bool:
    """Return whether an operation is an enqueue that was confirmed as a successor."""
    return op.op == "enqueue" and op.ok and op.reply.is_successor


class Delivery:
    """One lease of one task. A retried Retrieve that returns it again is the same delivery.

    Attributes:
        lease: the lease as the first reply reported it, with the revision from ``own_revision``.
        op: the Retrieve that first returned it.
        begin_ns: when a Retrieve with this request_id was first sent; the lease cannot be older.
        end_ns: when it was first returned.
        at_ms: the latest store time at which the lease can have begun. It is derived from the
            expiry, because the reply to a retry has a later store time but the original expiry.
        early_ms: the earliest store time at which the lease can have begun, or 0 if unknown. It
            differs from ``at_ms`` if retries asked for different lease lengths.
        lease_ms: the shortest lease that a Retrieve with this request_id asked for, or None.
        sightings: every Retrieve that returned it.
    """

    __slots__ = (
        "at_ms",
        "begin_ns",
        "early_ms",
        "end_ns",
        "lease",
        "lease_ms",
        "op",
        "sightings",
    )

    def __init__(self, lease: Lease, op: Op, begin_ns: int) -> None:
        self.lease = lease
        self.op = op
        self.begin_ns = begin_ns
        self.end_ns = op.end_ns
        self.sightings = [op]
        self.at_ms = lease.store_ms
        self.early_ms = 0
        self.lease_ms: int | None = None

    def granted(self, spans_ms: list[int | None]) -> None:
        """Derive when the lease began: its expiry minus the lease length that was requested.

        Args:
            spans_ms: the length that each attempt of the Retrieve asked for; None if unknown.
        """
        known = [span_ms for span_ms in spans_ms if span_ms is not None]
        if len(known) == len(spans_ms):
            self.lease_ms = min(known)
            self.at_ms = min(self.at_ms, self.lease.expire_ms - min(known))
            self.early_ms = min(self.at_ms, self.lease.expire_ms - max(known))

    @property
    def order(self) -> tuple[int, int]:
        """Return the sort key: the revision, then the time of the first reply."""
        return (self.lease.revision, self.end_ns)


class Case:
    """Everything known about one task id: one list per kind of operation, sorted by start time.

    Attributes:
        deliveries: the task's leases, sorted by revision.
        settles: acks, run_agains, nacks, extends, releases and snoozes by token.
        key_cancels: cancels by key that may have reached the task. Their replies name no task, so
            they are not among ``all_ops``.
        entries: the task's journal entries in order, each with its position in the file.
        side_entries: the follow, unfollow and request_cancel entries. They leave the lease as it
            is, so they are not among ``entries``.
        last_runs: the run_agains that ended a marked task. They are not among ``run_agains``.
        follows: the enqueues that were confirmed as successors. ``enqueues`` has a copy of each;
            see ``link_successors``.
    """

    __slots__ = (
        "acks",
        "cancels",
        "deletes",
        "deliveries",
        "enqueues",
        "entries",
        "extends",
        "follows",
        "gets",
        "id",
        "key_cancels",
        "last_runs",
        "nacks",
        "redrives",
        "releases",
        "reschedules",
        "run_agains",
        "settles",
        "side_entries",
        "snoozes",
        "tokens",
        "topic",
    )

    def __init__(self, topic: str, task_id: str) -> None:
        self.topic = topic
        self.id = task_id
        # A run has many tasks, and most have few kinds of operations. Empty tuples save memory.
        self.enqueues: Sequence[Op] = ()
        self.deliveries: list[Delivery] = []
        self.acks: Sequence[Op] = ()
        self.run_agains: Sequence[Op] = ()
        self.last_runs: Sequence[Op] = ()
        self.nacks: Sequence[Op] = ()
        self.extends: Sequence[Op] = ()
        self.releases: Sequence[Op] = ()
        self.snoozes: Sequence[Op] = ()
        self.cancels: Sequence[Op] = ()
        self.key_cancels: Sequence[Op] = ()
        self.reschedules: Sequence[Op] = ()
        self.gets: Sequence[Op] = ()
        self.redrives: Sequence[Op] = ()
        self.deletes: Sequence[Op] = ()
        self.settles: dict[str, list[Op]] = {}
        self.tokens: dict[str, Delivery] = {}
        self.entries: list[tuple[int, Entry]] = []
        self.side_entries: Sequence[tuple[int, Entry]] = ()
        self.follows: Sequence[Op] = ()

    def add(self, kind: str, op: Op) -> None:
        """Append an operation to the list of its kind."""
        ops = getattr(self, kind)
        if ops:
            ops.append(op)
        else:
            setattr(self, kind, [op])

    @property
    def name(self) -> str:
        """Return ``topic/id``, for messages."""
        return f"{self.topic}/{self.id}"

    def all_ops(self) -> Iterator[Op]:
        """Return the task's operations and each Retrieve that returned it, but no redrives."""
        return chain(
            self.enqueues,
            self.reschedules,
            self.cancels,
            *[delivery.sightings for delivery in self.deliveries],
            self.acks,
            self.run_agains,
            self.last_runs,
            self.nacks,
            self.extends,
            self.releases,
            self.snoozes,
            self.gets,
            self.deletes,
        )

    @property
    def makers(self) -> list[Op]:
        """Return the requests that can create an incarnation: enqueues and run_agains."""
        return [*self.enqueues, *self.run_agains]

    def payload_of(self, maker: Op) -> str | None:
        """Return the payload that an enqueue or run_again sent or kept; None if unknown."""
        if maker.request.payload is not None or maker.op == "enqueue":
            return str(maker.request.payload)
        delivery = self.tokens.get(maker.request.token)
        return delivery.lease.payload if delivery else None

    def next_runs(self) -> set[int]:
        """Return the incarnations that run_again created.

        In the journal, a run_again is an ack followed by an enqueue with the same lineage tag,
        because one script call writes both.
        """
        return {
            after.incarnation
            for (_, before), (_, after) in pairwise(self.entries)
            if before.op == "ack"
            and after.op == "enqueue"
            and before.lineage == after.lineage
            and not after.follows
        }

    @property
    def may_follow(self) -> bool:
        """Return whether any request may have given the task a successor."""
        return bool(self.follows) or any(
            op.outcome == "info" and op.request.on_conflict == "debounce_or_follow"
            for op in self.enqueues
        )

    @property
    def unfollows(self) -> list[Op]:
        """Return the cancels that were rejected, but removed a successor."""
        return [op for op in self.cancels if op.error == SUCCESSOR_REMOVED]

    @property
    def marks(self) -> list[Op]:
        """Return the cancels that were told that the task is leased, and so have marked it."""
        return [op for op in self.cancels if op.error in MARKING]

    @property
    def markers(self) -> list[Op]:
        """Return the cancels, by id or by key, that may have marked the task."""
        return [
            op
            for op in (*self.cancels, *self.key_cancels)
            if not op.request.revoke
            if op.outcome == "info" or op.error in MARKING or getattr(op.reply, "running", False)
        ]

    def may_be_replayed(self, op: Op) -> bool:
        """Return whether ``op`` may be the retry of a request that scheduled a successor.

        The store answers such a retry with the first reply, whatever has happened to the id since.
        """
        return (
            op.op in {"ack", "nack", "release", "snooze"}
            and len(self.with_token(op.request.token, op.op)) > 1
            and self.may_follow
        )

    def side_entry(self, revision: int) -> Entry | None:
        """Return the side entry with this revision, or None."""
        return next((each for _, each in self.side_entries if each.revision == revision), None)

    def own_revision(self, revision: int) -> int:
        """Return the revision that the task would have had without its side entries."""
        if self.side_entry(revision) is None:
            return revision
        earlier = (each.revision for _, each in self.entries if each.revision < revision)
        return max(earlier, default=revision)

    def link_successors(self) -> None:
        """Make the replies in ``enqueues`` and ``deliveries`` name the tasks that they are about.

        The reply to a successor's enqueue names the leased task, because the successor has no
        incarnation yet. Its copy names the incarnation that the journal gives it later. If there is
        none, the copy has incarnation 0 and is not ``created``.

        A retried Retrieve may report its lease with the revision of a side entry.
        """
        replace = msgspec.structs.replace
        scheduled = {each.follows: each.incarnation for _, each in self.entries if each.follows}

        def linked(op: Op) -> Op:
            made = scheduled.get(op.reply.revision, 0)
            return replace(op, reply=replace(op.reply, created=bool(made), incarnation=made))

        self.follows = [op for op in self.enqueues if is_successor(op)]
        self.enqueues = [linked(op) if is_successor(op) else op for op in self.enqueues]
        for each in self.deliveries:
            each.lease = replace(each.lease, revision=self.own_revision(each.lease.revision))

    def with_token(self, token: str, *kinds: str) -> list[Op]:
        """Return the operations of the given kinds that carried this token."""
        return [op for op in self.settles.get(token, ()) if op.op in kinds]


class Grouped:
    """A history grouped by task, plus the operations that belong to no single task.

    Attributes:
        retrieves: all Retrieves, including empty and unanswered ones.
        purges, pauses, stats: operations on whole topics; ``pauses`` includes the resumes.
        redrives_all: redrives without ids.
        created, deleted: requests that created or deleted a topic during the run. A deletion also
            counts as a purge.
        dead_deletions: requests that delete several or all dead tasks, by topic.
        key_cancels: all cancels by key.
        keyed: topic and key → the tasks that were enqueued with that key.
        granted_to: token → the Retrieve whose reply was the first to report it.
    """

    def __init__(self, history: History, journal: Journal | None) -> None:
        self.cases: dict[Key, Case] = {}
        self.granted_to: dict[str, Op] = {}
        self.retrieves: list[Op] = []
        self._retrieves_by_topic: dict[str, list[Op]] = {}
        self.purges: dict[str, list[Op]] = {}
        self.redrives_all: dict[str, list[Op]] = {}
        self.created: dict[str, list[Op]] = {}
        self.deleted: dict[str, list[Op]] = {}
        self.stats: list[Op] = []
        self.pauses: dict[str, list[Op]] = {}
        self.dead_deletions: dict[str, list[Op]] = {}
        self.key_cancels: list[Op] = []
        self.keyed: dict[tuple[str, str], list[Case]] = {}
        self._attempts: dict[str, list[Op]] = {}
        self._topics = history.run.topics
        began: dict[str, int] = {}
        for op in history.ops:
            _PLACE[op.op](self, op, began)
        self._place_key_cancels()
        self._repeats = self._repeated()
        for case in self.cases.values():
            for delivery in case.deliveries:
                delivery.granted([op.request.lease_ms for op in self.attempts(delivery.op)])
            if len(case.deliveries) > 1:
                case.deliveries.sort(key=lambda delivery: delivery.order)
        for position, entry in enumerate(journal.entries if journal else ()):
            case = self.case(entry.topic, entry.id)
            if entry.op in {"follow", "unfollow", "request_cancel"}:
                case.side_entries = [*case.side_entries, (position, entry)]
            else:
                case.entries.append((position, entry))
        for case in self.cases.values():
            if case.side_entries or any(map(is_successor, case.enqueues)):
                case.link_successors()

    def _place_key_cancels(self) -> None:
        for case in self.cases.values():
            for key in {op.request.key for op in case.enqueues} - {""}:
                self.keyed.setdefault((case.topic, key), []).append(case)
        for op in self.key_cancels:
            self._attempts.setdefault(op.request.request_id, []).append(op)
            if op.outcome == "fail" or self.answered_before(op) is not None:
                continue
            for case in self.keyed.get((op.request.topic, op.request.key), ()):
                if case.enqueues[0].begin_ns < op.end_ns:
                    case.add("key_cancels", op)

    def first_attempt(self, op: Op) -> Op:
        """Return the first cancel by key with the same request id as ``op``."""
        return self._attempts[op.request.request_id][0] if op.request.request_id else op

    def answered_before(self, op: Op) -> Op | None:
        """Return the earlier attempt of a cancel by key whose reply ``op`` must replay, or None.

        Once an attempt was confirmed, a retry must get the same reply and have no effect for the
        topic's tombstone retention.
        """
        attempts = self._attempts[op.request.request_id] if op.request.request_id else ()
        first = next((each for each in attempts if each.ok and each.end_ns < op.begin_ns), None)
        topic = self._topics.get(op.request.topic)
        # Subtracting REMEMBERED_MS allows for a jump of the store's clock.
        kept_ms = max(REMEMBERED_MS, topic.retention_ms - REMEMBERED_MS if topic else 0)
        return first if first and op.end_ns < first.begin_ns + kept_ms * 1_000_000 else None

    def dead_deletions_of(self, case: Case) -> list[Op]:
        """Return the deletions of several or all dead tasks that may have reached a task."""
        return [
            op
            for op in self.dead_deletions.get(case.topic, ())
            if op.may_have_happened and (not op.request.ids or case.id in op.request.ids)
        ]

    def retrieves_of(self, topic: str) -> list[Op]:
        """Return the Retrieves that asked for tasks of a topic."""
        if not self._retrieves_by_topic:
            for op in self.retrieves:
                for name in set(op.request.topics):
                    self._retrieves_by_topic.setdefault(name, []).append(op)
        return self._retrieves_by_topic.get(topic, [])

    def _repeated(self) -> dict[str, list[Op]]:
        """Return the Retrieves that share a request_id, grouped by that id."""
        same: dict[str, list[Op]] = {}
        for op in self.retrieves:
            if op.request.request_id:
                same.setdefault(op.request.request_id, []).append(op)
        return {request_id: ops for request_id, ops in same.items() if len(ops) > 1}

    def attempts(self, op: Op) -> list[Op]:
        """Return the Retrieves with the request id of ``op``, including ``op``."""
        return self._repeats.get(op.request.request_id, [op])

    def is_repeated(self, op: Op) -> bool:
        """Return whether another Retrieve has the same request_id."""
        return op.request.request_id in self._repeats

    def paused(self, topic: str, end_ns: int) -> list[tuple[Op, int]]:
        """Return each pause that may have happened, with the time by which it surely ended."""
        ops = self.pauses.get(topic, ())
        resumes = [op for op in ops if op.op == "resume" and op.ok]
        return [
            (
                pause,
                min((op.end_ns for op in resumes if op.begin_ns > pause.begin_ns), default=end_ns),
            )
            for pause in ops
            if pause.op == "pause" and pause.may_have_happened
        ]

    def surely_paused(self, topic: str, end_ns: int, slack_ns: int) -> list[tuple[Op, int]]:
        """Return each confirmed pause, with the time until which it surely lasted.

        Args:
            slack_ns: how long after its caller has given up a request may still take effect.
        """
        ops = self.pauses.get(topic, ())
        resumes = [op for op in ops if op.op == "resume" and op.outcome != "fail"]
        held = []
        for pause in ops:
            if pause.op != "pause" or not pause.ok:
                continue
            until_ns = min(
                (
                    max(op.begin_ns, pause.end_ns)
                    for op in resumes
                    if (op.end_ns if op.ok else op.closed_ns + slack_ns) > pause.begin_ns
                ),
                default=end_ns,
            )
            if until_ns > pause.end_ns:
                held.append((pause, until_ns))
        return held

    def case(self, topic: str, task_id: str) -> Case:
        """Return a task's case, creating it if necessary."""
        key = (topic, task_id)
        case = self.cases.get(key)
        if case is None:
            case = self.cases[key] = Case(topic, task_id)
        return case

    def retrieve(self, op: Op, began: dict[str, int]) -> None:
        """Record a Retrieve, and add one delivery per token to the tasks that it returned."""
        self.retrieves.append(op)
        request_id = op.request.request_id
        begin_ns = began.setdefault(request_id, op.begin_ns) if request_id else op.begin_ns
        if op.reply is None:
            return
        for lease in op.reply.leases:
            case = self.case(lease.topic, lease.id)
            first = self.granted_to.setdefault(lease.token, op)
            if op.end_ns < first.end_ns:
                self.granted_to[lease.token] = op
            known = case.tokens.get(lease.token)
            if known is None:
                known = case.tokens[lease.token] = Delivery(lease, op, begin_ns)
                case.deliveries.append(known)
            else:
                known.sightings.append(op)
                if op.end_ns < known.end_ns:
                    # Two attempts overlapped; the earlier reply counts.
                    known.op, known.lease, known.end_ns = op, lease, op.end_ns

    def settle(self, op: Op, kind: str) -> None:
        """Record an ack, run_again, nack, extend, release or snooze."""
        case = self.case(op.request.topic, op.request.id)
        case.add("last_runs" if getattr(op.reply, "cancelled", False) else kind, op)
        case.settles.setdefault(op.request.token, []).append(op)

    def listing(self, op: Op) -> None:
        """Record a listing as one Get for each task that it returned."""
        for seen in op.reply.tasks if op.ok else ():
            look = msgspec.structs.replace(
                op, op="get", request=Get(op.request.topic, seen.id), reply=seen
            )
            self.case(op.request.topic, seen.id).add("gets", look)

    def delete_topic(self, op: Op) -> None:
        """Record a topic's deletion, also as a purge, because it ends all the topic's tasks."""
        self.deleted.setdefault(op.request.topic, []).append(op)
        self.purges.setdefault(op.request.topic, []).append(op)

    def redrive(self, op: Op) -> None:
        """Record a redrive for the tasks that it names, or else for the whole topic."""
        for task_id in op.request.ids:
            self.case(op.request.topic, task_id).add("redrives", op)
        if not op.request.ids:
            self.redrives_all.setdefault(op.request.topic, []).append(op)


def _plain(kind: str) -> Any:
    def add(grouped: Grouped, op: Op, _: dict[str, int]) -> None:
        grouped.case(op.request.topic, op.request.id).add(kind, op)

    return add


def _settling(kind: str) -> Any:
    return lambda grouped, op, _: grouped.settle(op, kind)


_PLACE: dict[str, Any] = {
    "enqueue": _plain("enqueues"),
    "cancel": _plain("cancels"),
    "cancel_by_key": lambda grouped, op, _: grouped.key_cancels.append(op),
    "delete_dead_tasks": lambda grouped, op, _: grouped.dead_deletions.setdefault(
        op.request.topic, []
    ).append(op),
    "reschedule": _plain("reschedules"),
    "get": _plain("gets"),
    "delete_dead": _plain("deletes"),
    "ack": _settling("acks"),
    "run_again": _settling("run_agains"),
    "nack": _settling("nacks"),
    "extend": _settling("extends"),
    "release": _settling("releases"),
    "snooze": _settling("snoozes"),
    "retrieve": Grouped.retrieve,
    "redrive": lambda grouped, op, _: grouped.redrive(op),
    "purge": lambda grouped, op, _: grouped.purges.setdefault(op.request.topic, []).append(op),
    "stats": lambda grouped, op, _: grouped.stats.append(op),
    "pause": lambda grouped, op, _: grouped.pauses.setdefault(op.request.topic, []).append(op),
    "resume": lambda grouped, op, _: grouped.pauses.setdefault(op.request.topic, []).append(op),
    "create_topic": lambda grouped, op, _: grouped.created.setdefault(op.request.topic, []).append(
        op
    ),
    "delete_topic": lambda grouped, op, _: grouped.delete_topic(op),
    "list": lambda grouped, op, _: grouped.listing(op),
}

__all__ = ["MOVED", "REMEMBERED_MS", "Case", "Delivery", "Grouped", "Key", "is_successor"]
