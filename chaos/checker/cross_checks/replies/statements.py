"""Finds replies about a single task that contradict the surviving journal."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from chaos.checker.facts.cases import Case, is_successor
from chaos.checker.facts.store_clock import ERROR_MARGIN_MS
from chaos.checker.inference.lease_ends import lease_ends_ms
from chaos.checker.inference.states import are_known, entries_during, may_be_purged
from chaos.checker.inference.successors import successors
from chaos.checker.inference.timing import moment_ns
from chaos.checker.rules.order import DONE, UNDONE
from chaos.checker.view import RunView
from chaos.history.journal import Entry
from chaos.history.operations import HELD, OPERATIONS, Lease, ListedTask, Stamp, Value
from chaos.history.reader import Op

Witness = tuple[int, Entry]
"""The position of an entry in the journal, and the entry."""

MADE = {
    "ack": "ack",
    "nack": "nack",
    "extend": "extend",
    "release": "release",
    "snooze": "snooze",
    "cancel": "cancel",
    "reschedule": "reschedule",
    "delete_dead": "purge",
    "run_again": "enqueue",
}
"""The transition expected at the revision in each operation's reply. See _made for enqueues."""

_CURRENT_IN_A_RETRY = frozenset({"nack", "release", "snooze", "delete_dead"})
"""The operations whose retry reports the task's current revision, not that of their own change."""


@dataclass(frozen=True, slots=True)
class FalseReply:
    """A false statement in a reply.

    Attributes:
        said: the message, which is printed after the task's name: "was acked at ...".
    """

    promise: str
    said: str
    case: Case
    op: Op
    entry: Witness | None = None


def false_statements(view: RunView, case: Case) -> Iterator[FalseReply]:
    """Yield the differences between successful replies and the entries at their revisions."""
    if not view.journaled(case.topic) or not view.journal_complete:
        return
    entries = by_revision(case)
    for op in _spoken(case):
        revision = op.reply.revision
        witness = entries.get(revision)
        if witness is None:
            yield FalseReply(
                UNDONE[op.op],
                f"was {DONE[op.op]} as revision {revision} at {view.at(op)}, which the "
                f"surviving journal does not hold",
                case,
                op,
            )
            continue
        made = _made(op)
        if getattr(op.reply, "already", False) and witness[1].after == "cancelled":
            made = witness[1].op  # any end of a marked task's lease cancels it
        if made and witness[1].op != made:
            yield from _of_a_later_revision(view, case, op, witness)
            continue
        if made and 0 < op.reply.store_ms < witness[1].at_ms - ERROR_MARGIN_MS:
            yield FalseReply(
                UNDONE[op.op],
                f"was {DONE[op.op]} at {witness[1].at_ms} ms by the journal, and the reply at "
                f"{view.at(op)} was sent earlier, at {op.reply.store_ms} ms",
                case,
                op,
                witness,
            )
        yield from _lost_receipt(view, case, op, witness)
        if op.op == "extend":
            yield from _another_expiry(view, case, op, witness)
        if op.op == "get" and witness[1].after == "leased":
            yield from _another_end(view, case, op, witness)
        if op.op == "nack" and op.reply.state == "scheduled":
            yield from _spared(view, case, op, witness)
        if _COMPARED[type(op.reply)]:
            yield from _another(view, case, op, witness)
        if witness[1].after == "scheduled" or (
            op.op in {"get", "enqueue"} and not made and witness[1].after in HELD
        ):
            yield from _another_due_time(view, case, op, witness)
        yield from _not_current(view, case, op, witness)


def _of_a_later_revision(
    view: RunView, case: Case, op: Op, witness: Witness
) -> Iterator[FalseReply]:
    """Yield the false statements of a reply whose revision is not that of its own change."""
    entry, done = witness[1], f"was {DONE[op.op]}"
    own = [
        each for _, each in case.entries if each.op == _made(op) and each.revision < entry.revision
    ]
    if (
        not own
        or op.op not in _CURRENT_IN_A_RETRY
        or (op.op != "delete_dead" and entry.after == "leased")
    ):
        said = f"as revision {entry.revision} at {view.at(op)}, which the journal has as {entry.op}"
        yield FalseReply(UNDONE[op.op], f"{done} {said}", case, op, witness)
        return
    if op.op == "nack" and op.reply.state != own[-1].after:
        said = f"as {op.reply.state} at {view.at(op)}, although that nack made it {own[-1].after}"
        yield FalseReply("G13", f"{done} {said}", case, op, witness)
    if entry.after in HELD:
        yield from _another_due_time(view, case, op, witness)
    yield from _lost_receipt(view, case, op, witness)
    yield from _not_current(view, case, op, witness)


