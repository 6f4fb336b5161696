"""Judges and measures the recovery in each round of a storm.

By the round's deadline, every shard and every running server must confirm writes again. G6 and G14
judge the overdue tasks, since the round's excuse ends at the same deadline.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import groupby
from typing import Any, NamedTuple

from chaos.checker.excuses.intervals import Stage
from chaos.checker.excuses.recovery import stalls_during
from chaos.checker.excuses.rounds import Round
from chaos.checker.excuses.writes import LONG_NS, SLOW_NS
from chaos.checker.facts.spans import Interval, Spans
from chaos.checker.inference.slots import key_waits
from chaos.checker.rules.overload import may_be_overload, overload_doubt
from chaos.checker.verdict import Anomaly, Found
from chaos.checker.view import MS, RunView, seconds
from chaos.history.callers import INSPECTED, STEADY, describe_caller, only_server
from chaos.history.reader import Op

TOLERATED = "the usual lateness, CPU waits or busy workers"
"""Why a wait that began before a round's deadline may have ended after it."""


class _Stall(NamedTuple):
    name: str
    begin_ns: int
    end_ns: int
    op: Op


def missed_deadlines(view: RunView, found: Found) -> None:
    """Report the longest stall of writes in the calm seconds of each round."""
    for number, (each, stalls) in enumerate(_stalls_by_round(view), 1):
        if late := [stall for stall in stalls if _is_late(view, each, stall)]:
            blamed = [
                stall
                for stall in late
                if not may_be_overload(view, Stage.DELIVERY, stall.begin_ns, stall.end_ns)
            ]
            name, begin_ns, end_ns, op = max(
                blamed or late, key=lambda stall: stall.end_ns - stall.begin_ns
            )
            summary = (
                f"in round {number} ({each.note.lasting or 'no lasting fault'}), {name} confirmed "
                f"no write from {seconds(begin_ns)} to {seconds(end_ns)}; the deadline was at "
                f"{seconds(each.deadline_ns)}; waiting: {describe_caller(op.process)}, "
                f"for its {op.op}"
            )
            if blamed:
                found.anomalies.append(
                    Anomaly("G6", summary, op.request.topic, events=(op.index,), is_late=True)
                )
            else:
                found.unknown.append(overload_doubt(summary))
            found.late_spans.append((begin_ns, end_ns))


def starved_faults(view: RunView) -> Iterator[str]:
    """Yield a problem for each lasting fault whose last recovery was starved of CPU.

    A busy loop can cause those CPU waits itself, and must not excuse its own stall. Any judged
    round makes up for a round without a lasting fault.
    """
    starved: dict[str, int] = {}
    for number, each in enumerate(view.excuses.rounds, 1):
        if each.is_judged:
            starved.pop(each.note.lasting, None)
            starved.pop("", None)
        elif each.is_starved:
            starved[each.note.lasting] = number
    for lasting, number in starved.items():
        yield (
            f"ddq mostly waited for a CPU in round {number} ({lasting or 'no lasting fault'}), and "
            f"no later round was judged{' with that fault' if lasting else ''}; the machine is "
            "overloaded, or a process spins"
        )


def round_results(view: RunView, late: Spans) -> list[dict[str, Any]]:
    """Return a row per round, for results.json and the reports.

    Args:
        late: the stalls and the waits of tasks that broke a promise.
    """
    rows, overdue = [], list(_overdue(view)) if view.excuses.rounds else []
    for number, (each, stalls) in enumerate(_stalls_by_round(view), 1):
        note = each.note
        outcome = "late" if late.covered(each.deadline_ns, each.ended_ns) else "recovered"
        waits = [[(one.begin_ns, one.end_ns) for one in stalls], overdue]
        times_s = [_until_over_s(each, own) for own in waits]
        postponed_s = {reason: added_ms / 1_000 for reason, added_ms in note.postponed_ms.items()}
        limit_s = (each.deadline_ns - note.healed_ns) // MS / 1_000
        if each.is_judged and outcome == "recovered":
            times_s = [_recovery_s(each, own) for own in waits]
            if (longest_s := max(time_s or 0.0 for time_s in times_s)) > limit_s:
                postponed_s[TOLERATED], limit_s = round(longest_s - limit_s, 3), longest_s
        rows.append(
            {
                "round": number,
                "lasting_fault": note.lasting or "none",
                "target": ", ".join(note.targets),
                "began_ns": note.began_ns,
                "healed_ns": note.healed_ns,
                "ended_ns": each.ended_ns,
                "writes_s": times_s[0],
                "delivery_s": times_s[1],
                "has_journal": view.journal is not None,
                "limit_s": limit_s,
                "postponed": [
                    {"reason": reason, "seconds": added_s}
                    for reason, added_s in postponed_s.items()
                ],
                "outcome": outcome if each.is_judged else "not judged",
            }
        )
    return rows


