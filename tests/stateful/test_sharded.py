"""Level 2: requests over several shards keep their promises, whatever comes between their steps."""

from __future__ import annotations

import pytest
from hypothesis import settings
from hypothesis.stateful import run_state_machine_as_test

from tests.profiles import LONG
from tests.stateful.sharded_machine import STEPS_COUNT, ShardedMachine

pytestmark = LONG


@pytest.mark.search
def test_requests_over_several_shards_keep_their_promises(stateful_socket):
    ShardedMachine.socket = stateful_socket
    fewer = settings(max_examples=settings().max_examples // 10, stateful_step_count=STEPS_COUNT)
    run_state_machine_as_test(ShardedMachine, settings=fewer)
