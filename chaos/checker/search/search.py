"""Searches for an order of a task's operations that the specification explains.

This is a small linearizability search per task, after Wing and Gong. Each operation takes effect at
one moment between its request and its reply. An operation with an unknown outcome takes effect at
any time after its request, or never. Between operations the store may take steps that no reply
reports: promote the task, reap its expired lease, expire it at its deadline, remove its tombstone,
lease it to a Retrieve whose reply was lost (a "ghost" lease), and refund a ghost lease. The
specification, ``models.queue.step``, computes the effect of each step. The search lets a cancel by
key skip a task, and lets a task with a deadline expire at any time: chaos/checker/rules/keys.py and
G15 check those cases.

The search can miss a bug, but never reports a false one. It assumes the earliest possible times and
no jitter, and it checks only that revisions do not decrease, not their exact values. So an order
that it rejects is impossible, but an order that it accepts may be impossible too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from operator import itemgetter
from typing import Any, NamedTuple

from chaos.checker.facts.cases import Case, is_successor
from chaos.checker.inference.revocations import overlapping_retrieves
from chaos.checker.view import MS, RunView
from chaos.history.operations import (
    SUCCESSOR_REMOVED,
    Stamp,
)
from chaos.history.reader import Op
from models import operations as spec
from models.operations import State
from models.queue import Shard, Task, expire_task, refund, step

STATUS = {
    "TASK_NOT_FOUND": "NOT_FOUND",
    "TASK_LEASED": "LEASED",
    "TASK_FINISHED": "FINISHED",
}
"""Errors that reveal the state of the task, each with the specification's status for it."""


def denials(case: Case) -> list[Op]:
    """Return the rejected cancels and reschedules whose errors reveal the state of the task."""
    moves = (*case.cancels, *case.reschedules)
    return [op for op in moves if op.outcome == "fail" and op.error in STATUS]


class TooLargeError(Exception):
    """The search reached its limit of nodes."""


_Steps = tuple[Any, int | None] | None
"""The path to a node as a linked list: the earlier steps, and the last step."""
_TIMES = itemgetter(0, 1)


class _Node(NamedTuple):
    """The state of the search after some of the operations.

    Attributes:
        done: bit mask of the operations that have taken effect.
        task: the task in the specification; None if it does not exist.
        mark_ms: the earliest time that the store's clock can have reached.
        incarnation: the task's incarnation in the real store; 0 until a reply reports it.
        revision: the greatest revision that a reply has reported so far.
        ghosts: the number of leases so far that no reply reports.
        refunded: whether such a lease was refunded since the last operation.
    """

    done: int
    task: Task | None
    mark_ms: int
    incarnation: int = 0
    revision: int = 0
    ghosts: int = 0
    refunded: bool = False


def _without_numbers(node: _Node) -> _Node:
    """Return the node without the specification's sequence numbers, which only count its steps.

    On a shard with a single task, each of these numbers is below the number of any later step. So
    nodes that differ only in them have the same continuations.
    """
    task = node.task
    if task is None:
        return node
    successor = task.successor and task.successor._replace(revision=0)
    return node._replace(
        task=task._replace(revision=0, incarnation=0, origin=0, first_due_ms=0, successor=successor)
    )


Asked = tuple[int, int, Op]
"""(begin_ns, end_ns, operation) for an operation that may have changed a task."""


def asked(view: RunView, case: Case, doubted: list[Op]) -> list[Asked]:
    """Return the operations that an order must explain, sorted by start time.

    Args:
        doubted: rejected operations to include. Of the others, only marks had an effect.
    """
    doubt = {id(op) for op in (*doubted, *case.marks)}
    found = [
        (op.begin_ns, op.end_ns, op)
        for ops in (
            case.enqueues,
            case.run_agains,
            case.last_runs,
            case.reschedules,
            case.cancels,
            case.key_cancels,
            case.acks,
            case.nacks,
            case.extends,
            case.releases,
            case.snoozes,
            case.deletes,
            _purges(view, case),
        )
        for op in ops
        if (id(op) in doubt if op.outcome == "fail" else op.may_have_happened)
    ]
    # Each delivery counts once: a retried Retrieve that returns the same lease changes nothing. If
    # the first reply was lost, the first request may have made the lease, so the delivery's
    # interval starts when that request was sent.
    found += [(d.begin_ns, d.end_ns, d.op) for d in case.deliveries]
    found.sort(key=_TIMES)
    return found