def _stalls_by_round(view: RunView) -> Iterator[tuple[Round, list[_Stall]]]:
    rounds = view.excuses.rounds
    if not rounds:
        return
    # The lead-in gives a stall that ends soon after the healing its true length.
    healed = Spans((each.note.healed_ns - LONG_NS, each.ended_ns) for each in rounds)
    is_ignored = _is_to_a_dead_server(rounds)
    stalls = [
        # partial_outages.py judges each kind of call by itself.
        *stalls_during(view.facts, healed, is_ignored, counts_leases=True),
        *_failing_servers(view, is_ignored),
    ]
    for each in rounds:
        own = [
            _Stall(name, max(begin_ns, each.note.healed_ns), min(end_ns, each.ended_ns), op)
            for name, (begin_ns, end_ns), op in stalls
            if end_ns - begin_ns > LONG_NS
        ]
        yield each, [stall for stall in own if stall.begin_ns < stall.end_ns]


def _failing_servers(
    view: RunView, is_ignored: Callable[[Op], bool]
) -> Iterator[tuple[str, Interval, Op]]:
    """Yield each series of steady enqueues that one server has failed, however quickly."""
    steady = [op for op in view.history.ops if op.process.startswith(STEADY)]
    steady.sort(key=lambda op: (only_server(op.process), op.begin_ns))
    series = groupby(steady, lambda op: (only_server(op.process), op.ok or is_ignored(op)))
    for (server, is_fine), group in series:
        if not is_fine:
            ops = list(group)
            yield f"the server {server}", (ops[0].begin_ns, ops[-1].begin_ns), ops[0]


def _is_to_a_dead_server(rounds: list[Round]) -> Callable[[Op], bool]:
    def applies(op: Op) -> bool:
        server = only_server(op.process)
        return bool(server) and any(
            server in each.note.targets and each.note.began_ns <= op.begin_ns <= each.ended_ns
            for each in rounds
        )

    return applies


def _is_late(view: RunView, each: Round, stall: _Stall) -> bool:
    since_ns = max(stall.begin_ns, each.deadline_ns)
    if since_ns >= stall.end_ns or not each.is_judged:
        return False
    waited_ns = view.waits.delivery_ms(since_ns, stall.end_ns) * MS
    # A stall is measured by a caller, which pauses for up to LONG_NS between two requests.
    return stall.end_ns - waited_ns > max(each.deadline_ns + SLOW_NS, stall.begin_ns + LONG_NS)


def _overdue(view: RunView) -> Iterator[Interval]:
    """Yield each long wait from a due time to a lease, in the topics that always have workers.

    The time in which other tasks took the slots of a task's key is left out.
    """
    for case in view.cases if view.clock.known else ():
        has_workers = case.topic not in view.grouped.pauses and not case.topic.endswith(INSPECTED)
        entries = case.entries if has_workers else []
        for (_, before), (position, promote), (_, lease) in zip(
            entries, entries[1:], entries[2:], strict=False
        ):
            due_ms = max(before.at_ms, promote.due_ms)
            is_long = (lease.at_ms - due_ms) * MS > LONG_NS
            if is_long and (promote.op, lease.op) == ("promote", "lease"):
                wait = Spans([(view.store_ns(due_ms), view.store_ns(lease.at_ms))])
                parts = wait.without(key_waits(view, position)).intervals
                yield from (part for part in parts if part[1] - part[0] > LONG_NS)


def _recovery_s(each: Round, waits: list[Interval]) -> float:
    """Return the time from the healing to the end of the last wait that began in the recovery."""
    healed_ns = each.note.healed_ns
    ends_ns = (end_ns for begin_ns, end_ns in waits if begin_ns < each.deadline_ns)
    return (min(max([healed_ns, *ends_ns]), each.ended_ns) - healed_ns) // MS / 1_000


def _until_over_s(each: Round, waits: list[Interval]) -> float | None:
    """Return the time from the healing to the end of the last wait; None if it is not over."""
    healed_ns = each.note.healed_ns
    ends_ns = (end_ns for begin_ns, end_ns in waits if begin_ns < each.ended_ns - 2 * LONG_NS)
    last_ns = max([healed_ns, *ends_ns])
    return (last_ns - healed_ns) // MS / 1_000 if last_ns < each.ended_ns else None
