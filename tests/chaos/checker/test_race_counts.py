"""A request counts as a race only with the change of state that it was close to."""

import pytest

from chaos.checker import race_counts as races
from chaos.checker.gates import measure
from chaos.checker.inference.resolve import resolve
from chaos.checker.judge import judge
from chaos.history.operations import RetrySettings
from chaos.history.synthetic import SyntheticHistory, write_run

REQUESTS = {
    "cancels": lambda history: history.cancel("a"),
    "cancels by key": lambda history: history.cancel_by_key("k"),
    "reschedules": lambda history: history.reschedule("a"),
    "successors": lambda history: history.enqueue("a", "next", on_conflict="debounce_or_follow"),
}


def counted(folder, change, offset_s, request):
    """Take a task through a change each second, send a request near one, and measure the gates."""
    history = SyntheticHistory(policy=RetrySettings(5, 1_000, 1_000, 1.0, 0.0))
    history.enqueue("a", delay_ms=1_000, expire_after_ms=4_000, key="k")
    steps = (
        history.promote,
        lambda: history.retrieve(lease_ms=1_000),
        history.reap,
        history.promote,
        history.expire,
    )
    events = [(1.005 * number, step) for number, step in enumerate(steps, 1)]
    request_s = events[races.CHANGES.index(change)][0] + offset_s
    for at_s, step in sorted([*events, (request_s, lambda: request(history))]):
        history.wait(at_s - history.now_ns / 1e9)
        step()
    view = judge(write_run(folder, history)).view
    gates = measure(view, resolve(view), races.STORM_GATES)
    return {gate.name: gate.measured for gate in gates if gate.measured}


@pytest.mark.parametrize("change", races.CHANGES)
@pytest.mark.parametrize("name", REQUESTS)
def test_a_request_counts_on_both_sides_of_a_change_but_not_far_from_it(tmp_path, name, change):
    action = name.split()[0]
    near = {f"{action} at {change}": 1} | ({races.CANCEL_RACES: 1} if action == "cancels" else {})
    for offset_s, expected in ((-0.3, {}), (-0.04, near), (0.04, near), (0.3, {})):
        counts = counted(tmp_path, change, offset_s, REQUESTS[name])
        assert {gate: n for gate, n in counts.items() if "after" not in gate} == expected, offset_s


@pytest.mark.parametrize("action", ["cancels", "reschedules"])
@pytest.mark.parametrize(("offset_s", "count"), [(-1.5, 0), (-0.5, 0), (0.5, 1), (1.5, 1)])
def test_a_request_counts_between_an_expiry_and_the_next_lease(tmp_path, action, offset_s, count):
    counts = counted(tmp_path, races.EXPIRY, offset_s, REQUESTS[action])
    assert counts.get(f"{action} after an expired lease", 0) == count


def test_a_request_that_never_arrived_is_no_race(tmp_path):
    def cancel(history):
        history.cancel("a", lost=True, arrives=False)

    assert not counted(tmp_path, races.DUE, -0.04, cancel)
