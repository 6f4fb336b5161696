"""A request with an unknown outcome may take effect until its deadline, and no later."""

import pytest

from chaos.history.synthetic import SyntheticHistory
from tests.chaos.checker.test_promises import broken, judged


@pytest.mark.parametrize(("timeout_ms", "expected"), [(0, {"G2"}), (1_500, {"G2"}), (6_000, set())])
def test_an_enqueue_takes_effect_five_seconds_after_its_caller_gave_up(
    tmp_path, timeout_ms, expected
):
    history = SyntheticHistory()
    history.enqueue("first", delay_ms=5_000)
    history.wait(5)
    history.enqueue("late", process="impatient")
    invocation, completion = history.events[-2:]
    completion |= {"type": "info", "reply": {"error": "OUTCOME_UNKNOWN"}, "timeout_ms": timeout_ms}
    for event in (invocation, completion):
        event["time_ns"] -= 5_000_000_000
    history.promote()
    for lease in history.retrieve(max_tasks=2):
        history.ack(lease)
    assert broken(judged(tmp_path, history)) == expected
