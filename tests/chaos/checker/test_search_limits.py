"""The many unknown outcomes of a storm must not exhaust the search for an order."""

import pytest

from chaos.checker.bounds import Bounds
from chaos.checker.judge import judge
from chaos.checker.search import search
from chaos.checker.search.search import Search, TooLargeError, denials
from chaos.history.operations import Redrive, RetrySettings
from chaos.history.synthetic import SyntheticHistory, write_run
from tests.chaos.random_histories.generator import generate, overlap
from tests.profiles import seeds


def test_a_redrive_without_a_reply_does_not_revive_a_task_for_each_lost_retrieve(tmp_path):
    history = SyntheticHistory(policy=RetrySettings(1, 0, 0, 1.0, 0.0))
    history.op("o", "redrive", Redrive(history.topic, []), None, None, lost=True)
    history.enqueue("a")
    history.promote()
    for number in range(100):
        history.retrieve(process=f"w{number}", lease_ms=1, lost=True, arrives=False)
    lease = history.lease()
    history.reschedule("a")
    history.ack(lease)
    view = judge(write_run(tmp_path, history), Bounds(search_nodes=50)).view
    for op in view.lost_retrieves:
        op.fate = "unknown"
    case = view.grouped.case(history.topic, "a")
    case.deliveries[0].lease.attempt = 2  # No order fits, so the search has to try them all.
    assert not Search(view, case, denials(case)).explains()


def visited(view, case):
    """Return each node of a search that fails at its last operation, and so tries all orders."""
    nodes = []

    class Failing(Search):
        def _take(self, node, position, op):
            return () if position == len(self._ops) - 1 else super()._take(node, position, op)

        def _hidden(self, node, limit_ns):
            nodes.append(node)
            return super()._hidden(node, limit_ns)

        def _may_be_left(self, op):
            return op is not self._ops[-1][2] and super()._may_be_left(op)

    Failing(view, case, denials(case)).explains()
    return nodes


@pytest.mark.parametrize("seed", seeds(6))
def test_the_search_loses_no_state_by_ignoring_sequence_numbers(tmp_path, monkeypatch, seed):
    history = overlap(generate(seed, options=True, follows=True), seed)
    view = judge(write_run(tmp_path, history), Bounds(search_nodes=5_000)).view
    reduce, compared_count = search._without_numbers, 0
    for case in view.cases:
        with monkeypatch.context() as patch:
            patch.setattr(search, "_without_numbers", lambda node: node)
            try:
                every = visited(view, case)
            except TooLargeError:
                continue
        assert set(map(reduce, visited(view, case))) == set(map(reduce, every))
        compared_count += 1
    assert compared_count
