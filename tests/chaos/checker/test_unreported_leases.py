"""The retry of a Retrieve omits a lease that has ended meanwhile, so no reply may report it."""

import pytest

from tests.chaos.checker.test_operators import OperatedHistory
from tests.chaos.checker.test_promises import broken, explanation, judged

ENDINGS = {
    "cancel": lambda history: history.cancel("a", revoke=True, process="q"),
    "cancel without a reply": lambda history: history.cancel("a", revoke=True, lost=True),
    "cancel by key": lambda history: history.cancel_by_key("k", revoke=True, process="q"),
    "purge": lambda history: history.purge(),
}
REJECTED = {
    "cancel": lambda history: history.cancel("a", process="q"),
    "reschedule": lambda history: history.reschedule("a", delay_ms=100, process="q"),
}


def ready():
    history = OperatedHistory()
    history.enqueue("a", key="k")
    history.promote()
    return history


@pytest.mark.parametrize("journal", [True, False])
@pytest.mark.parametrize("rejected", REJECTED)
@pytest.mark.parametrize("ending", ENDINGS)
def test_a_lease_that_ends_before_the_retry_explains_a_rejection(
    tmp_path, ending, rejected, journal
):
    history = ready()
    history.retrieve(request_id="r", lost=True)
    history.events.pop()
    REJECTED[rejected](history)
    ENDINGS[ending](history)
    assert not history.retrieve(request_id="r")
    del history.events[-2]
    results = judged(tmp_path, history, journal=journal)
    assert not broken(results), explanation(results)


@pytest.mark.parametrize("ending", ENDINGS)
def test_a_retrieve_that_has_leased_nothing_explains_no_rejection(tmp_path, ending):
    history = ready()
    history.retrieve(request_id="r", lost=True, arrives=False)
    history.events.pop()
    history.reschedule("a", delay_ms=100, process="q", lost=True, arrives=False)
    history.events[-1] |= {"type": "fail", "reply": {"error": "TASK_LEASED"}}
    ENDINGS[ending](history)
    assert not history.retrieve(request_id="r")
    del history.events[-2]
    assert "G4" in broken(judged(tmp_path, history))
