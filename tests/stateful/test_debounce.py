"""Level 2, directed: debounces before and after their limit, whatever Hypothesis draws."""

import pytest

from tests.stateful.machine import UUID, QueueMachine


@pytest.mark.parametrize("ready", [False, True])
def test_a_debounce_past_its_limit_is_as_specified(stateful_socket, monkeypatch, ready):
    monkeypatch.setattr("tests.stateful.machine.event", lambda _: None)
    QueueMachine.socket = stateful_socket
    machine = QueueMachine()
    try:
        machine.first_leader()
        machine.debounce(UUID, 40, [39, 400, 400], 30, ready)
        machine.same_state()
        task = machine.spec.tasks[UUID]
        assert task.due_ms == task.created_ms + 40
    finally:
        machine.teardown()