def said(case: Case, op: Op) -> Any:
    """Return the part of a reply that concerns the task; None if there is no reply."""
    if op.op == "retrieve" and op.reply is not None:
        # One reply may contain tasks with the same id from two topics.
        mine = (case.topic, case.id)
        return next(lease for lease in op.reply.leases if (lease.topic, lease.id) == mine)
    return op.reply


def earliest_ms(case: Case, op: Op, reply: Any) -> int:
    """Return the earliest store time of an operation; 0 if the reply does not reveal it."""
    if reply is None:
        return 0
    if op.op == "retrieve":
        return case.tokens[reply.token].early_ms
    if (
        op.op == "enqueue"
        and op.request.delay_ms is not None
        and (reply.created or reply.is_successor)
    ):
        return int(min(reply.store_ms, reply.due_ms - op.request.delay_ms))
    # The reply may belong to a retry, so its time can be later than the effect.
    return 0


def latest_ms(view: RunView, op: Op, reply: Any) -> float:
    """Return the latest store time at which an operation can have taken effect."""
    store_ms = getattr(reply, "store_ms", 0)
    if store_ms:
        return float(store_ms)
    if not view.run.wall_ms or op.outcome == "info":
        return float("inf")
    return view.run.wall_ms + op.end_ns / MS + view.bounds.clock_error_ms


_GHOST = b"ghost"
"""The token of a ghost lease: a lease that no reply reports."""
PROMOTED = -1
"""Marks the promotion of the task in an order."""
EXPIRED = -2
"""Marks the expiry of a lease in an order. With a backoff of N ms, the marker is EXPIRED - N."""


