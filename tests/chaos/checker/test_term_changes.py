"""A term change excuses lateness only briefly, and only after a fault or a restart."""

from types import SimpleNamespace

from chaos.checker.excuses.faults import term_changes
from chaos.checker.facts.timeline import MS, Timeline, Window
from chaos.history.notes import NodeNote


def test_only_a_new_term_near_a_fault_is_excused():
    notes = [
        SimpleNamespace(
            op="node",
            process="d1",
            time_ns=ms * MS,
            value=NodeNote("master", ms * MS, "ab"[ms > 25_000], term=term),
        )
        for ms, term in ((1_000, 1), (2_000, 2), (3_000, 1), (4_000, 2), (20_000, 3), (30_000, 4))
    ]
    run = SimpleNamespace(
        history=SimpleNamespace(notes=notes),
        timeline=Timeline([Window("kill", "replica", 0, 5_000 * MS, verified=True)]),
        bounds=SimpleNamespace(recovery_ms=5_000),
    )
    assert list(term_changes(run)) == [(1_500 * MS, 2_500 * MS), (29_500 * MS, 30_500 * MS)]
