"""A pair of feature and situation counts only if the two really met."""

import pytest

from chaos.checker.bounds import Bounds
from chaos.checker.facts.timeline import MS
from chaos.checker.situations import PAIRS, Situation, reached_pairs
from chaos.checker.view import RunView
from chaos.history.application import Signalled
from chaos.history.notes import StopNote
from chaos.history.reader import History, Note
from chaos.history.replies import Lost, Replies
from tests.chaos.checker.test_end_to_end_rules import enqueue, run

SNOOZED = [*enqueue(at=11_000), *run(at=11_020, takes=500, outcome="snoozed", verdict="snoozed")]


def met_by_the_snooze(*events, lost=(), leader_stops_ms=()):
    stop = StopNote("SIGTERM")
    notes = [Note(0, at_ms * MS, "scheduler1", "stop", stop) for at_ms in leader_stops_ms]
    view = RunView(History([], notes, []), None, None, Bounds())
    view.replies = Replies(list(lost), set())
    pairs = reached_pairs(view, sorted([*SNOOZED, *events], key=lambda event: event.at_ms))
    assert set(pairs) <= set(PAIRS)
    return {each for each in Situation if f"snooze and {each}" in pairs}


@pytest.mark.parametrize(
    ("lost", "expected"),
    [
        (Lost(11_522, "BatchSnooze", ["b", "a"]), {Situation.RETRY}),
        (Lost(11_522, "Snooze", ["b"]), set()),
        (Lost(11_522, "Ack", ["a"]), set()),
        (Lost(12_000, "Snooze", ["a"]), set()),
    ],
)
def test_a_retry_needs_the_lost_reply_of_the_features_own_request(lost, expected):
    assert met_by_the_snooze(lost=[lost]) == expected


@pytest.mark.parametrize(("at_ms", "meets"), [(10_900, False), (11_200, True), (11_600, False)])
def test_a_stop_must_fall_into_the_life_of_the_task(at_ms, meets):
    found = met_by_the_snooze(Signalled("SIGTERM", at_ms=at_ms), leader_stops_ms=[at_ms])
    assert found == ({Situation.WORKER_STOP, Situation.LEADER_CHANGE} if meets else set())


@pytest.mark.parametrize(
    ("before_ms", "expected"), [(8_000, {Situation.IDLE_SHARD}), (10_000, set())]
)
def test_a_shard_is_idle_after_a_pause_in_its_traffic(before_ms, expected):
    assert met_by_the_snooze(*enqueue("before", before_ms)) == expected