class Search:
    """The search for an order of one task's operations.

    Attributes:
        order: the order that was found, as indexes into the result of ``asked`` and the markers
            PROMOTED and EXPIRED. None if no order was found, or if the order needs a step of the
            store that has no marker, such as a ghost lease.

    Args:
        doubted: rejected operations to explain. The order may omit the others.
        optional: operations that the order may omit, whatever their replies say.
        ignored: fields of leases that are not compared.
    """

    def __init__(
        self,
        view: RunView,
        case: Case,
        doubted: list[Op],
        *,
        optional: Iterable[Op] = (),
        ignored: Collection[str] = (),
    ) -> None:
        self.order: tuple[int, ...] | None = None
        trusted = [op for op in case.marks if op not in doubted and op not in case.unfollows]
        self._optional = {id(op) for op in (*optional, *trusted)}
        self._compared = [name for name in ("promotion", "run", "attempt") if name not in ignored]
        self._view = view
        self._case = case
        self._may_follow = case.may_follow
        self._has_side_steps = case.may_follow or bool(case.markers)
        settings = view.settings(case.topic)
        self._retention_ms = settings.retention_ms
        self._lease_ms = settings.lease_ms
        self._ops = asked(view, case, doubted)
        self._redrives = [*case.redrives, *view.grouped.redrives_all.get(case.topic, ())]
        self._deletions = view.grouped.dead_deletions_of(case)
        self._dead_retention_ms = settings.dead_retention_ms
        self._may_expire = not view.journaled(case.topic) or any(
            entry.op == "expire_task" for _, entry in case.entries
        )
        self._may_refund = not view.journaled(case.topic) or any(
            entry.op == "refund" for _, entry in case.entries
        )
        self._ghosts_max_count = len(view.grouped.retrieves)
        is_known = view.journaled(case.topic) and view.journal_complete
        may_recur = self._may_refund or self._may_follow or any(not op.ok for op in self._redrives)
        if is_known and (self._may_expire or may_recur):
            # Expiries, refunds, successors and redrives without a reply multiply the orders. To
            # keep the search small, let it assume only as many ghost leases (leases that no reply
            # reports) as the journal has.
            reported = {delivery.lease.revision for delivery in case.deliveries}
            self._ghosts_max_count = sum(
                entry.op == "lease" and entry.revision not in reported for _, entry in case.entries
            )
        self._last_run = max((each.lease.run for each in case.deliveries), default=1)
        known = {delivery.op.index for delivery in case.deliveries}
        ghosts = [
            op
            for op in (*view.lost_retrieves, *self._lapsed_retrieves())
            if op.fate != "absent" and op.index not in known and case.topic in op.request.topics
        ]
        self._ghosts = [(op.begin_ns, self._ghost_until_ms(op)) for op in ghosts]
        if self._has_unreported_lease():
            partial = [op for op in view.partial_retrieves if case.topic in op.request.topics]
            partial += overlapping_retrieves(view, case)
            self._ghosts += [(op.begin_ns, latest_ms(view, op, None)) for op in partial]
            ghosts += partial
        self._last_promotion = max((each.lease.promotion for each in case.deliveries), default=0)
        self._ghost_ms = min((op.request.lease_ms or self._lease_ms for op in ghosts), default=0)

    def _has_unreported_lease(self) -> bool:
        """Return whether the task may have had an unreported lease; True without a journal."""
        known = {delivery.lease.revision for delivery in self._case.deliveries}
        leases = (entry for _, entry in self._case.entries if entry.op == "lease")
        is_known = self._view.journaled(self._case.topic)
        return not is_known or any(entry.revision not in known for entry in leases)

    def _lapsed_retrieves(self) -> Iterable[Op]:
        """Return the successful Retrieves that may have leased the task without reporting it.

        The client library retries a Retrieve whose reply was lost, and the retry omits leases that
        have expired by then. So a Retrieve qualifies if it took at least one lease duration, unless
        the journal shows that the task had no unreported lease.
        """
        if not self._has_unreported_lease():
            return ()
        error_ns = self._view.bounds.clock_error_ms * MS
        return (
            op
            for op in self._view.grouped.retrieves
            if op.ok
            and op.end_ns - op.begin_ns + error_ns >= (op.request.lease_ms or self._lease_ms) * MS
        )

    def _ghost_until_ms(self, op: Op) -> float:
        """Return the latest store time at which a Retrieve can have made an unreported lease.

        A successful Retrieve omits a lease that had expired by the time of the reply, so that lease
        began at least one lease duration earlier.
        """
        if not op.ok or not self._view.run.wall_ms:
            return float("inf")
        lease_ms = op.request.lease_ms or self._lease_ms
        error_ms = self._view.bounds.clock_error_ms
        return self._view.run.wall_ms + op.end_ns / MS + error_ms - lease_ms

    def explains(self) -> bool:
        """Return whether some order of all the operations is possible.

        Raises:
            TooLargeError: the search reached its limit without a result.
        """
        seen: set[_Node] = set()
        stack: list[tuple[_Node, _Steps]] = [(_Node(0, None, 0), None)]
        limits_ms = [
            (1 << position, latest_ms(self._view, op, said(self._case, op)))
            for position, (_, _, op) in enumerate(self._ops)
            if op.op in {"enqueue", "retrieve"} and not self._may_be_left(op)
        ]
        while stack:
            node, steps = stack.pop()
            # The clock never goes back, so no order continues once it has passed a required step.
            is_too_late = any(node.mark_ms > ms and not node.done & bit for bit, ms in limits_ms)
            if is_too_late or (state := _without_numbers(node)) in seen:
                continue
            seen.add(state)
            if len(seen) > self._view.bounds.search_nodes:
                raise TooLargeError
            left = [
                (position, *found)
                for position, found in enumerate(self._ops)
                if not node.done >> position & 1
            ]
            needed = [end_ns for _, _, end_ns, op in left if not self._may_be_left(op)]
            if not needed:
                self.order = _reusable(steps)
                return True
            # The next operation must have begun before any remaining required one finished.
            limit_ns = min(needed)
            stack += [
                (after, (steps, _step_to(node, after))) for after in self._hidden(node, limit_ns)
            ]
            for position, begin_ns, _, op in left:
                if begin_ns <= limit_ns:
                    taken = self._take(node, position, op)
                    stack += [(after, (steps, position)) for after in taken]
        return False

    def _may_be_left(self, op: Op) -> bool:
        return op.outcome == "info" or id(op) in self._optional

    # Steps that clients requested -----------------------------------------------------------------

    def _take(self, node: _Node, position: int, op: Op) -> Iterator[_Node]:
        """Yield the possible nodes after an operation; none if its reply contradicts the node."""
        reply = said(self._case, op)
        is_replay = self._case.may_be_replayed(op) and node.done & self._same_token(op)
        if op.op == "cancel_by_key" or is_replay:
            yield node._replace(done=node.done | 1 << position)
        if op.op == "cancel_by_key" and (successor := self._spared_successor(node, op)):
            yield node._replace(done=node.done | 1 << position, task=successor, incarnation=0)
        if op.ok and op.op == "run_again" and node.done & self._same_token(op):
            # An earlier request with this token took effect; this retry only repeats the reply.
            yield node._replace(done=node.done | 1 << position)
            return
        revision = int(reply.revision) if isinstance(reply, Stamp) else 0
        if revision and revision < node.revision:
            return
        now_ms = max(node.mark_ms, earliest_ms(self._case, op, reply))
        if now_ms > latest_ms(self._view, op, reply):
            return
        task = node.task
        incarnation = getattr(reply, "incarnation", 0)
        after, status = self._apply(node, op, now_ms)
        if op.outcome != "info" and not _fits(op, status):
            return
        due_ms = getattr(reply, "due_ms", 0)
        if after is not None and after.successor and is_successor(op):
            after = after._replace(successor=after.successor._replace(due_ms=due_ms))
            incarnation = 0
        elif task and after and task.successor and after.incarnation != task.incarnation:
            # The reply describes the retry or the next run that the successor has replaced.
            incarnation = due_ms = 0
        now = (
            node.incarnation
            if after is not None and task is not None and (after.incarnation == task.incarnation)
            else 0
        )
        # A retried enqueue finds the task that its first request created, and reports it as it is
        # by then: perhaps with a later due time or incarnation. Those values are then ignored.
        repeated = op.op == "enqueue" and op.ok and not op.reply.created
        if repeated and status == "CREATED" and len(self._case.makers) > 1:
            incarnation = 0
        if incarnation and now and incarnation != now:
            return
        if after is not None and after.state == State.SCHEDULED and due_ms and not repeated:
            after = after._replace(due_ms=due_ms, at_ms=due_ms)
        yield _Node(
            node.done | 1 << position,
            after,
            now_ms,
            incarnation or now,
            max(node.revision, revision if _is_exact(op, self._has_side_steps) else 0),
            node.ghosts,
        )

    def _spared_successor(self, node: _Node, op: Op) -> Task | None:
        """Return the successor that a cancel by key schedules if it revokes only the leased task.

        The call spares a successor that was stored after the call began, whatever its key.
        """
        task = node.task
        if not (task and task.successor and op.request.revoke and task.key == op.request.key):
            return None
        return self._step(task, spec.Ack(task.id, task.token), node.mark_ms)[0]

    def _same_token(self, op: Op) -> int:
        """Return the bit mask of the other requests of this kind with the same token."""
        return sum(
            1 << position
            for position, (_, _, other) in enumerate(self._ops)
            if other is not op and other.op == op.op and other.request.token == op.request.token
        )

    def _apply(self, node: _Node, op: Op, now_ms: int) -> tuple[Task | None, str]:
        request, task_id = op.request, self._case.id
        if op.op == "enqueue":
            policy = self._view.policy_of_enqueue(op)
            # The specification gets ``on_conflict``, so an enqueue that replaces a task also ends
            # the existing one in this step, whichever state the enqueue's reply reports.
            call: spec.Operation = spec.Enqueue(
                task_id,
                request.payload.encode(),
                spec.When(request.delay_ms or 0),
                spec.Policy(
                    policy.max_attempts or 1,
                    policy.initial_backoff_ms or 0,
                    policy.max_backoff_ms or 0,
                    int((policy.multiplier or 1.0) * 1000),
                    0,
                ),
                request.on_conflict,
                None,
                request.debounce_limit_ms or 0,
                request.expire_after_ms,
                request.key,
            )
        elif op.op == "retrieve":
            return self._leased(node.task, op)
        elif op.op == "ack":
            call = spec.Ack(task_id, request.token.encode())
        elif op.op == "run_again":
            content = None if request.payload is None else request.payload.encode()
            call = spec.RunAgain(
                task_id, request.token.encode(), spec.When(request.delay_ms or 0), content
            )
        elif op.op == "nack":
            call = spec.Nack(
                task_id,
                request.token.encode(),
                request.delay_ms,
                request.dead,
                max_attempts=request.max_attempts,
            )
        elif op.op == "extend":
            call = spec.Extend(task_id, request.token.encode(), request.lease_ms or self._lease_ms)
        elif op.op == "release":
            call = spec.Release(task_id, request.token.encode())
        elif op.op == "snooze":
            call = spec.Snooze(task_id, request.token.encode(), request.delay_ms)
        else:
            call = _without_a_lease(op, task_id)
        return self._step(node.task, call, now_ms)

    def _leased(self, task: Task | None, op: Op) -> tuple[Task | None, str]:
        lease = said(self._case, op)
        if task is None or task.state != State.READY:
            return task, "EMPTY"
        held = {"promotion": task.promotion, "run": task.run, "attempt": task.attempt + 1}
        if any(getattr(lease, name) != held[name] for name in self._compared):
            return task, "ANOTHER"
        # No reply gives a successor's incarnation, so only the payload identifies it.
        if self._may_follow and lease.payload.encode() != task.content:
            return task, "ANOTHER"
        leased = task._replace(
            state=State.LEASED,
            at_ms=lease.expire_ms,
            attempt=task.attempt + 1,
            token=lease.token.encode(),
            settled=(b"", ""),
        )
        return leased, "LEASED"

    def _step(
        self, task: Task | None, call: spec.Operation, now_ms: int
    ) -> tuple[Task | None, str]:
        tasks = {} if task is None else {task.id: task}
        sequence = 0 if task is None else task.revision
        counts = {} if task is None else {task.state.name.lower(): 1}
        shard = Shard(
            tasks=tasks, counts=counts, sequence=sequence, mark_ms=now_ms, nonce=b"n", epoch=1
        )
        shard, response = step(shard, spec.Request((call,), now_ms), now_ms)
        result = response.results[0]
        # The specification ran on a shard with only this task, so its revisions differ from the
        # real store's and show only whether the task changed. If it did not, return the original
        # task, so that the search recognizes a state that it has already visited.
        after = shard.tasks.get(self._case.id)
        if after is not None and task is not None and after.revision == task.revision:
            return task, str(result[0])
        return after, str(result[0])

    # Steps that no reply reports ------------------------------------------------------------------

    def _hidden(self, node: _Node, limit_ns: int) -> Iterator[_Node]:
        """Yield the possible nodes after one step that no reply reports.

        A step that needs a request, such as a redrive, needs one that was sent by ``limit_ns``.
        """
        task = node.task
        if task is None:
            return
        # Each Retrieve whose reply was lost may have made a "ghost" lease, which the store may then
        # refund (give its attempt back). Trying every such pair would inflate the search. Between
        # two client operations, a second pair changes only the task's promotion number, so try it
        # only while some delivery reports a higher promotion number than the task has.
        is_useful = not node.refunded or task.promotion < self._last_promotion
        is_refundable = self._may_refund and task.token == _GHOST and is_useful
        if is_refundable and task.state in {State.SCHEDULED, State.READY, State.DEAD}:
            _, refunded = refund(Shard({task.id: task}, sequence=task.revision), task, node.mark_ms)
            yield node._replace(task=refunded, refunded=True)
        if self._may_expire and task.deadline_ms and task.state <= State.READY:
            expired = expire_task(
                Shard({task.id: task}, sequence=task.revision), task, node.mark_ms
            )
            yield node._replace(task=expired.tasks[task.id])
        if task.state == State.SCHEDULED:
            now_ms = max(node.mark_ms, task.due_ms)
            after, _ = self._step(task, spec.Promote(b"n", 1, 1, 1), now_ms)
            yield node._replace(task=after, mark_ms=now_ms)
        elif task.state == State.LEASED:
            now_ms = max(node.mark_ms, task.at_ms)
            after, _ = self._step(task, spec.Reap(b"n", 1, 1, (0.0,)), now_ms)
            if task.successor:
                node = node._replace(incarnation=0)
            elif is_refundable and after is not None:
                # The expiry may have made the task dead, but the store can still refund a lease
                # that no client received. Keep the _GHOST token, which ``is_refundable`` tests.
                after = after._replace(token=_GHOST)
            yield node._replace(task=after, mark_ms=now_ms)
        elif task.state == State.READY:
            begun = [until_ms for begin_ns, until_ms in self._ghosts if begin_ns <= limit_ns]
            if node.ghosts < min(len(begun), self._ghosts_max_count) and node.mark_ms <= max(begun):
                after = task._replace(
                    state=State.LEASED,
                    at_ms=node.mark_ms + self._ghost_ms,
                    attempt=task.attempt + 1,
                    token=_GHOST,
                    settled=(b"", ""),
                )
                yield node._replace(task=after, ghosts=node.ghosts + 1)
        elif task.state == State.DEAD:
            yield from self._after_death(node, task, limit_ns)
        else:
            forgotten_ms = max(node.mark_ms, task.at_ms + self._retention_ms)
            yield node._replace(task=None, mark_ms=forgotten_ms, incarnation=0)

    def _after_death(self, node: _Node, task: Task, limit_ns: int) -> Iterator[_Node]:
        # A task with a deadline could expire and be redriven forever. Stop one run after the last
        # run that a delivery reports: further runs would reach no new state.
        is_useful = not task.deadline_ms or task.run <= self._last_run
        if is_useful and self._may_act(self._redrives, node, limit_ns):
            after, _ = self._step(task, spec.Redrive((task.id,)), node.mark_ms)
            yield node._replace(task=after)
        if self._may_act(self._deletions, node, limit_ns):
            now_ms = node.mark_ms
        elif self._dead_retention_ms:
            now_ms = max(node.mark_ms, task.at_ms + self._dead_retention_ms)
        else:
            return
        after, _ = self._step(task, spec.DeleteDead(task.id), now_ms)
        yield node._replace(task=after, mark_ms=now_ms)

    def _may_act(self, requests: list[Op], node: _Node, limit_ns: int) -> bool:
        """Return whether a request can take effect after the node's operations, by ``limit_ns``."""
        done = (found for position, found in enumerate(self._ops) if node.done >> position & 1)
        since_ns = max((begin_ns for begin_ns, _, _ in done), default=0)
        return any(
            op.begin_ns <= limit_ns and (not op.ok or op.end_ns >= since_ns) for op in requests
        )


