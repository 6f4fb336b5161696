"""Level 2 for key limits (G16): directed cases, and searches on the store and over gRPC."""

import itertools

import pytest
from hypothesis import settings
from hypothesis.stateful import run_state_machine_as_test

from models.queue import deliverable
from tests.profiles import LONG
from tests.stateful import damage
from tests.stateful.key_limit_machine import MOVES, ROLES, KeyLimitMachine
from tests.stateful.test_service import ServedMachine

pytestmark = LONG


class ServedKeyLimitMachine(KeyLimitMachine, ServedMachine):
    """The same rules through gRPC calls."""


def test_every_move_of_a_leased_task_is_as_specified(start_machine):
    machine = start_machine(KeyLimitMachine, [1])
    machine.task_of_a_full_key_moves((2, 2, 1, 3), [("leased", move) for move in MOVES])


@pytest.mark.slow
@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize(
    ("kind", "limits"), [(KeyLimitMachine, (1, 1, 1, 1)), (ServedKeyLimitMachine, (2, 2, 1, 3))]
)
def test_every_move_in_every_role_is_as_specified(start_machine, kind, limits, role):
    start_machine(kind, [2, 0]).task_of_a_full_key_moves(limits, [(role, move) for move in MOVES])


def test_one_batch_passes_on_the_slots_of_two_keys(start_machine):
    machine = start_machine(KeyLimitMachine, [1])
    machine.two_keys_are_full(["k0", "k0", "k", "k"])
    machine.same_state()
    assert sorted(task.key for task in deliverable(machine.spec)) == ["k", "k0"]


def test_no_task_escapes_a_purge_by_getting_a_slot(start_machine):
    machine = start_machine(KeyLimitMachine, [1])
    for key, acts_at in itertools.product(["k0", "k"], range(3)):
        machine.slots_move_during_a_purge((1, 1, 1, 1), key, acts_at)


@pytest.mark.slow
@pytest.mark.parametrize("role", damage.ROLES)
def test_a_damaged_task_does_not_block_its_key(start_machine, role):
    machine = start_machine(KeyLimitMachine, [1])
    for kind, is_purged in itertools.product(damage.KINDS, [False, True]):
        machine.record_is_damaged(role, kind, is_purged)


def test_a_deleted_topic_leaves_no_slot(start_machine):
    machine = start_machine(KeyLimitMachine, [1])
    machine.topic_is_deleted((2, 2, 2, 2))
    machine.task_of_a_full_key_moves((1, 1, 1, 1), [("leased", "result")])


@pytest.mark.search
@pytest.mark.parametrize(("kind", "share"), [(KeyLimitMachine, 4), (ServedKeyLimitMachine, 15)])
def test_a_search_finds_no_difference(connect_machine, kind, share):
    fewer = settings(max_examples=settings().max_examples // share)
    run_state_machine_as_test(connect_machine(kind), settings=fewer)