def _not_current(view: RunView, case: Case, op: Op, witness: Witness) -> Iterator[FalseReply]:
    """Yield a finding if a reply has a revision from after its arrival, or a read is outdated."""
    if not are_known(view, case.topic):
        return
    if _made(op):
        is_false = moment_ns(view, witness[1].at_ms)[0] > op.end_ns
    else:
        current = {entry.revision for entry in entries_during(view, case, op) if entry}
        is_false = case.own_revision(op.reply.revision) not in current
    if is_false:
        said = (
            f"was {DONE[op.op]} as revision {op.reply.revision} at {view.at(op)}, which it had at "
            "no moment of that request"
        )
        yield FalseReply(UNDONE[op.op], said, case, op, witness)


def by_revision(case: Case) -> dict[int, Witness]:
    """Return the task's journal entries by revision."""
    return {witness[1].revision: witness for witness in (*case.entries, *case.side_entries)}


def _spoken(case: Case) -> Iterator[Op]:
    """Yield the successful operations, except Retrieves, that report a revision of the task."""
    kinds: tuple[Iterable[Op], ...] = (
        (op for op in case.enqueues if not is_successor(op)),
        case.follows,
        case.reschedules,
        case.cancels,
        case.gets,
        case.deletes,
        *case.settles.values(),
    )
    for ops in kinds:
        for op in ops:
            if op.ok:
                yield op


def _made(op: Op) -> str:
    """Return the transition expected at a reply's revision.

    Return "" if any transition may be there, because the reply may describe a later revision.
    """
    if is_successor(op):
        return "follow"
    if op.op == "enqueue":
        return "enqueue" if op.reply.created else ""
    return "run_again" if getattr(op.reply, "cancelled", False) else MADE.get(op.op, "")


_SAME = ("incarnation", "promotion", "attempt", "run")


_REPLIES: set[type[Value]] = {Lease, ListedTask, *(reply for _, reply in OPERATIONS.values())}
_COMPARED = {
    kind: tuple(name for name in (*_SAME, "state") if name in kind.__struct_fields__)
    for kind in _REPLIES
}
"""The fields that each reply type has in common with a journal entry."""


def differences(reply: Stamp, entry: Entry) -> Iterator[tuple[str, int, int]]:
    """Yield (field, reply's value, journal's value) for each numeric field that differs."""
    for name in _COMPARED[type(reply)]:
        if name != "state" and getattr(reply, name) != getattr(entry, name):
            yield name, getattr(reply, name), getattr(entry, name)


def _another(view: RunView, case: Case, op: Op, witness: Witness) -> Iterator[FalseReply]:
    """Yield the fields and the state in which a reply differs from the entry at its revision."""
    entry = witness[1]
    for name, said, held in differences(op.reply, entry):
        yield FalseReply(
            UNDONE[op.op],
            f"was {DONE[op.op]} with {name} {said} at {view.at(op)}, where the journal has {held} "
            f"at revision {entry.revision}",
            case,
            op,
            witness,
        )
    state = getattr(op.reply, "state", None)
    if state == "purged" and _awaits_removal(view, case, op, entry):
        return
    if state is not None and state != entry.after:
        yield FalseReply(
            UNDONE[op.op],
            f"was {DONE[op.op]} as {state} at {view.at(op)}, where the journal has it "
            f"{entry.after} at revision {entry.revision}",
            case,
            op,
            witness,
        )


def _awaits_removal(view: RunView, case: Case, op: Op, entry: Entry) -> bool:
    """Return whether a purge may have covered the task during ``op``, but not removed it yet.

    The store reports such a task as purged, with its old revision. The task's next journal entry
    must then be that removal.
    """
    later = (each.op for _, each in case.entries if each.revision > entry.revision)
    return (
        entry.after in HELD
        and may_be_purged(view, case, entry.incarnation, op.end_ns)
        and next(later, "purge") == "purge"
    )


def _lost_receipt(view: RunView, case: Case, op: Op, witness: Witness) -> Iterator[FalseReply]:
    """Yield a finding if a write was confirmed as replicated, but its lineage did not survive."""
    tag = getattr(op.reply, "lineage", "")
    if tag and tag not in view.lineages and view.durability(case.topic) != "fast":
        yield FalseReply(
            "G2",
            f"was {DONE[op.op]} at {view.at(op)} with a receipt for lineage {tag}, which the "
            f"surviving journal does not hold",
            case,
            op,
            witness,
        )


def _another_expiry(view: RunView, case: Case, op: Op, witness: Witness) -> Iterator[FalseReply]:
    """Yield a finding if an extend reports an expiry other than the requested one.

    An extend never shortens a lease, so it may also report a later expiry that the lease already
    had.
    """
    length_ms = op.request.lease_ms or view.settings(case.topic).lease_ms
    asked_ms = witness[1].at_ms + length_ms
    said_ms = op.reply.expire_ms
    if said_ms == asked_ms:
        return
    delivery = case.tokens.get(op.request.token)
    others = [other for other in case.with_token(op.request.token, "extend") if other is not op]
    longer_ms = {other.reply.expire_ms for other in others if other.ok}
    if delivery is not None:
        longer_ms.add(delivery.lease.expire_ms)
    known = delivery is not None and all(other.ok for other in others)
    if said_ms < asked_ms or (known and said_ms not in longer_ms):
        yield FalseReply(
            "G7",
            f"was extended until {said_ms} ms at {view.at(op)}, where {length_ms} ms from "
            f"{witness[1].at_ms} ms were asked for",
            case,
            op,
            witness,
        )