def _without_a_lease(op: Op, task_id: str) -> spec.Operation:
    """Return the specification's operation for a request that changes a task without a token."""
    request = op.request
    if op.op == "cancel":
        return spec.Cancel(task_id, request.revoke)
    if op.op == "cancel_by_key":
        return spec.CancelByKey(request.key, request.revoke)
    if op.op == "reschedule":
        return spec.Reschedule(task_id, spec.When(request.delay_ms or 0))
    return spec.DeleteDead(task_id) if op.op == "delete_dead" else spec.Purge(10)


def _step_to(node: _Node, after: _Node) -> int | None:
    """Return the marker for a step that the store took by itself between two search states.

    That is PROMOTED for a promotion, ``EXPIRED - N`` for a lease's expiry with a backoff of N ms,
    and None for any other step. An order that needs such another step is not cached.
    """
    assert node.task is not None
    if after.task is not None and after.task.attempt < node.task.attempt:
        return None
    if node.task.state == State.SCHEDULED:
        return PROMOTED if after.task is not None and after.task.state == State.READY else None
    if node.task.state == State.LEASED and after.task is not None:
        scheduled = after.task.state == State.SCHEDULED
        return EXPIRED - (after.task.due_ms - after.mark_ms if scheduled else 0)
    return None


def _reusable(steps: _Steps) -> tuple[int, ...] | None:
    """Return the steps from first to last, as an order that known_orders.py can cache.

    Return None if a step is None, which stands for a step of the store that the cache cannot
    replay: any but a promotion or the expiry of a lease.
    """
    order: list[int] = []
    while steps is not None:
        steps, step = steps
        if step is None:
            return None
        order.append(step)
    return tuple(reversed(order))


