"""Level 2, directed: every end of a lease meets a successor, whatever Hypothesis draws."""

import pytest

from models import operations as ops
from tests.stateful.machine import LEASE_ENDS, UUID, QueueMachine
from tests.stateful.test_service import ServedMachine

OPTIONS = {"expire_after_ms": 40, "key": "k"}


@pytest.mark.parametrize(
    ("kind", "options"),
    [(QueueMachine, ({}, {}, OPTIONS)), (ServedMachine, (OPTIONS, OPTIONS, {}))],
    ids=["store", "service"],
)
def test_every_end_of_a_followed_lease_is_as_specified(stateful_socket, monkeypatch, kind, options):
    # The machine sets the store's clock, but a server times its replies by the real clock.
    monkeypatch.setattr("ddq.server.delivery.offers.LAPSE_MIN_S", 600)
    monkeypatch.setattr("tests.stateful.machine.event", lambda _: None)
    kind.socket = stateful_socket
    machine = kind()
    try:
        machine.first_leader()
        machine.ask(ops.Configure(max_bytes=100))
        machine.followed_lease_ends(UUID, ops.Policy(), ops.When(500), 450, options, LEASE_ENDS)
        machine.same_state()
        kept = {name for name, _, _ in machine.spec.records}
        assert kept >= {"ack", "nack", "release", "snooze"}, "the leases had no successors"
    finally:
        machine.teardown()
