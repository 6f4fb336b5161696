"""The checkers judge a nack by the limit of attempts that it names."""

import pytest

from chaos.history.operations import RetrySettings
from chaos.history.synthetic import SyntheticHistory
from tests.chaos.checker.test_promises import broken, explanation, judged


@pytest.mark.parametrize(("stored", "limit"), [(1, 3), (5, 2)])
def test_a_nack_with_its_own_limit_breaks_no_promise(tmp_path, stored, limit):
    history = SyntheticHistory(policy=RetrySettings(stored, 0, 600_000, 2.0, 0.1))
    history.enqueue("a")
    for _ in range(limit):
        history.wait(0.01)
        history.promote()
        nacked = history.nack(history.lease(), max_attempts=limit)
    assert nacked.state == "dead"
    results = judged(tmp_path, history)
    assert not broken(results), explanation(results)
