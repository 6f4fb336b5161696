"""What each kind of fault excuses."""

import pytest

from chaos.checker.bounds import Bounds
from chaos.checker.excuses.faults import EFFECTS
from chaos.checker.excuses.intervals import Cause, Stage
from chaos.checker.facts.timeline import MS
from chaos.checker.view import RunView
from chaos.faults import KINDS
from chaos.history.notes import FaultNote, MetricNote, RoleNote
from chaos.history.reader import History, Note

BOUNDS = Bounds(takeover_ms=3, recovery_ms=7)
BEGIN_MS, END_MS = 100, 200
TAKEOVERS = [(100, 103), (200, 203)]
UNTIL_TAKEOVER = [(100, 203)]
UNTIL_RECOVERY = [(100, 207)]


def test_every_kind_of_fault_has_a_row_and_every_row_a_kind():
    assert set(EFFECTS) == {kind.name for kind in KINDS}


@pytest.mark.parametrize(
    ("kind", "target", "promotions", "deliveries"),
    [
        ("kill", "scheduler-leader", TAKEOVERS, []),
        ("kill", "api", [], []),
        ("upgrade", "store 1", TAKEOVERS, []),
        ("cut", "scheduler-store", UNTIL_TAKEOVER, []),
        ("cut", "leader-store", TAKEOVERS, []),
        ("slow", "leader-store", UNTIL_TAKEOVER, []),
        ("cut", "api-store", TAKEOVERS, UNTIL_RECOVERY),
        ("stutter", "master", UNTIL_TAKEOVER, UNTIL_RECOVERY),
        ("stutter", "api", [], UNTIL_RECOVERY),
        ("slow-disk", "master", TAKEOVERS, [(BEGIN_MS, END_MS)]),
        ("clock-jump", "api", UNTIL_RECOVERY, UNTIL_RECOVERY),
        ("clock-drift", "master", UNTIL_RECOVERY, UNTIL_RECOVERY),
    ],
)
def test_what_a_fault_excuses_depends_on_its_kind_and_target(kind, target, promotions, deliveries):
    history = History([], [], [])
    for index, (at_ms, phase) in enumerate([(BEGIN_MS, "inject"), (END_MS, "heal")]):
        fault = FaultNote(kind, target, phase)
        history.notes.append(Note(index, at_ms * MS, "nemesis", "fault", fault))
    excuses = RunView(history, None, None, BOUNDS).excuses
    for stage, expected in ((Stage.PROMOTION, promotions), (Stage.DELIVERY, deliveries)):
        found = excuses.select(stage, "any", 0, {Cause.FAULT})
        assert [(each.begin_ns // MS, each.end_ns // MS) for each in found] == expected


def during(kind, target, begin_ms=BEGIN_MS, end_ms=END_MS):
    phases = (begin_ms, "inject"), (end_ms, "heal")
    return [(at_ms, "nemesis", "fault", FaultNote(kind, target, phase)) for at_ms, phase in phases]


PARTITION, LEADER_CUT = during("partition-host", "master-host"), during("cut", "leader-store")
KILL = during("kill", "scheduler-leader", 120, 150)
FAILOVER = [(0, "d1", "role", RoleNote("master")), (130, "d2", "role", RoleNote("master"))]


@pytest.mark.parametrize(
    ("schedulers", "notes", "expected"),
    [
        (3, PARTITION, TAKEOVERS),
        (1, PARTITION, UNTIL_TAKEOVER),
        (1, LEADER_CUT, UNTIL_TAKEOVER),
        (3, PARTITION + FAILOVER, [(100, 137), (200, 203)]),
        (3, PARTITION + KILL, [(100, 103), (120, 153), (200, 203)]),
        (3, LEADER_CUT + KILL, [(100, 103), (120, 123), (150, 153), (200, 203)]),
    ],
)
def test_a_standby_must_replace_a_leader_that_is_cut_off_if_it_can(schedulers, notes, expected):
    seen = [(0, f"scheduler{n}", "metric", MetricNote("shards_led")) for n in range(schedulers)]
    history = History([], [Note(0, at_ms * MS, *rest) for at_ms, *rest in seen + notes], [])
    excuses = RunView(history, None, None, BOUNDS).excuses
    found = excuses.select(Stage.PROMOTION, "any", 0, {Cause.FAULT})
    assert [(each.begin_ns // MS, each.end_ns // MS) for each in found] == expected