def _spared(view: RunView, case: Case, op: Op, witness: Witness) -> Iterator[FalseReply]:
    """Yield a finding if a nack asked for a dead letter, but the task is to be retried."""
    nacks = case.with_token(op.request.token, "nack")
    if all(each.request.dead for each in nacks if each.may_have_happened):
        said = f"was not made a dead letter, although the nack at {view.at(op)} requested it"
        yield FalseReply("G10", said, case, op, witness)


def _another_end(view: RunView, case: Case, op: Op, witness: Witness) -> Iterator[FalseReply]:
    """Yield a finding if a read of a leased task reports a different expiry than its lease."""
    said_ms = op.reply.expire_ms
    first_ms, last_ms = lease_ends_ms(view, case).get(witness[1].revision, (said_ms, said_ms))
    if said_ms and not first_ms <= said_ms <= last_ms:
        yield FalseReply(
            "G7",
            f"was {DONE[op.op]} at {view.at(op)} with a lease until {said_ms} ms, but the worker's "
            f"lease lasts until {last_ms} ms",
            case,
            op,
            witness,
        )


def _another_due_time(view: RunView, case: Case, op: Op, witness: Witness) -> Iterator[FalseReply]:
    """Yield a finding if the journal's due time differs from the reply or from the request."""
    entry = witness[1]
    said_ms = getattr(op.reply, "due_ms", 0)
    if said_ms and said_ms != entry.due_ms:
        yield FalseReply(
            "G5" if entry.due_ms < said_ms else "G6",
            f"is due at {entry.due_ms} ms by the journal, {op.op} at {view.at(op)} was answered "
            f"with {said_ms} ms",
            case,
            op,
            witness,
        )
    asked_ms = _asked_due_ms(op, entry)
    if asked_ms is None:
        return
    earliest_ms = asked_ms
    if op.op == "enqueue" and op.request.debounce_limit_ms:
        limited_ms = _waits_since_ms(case, witness) + op.request.debounce_limit_ms
        earliest_ms = max(_inherited_due_ms(case, witness), min(asked_ms, limited_ms))
    if not earliest_ms <= entry.due_ms <= asked_ms:
        at_the_earliest = (
            f", {earliest_ms} ms by its debounce limit" if earliest_ms < asked_ms else ""
        )
        yield FalseReply(
            "G5" if entry.due_ms < earliest_ms else "G6",
            f"is due at {entry.due_ms} ms by the journal, {op.op} at {view.at(op)} asked for "
            f"{asked_ms} ms{at_the_earliest}",
            case,
            op,
            witness,
        )


def _inherited_due_ms(case: Case, witness: Witness) -> int:
    """Return the time of a debounce, or the due time of the overdue task that it replaced."""
    position, at_ms = case.entries.index(witness), witness[1].at_ms
    _, before = case.entries[position - 1]
    return min(at_ms, before.due_ms) if position and before.op == "replace" else at_ms


_NOT_TRIED = frozenset(
    {"enqueue", "replace", "promote", "reschedule", "lease", "extend", "release", "snooze"}
    | {"refund"}
)
"""Transitions that need not restart the countdown of a debounced task's ``debounce_limit_ms``.

A lease is among them because a release, snooze or refund may give its attempt back.
"""


def _waits_since_ms(case: Case, witness: Witness) -> int:
    """Return the earliest time from which the store may count ``debounce_limit_ms``.

    A debounce replaces a waiting task and so postpones it, but by at most ``debounce_limit_ms``
    from the first enqueue in a series of tasks that replaced each other without having run. The
    loop walks back from the debounce's entry, ``witness``, to that enqueue. It passes an expired
    lease only if it was later refunded, because then no worker received the task.
    """
    since_ms = witness[1].at_ms
    is_refunded = False
    for _, before in reversed(case.entries[: case.entries.index(witness)]):
        if before.op not in _NOT_TRIED and not (before.op == "expire" and is_refunded):
            break
        if successor := successors(case).get(before.follows):
            return successor.since_ms
        is_refunded = before.op == "refund" or (is_refunded and before.op == "promote")
        since_ms = before.at_ms
    return since_ms


def _asked_due_ms(op: Op, entry: Entry) -> int | None:
    """Return the due time that a request implies at the entry's time; None if it implies none."""
    request = op.request
    if entry.op != _made(op):
        return None
    if op.op not in {"enqueue", "reschedule", "snooze", "nack", "run_again"}:
        return None
    if request.delay_ms is not None:
        return int(entry.at_ms + request.delay_ms)
    due_ms = getattr(request, "due_ms", None)
    if due_ms is not None:
        # A due time in the past becomes the current time.
        return max(int(due_ms), entry.at_ms)
    # A nack without a delay waits for the backoff, with jitter. G10 checks that wait.
    return None if op.op == "nack" else entry.at_ms
