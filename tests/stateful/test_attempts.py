"""Level 2: limits that nacks name, and what a lease tells about attempts and snoozes."""

import pytest

from models import operations as ops
from tests.stateful.machine import FOLLOW, QueueMachine


@pytest.mark.parametrize(
    ("stored", "limit", "is_last_lost", "attempts"),
    [(1, 4, False, 4), (3, 2, False, 2), (1, 4, True, 3)],
)
def test_a_nack_goes_by_its_limit_and_an_expiry_by_the_stored_one(
    start_machine, stored, limit, is_last_lost, attempts
):
    machine = start_machine(QueueMachine)
    machine.fail_by_another_limit("a", stored, limit, is_last_lost)
    task = machine.spec.tasks["a"]
    assert (task.state, task.attempt) == (ops.State.DEAD, attempts)


@pytest.mark.parametrize("how", [ops.Ack, ops.RunAgain, ops.Nack, ops.Release, ops.Snooze, None])
def test_only_a_release_keeps_the_snooze_reason_of_a_lease(start_machine, how):
    machine = start_machine(QueueMachine)
    machine.lease_after_a_snooze("a", ops.Policy(repeats_topic=True), how)
    machine.same_state()
    assert machine.spec.tasks["a"].snooze_reason == ("busy" if how is ops.Release else "")


@pytest.mark.parametrize("key_limit", [0, 1])
def test_a_successor_keeps_its_stated_attempts_beside_limited_keys(start_machine, key_limit):
    machine, stated = start_machine(QueueMachine), ops.Policy(repeats_topic=True)
    machine.ask(ops.Enqueue("b", b"one", ops.When(9_000), key="k", key_limit=1))
    machine.deliver("a", b"one", ops.Policy(), 1_000, 1)
    machine.ask(ops.Enqueue("a", b"two", ops.When(), stated, FOLLOW, key="k", key_limit=key_limit))
    machine.same_state()
    machine.ask(ops.Ack(*machine.tokens[-1]))
    machine.deliver_again(1_000)
    machine.same_state()
    task = machine.spec.tasks["a"]
    assert (task.state, task.policy) == (ops.State.LEASED, stated)
