"""Level 2, directed: each bound on the tasks that may wait for a slot is met from both sides."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.bugs.registry import WAITING_BUGS, Bug, texts_of
from tests.stateful.backlogs import BACKLOGS
from tests.stateful.dump import DisagreementError
from tests.stateful.find import promise_of
from tests.stateful.machine import QueueMachine
from tests.stateful.test_service import ServedMachine


@pytest.fixture(autouse=True)
def _without_hypothesis(stateful_socket: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.stateful.machine.event", lambda _: None)
    for kind in (QueueMachine, ServedMachine):
        monkeypatch.setattr(kind, "socket", stateful_socket, raising=False)


@contextmanager
def started(kind: type[QueueMachine]) -> Iterator[QueueMachine]:
    machine = kind()
    try:
        machine.first_leader()
        yield machine
    finally:
        machine.teardown()


def test_a_reply_ends_before_the_first_task_that_may_not_wait() -> None:
    with started(QueueMachine) as machine:
        for backlog in BACKLOGS:
            machine.prefetch_from_backlogs([backlog])
            assert machine.spec.counts.get("leased", 0) == backlog.leased_count, backlog


def test_the_service_agrees_with_the_specification(monkeypatch: pytest.MonkeyPatch) -> None:
    # The machine sets the store's clock, but a server times its replies by the real clock.
    monkeypatch.setattr("ddq.server.delivery.offers.LAPSE_MIN_S", 600)
    with started(ServedMachine) as machine:
        machine.prefetch_from_backlogs([*reversed(BACKLOGS)])
        assert machine.spec.counts["leased"] == BACKLOGS[0].leased_count


@pytest.mark.parametrize("bug", WAITING_BUGS, ids=lambda bug: bug.name)
def test_the_backlogs_show_each_mistake(bug: Bug, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(QueueMachine, "replace", texts_of(bug))
    with (
        started(QueueMachine) as machine,
        pytest.raises(DisagreementError, match="answered") as caught,
    ):
        machine.prefetch_from_backlogs([*BACKLOGS])
    assert promise_of(caught.value) in bug.breaks