def _purges(view: RunView, case: Case) -> list[Op]:
    """Return the topic's purges that may overlap the span of the task's known operations."""
    purges = view.grouped.purges.get(case.topic, [])
    if not purges:
        return []
    known = [op for op in case.all_ops() if op.op != "get"]
    first_ns = min((op.begin_ns for op in known), default=0)
    last_ns = max((op.end_ns for op in known if op.outcome != "info"), default=0)
    return [op for op in purges if op.end_ns >= first_ns and op.begin_ns <= last_ns]


def _is_exact(op: Op, has_side_steps: bool) -> bool:
    """Return whether a reply's revision is that of the request's own change.

    Otherwise the reply may belong to a retry, and report a later revision of the task.
    """
    if op.op == "enqueue":
        return bool(op.ok and op.reply.created) or is_successor(op)
    if op.op == "retrieve":
        return not has_side_steps
    if op.op == "cancel":
        return bool(op.ok and not op.reply.already)
    return op.op in {"extend", "ack", "run_again", "reschedule"}


def _fits(op: Op, status: str) -> bool:
    """Return whether the specification's status is consistent with a reply or a rejection."""
    if not op.ok:
        return status == ("UNFOLLOWED" if op.error == SUCCESSOR_REMOVED else STATUS.get(op.error))
    if is_successor(op):
        return status == "FOLLOWS"
    if op.op == "enqueue":
        # A retry by the client library finds the task that its first attempt created.
        # If that task will not run, the library makes a success without a receipt of the conflict.
        found = {"EXISTS"} if op.reply.store_ms else {"EXISTS", "STOPPED"}
        return status == "CREATED" or (not op.reply.created and status in found)
    if op.op == "run_again":
        return status == ("CANCELLED" if op.reply.cancelled else "OK")
    if op.op == "cancel":
        return status == "CANCELLED" or (op.reply.already and status == "ALREADY")
    return op.op in {"purge", "cancel_by_key"} or status == (
        "LEASED" if op.op == "retrieve" else "OK"
    )


__all__ = [
    "EXPIRED",
    "PROMOTED",
    "Asked",
    "Search",
    "TooLargeError",
    "asked",
    "denials",
    "earliest_ms",
    "latest_ms",
    "said",
]
