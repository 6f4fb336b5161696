"""Finds the lateness in a storm that an overloaded machine may have caused.

A round carries the full load, so it can lack CPU although the thinned-out calm phase does not. The
excuses subtract the least delay that the CPU waits prove: simultaneous waits count once. But a
request passes through its processes in turn, so it can be delayed by the sum of their waits.
Lateness between these two amounts is neither excused nor blamed on ddq. It makes the run UNKNOWN.
"""

from __future__ import annotations

from chaos.checker.excuses.calm import FREE_SHARE, GATES
from chaos.checker.excuses.intervals import Stage
from chaos.checker.view import MS, RunView


def may_be_overload(view: RunView, stage: Stage, begin_ns: int, end_ns: int) -> bool:
    """Return whether CPU waits can explain all that a wait lasted beyond the rounds' deadlines."""
    rounds = view.excuses.rounds
    calm_ns, calm_end_ns = view.calm
    if not rounds or begin_ns < rounds[0].note.began_ns or calm_ns < min(end_ns, calm_end_ns):
        return False
    explained = []
    for each in rounds:
        since_ns, until_ns = max(begin_ns, each.deadline_ns), min(end_ns, each.ended_ns)
        if each.is_judged and since_ns < until_ns:
            length_ms = (until_ns - since_ns) // MS
            waited_ms = view.waits.most_ms(stage, since_ns, until_ns)
            is_overloaded = waited_ms > (1 - GATES[FREE_SHARE]) * length_ms
            explained.append(is_overloaded and length_ms - waited_ms <= view.bounds.lateness_ms)
    return bool(explained) and all(explained)


def overload_doubt(what: str) -> str:
    """Return the reason for UNKNOWN that stands for such lateness."""
    return (
        f"{what}; ddq and the store waited for a CPU for long enough to explain that, so the "
        "machine is overloaded, or a process spins; repeat the run on a quiet machine"
    )
