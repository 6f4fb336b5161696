"""Real workers keep their promises, whatever their options, their tasks and the faults are."""

import inspect

import pytest
from hypothesis import seed, settings
from hypothesis.stateful import run_state_machine_as_test

from ddq.worker import Worker
from tests.profiles import LONG
from tests.worker.machine import WORKER_OPTIONS, WorkerMachine

pytestmark = LONG

ROUNDS_COUNT = 7
"""After ten examples, Hypothesis mostly varies earlier ones. Several short runs reach further."""


def run_round(socket, number, **changes):
    def machine():
        return WorkerMachine(socket)

    profile = settings()
    own = settings(
        max_examples=max(10, profile.max_examples // 25),
        stateful_step_count=profile.stateful_step_count // 8,
        **changes,
    )
    run_state_machine_as_test(seed(number)(machine) if own.derandomize else machine, settings=own)


@pytest.mark.parametrize(
    "number", [0, *(pytest.param(each, marks=pytest.mark.long) for each in range(1, ROUNDS_COUNT))]
)
def test_workers_keep_their_promises(stateful_socket, number):
    run_round(stateful_socket, number)


def test_the_model_draws_every_worker_option():
    options = inspect.signature(Worker).parameters.keys() - {"client", "handler"}
    assert options == WORKER_OPTIONS.keys(), "give the option its values in WORKER_OPTIONS"
