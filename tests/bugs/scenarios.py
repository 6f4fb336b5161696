"""The machines of level 2 and the scenarios of level 3 in which a mutation is looked for."""

from __future__ import annotations

from hypothesis import strategies as st
from hypothesis.stateful import initialize

from tests.bugs.registry import Bug, Search
from tests.stateful.batches import KINDS
from tests.stateful.key_limit_machine import KeyLimitMachine
from tests.stateful.machine import QueueMachine
from tests.stateful.result_machine import ResultMachine
from tests.stateful.sharded_machine import ShardedMachine
from tests.stateful.simulate import ONE_NODE, ROLLBACK, Scenario


class BatchMachine(QueueMachine):
    """Begins with a mixed batch of each kind, which is rare among the other rules."""

    @initialize(data=st.data())
    def first_batches(self, data):
        self.mixed_batches(data, tuple(KINDS))


MACHINES = {
    Search.STEPS: QueueMachine,
    Search.BATCHES: BatchMachine,
    Search.SHARDS: ShardedMachine,
    Search.KEY_LIMITS: KeyLimitMachine,
    Search.RESULTS: ResultMachine,
}


def scenario_of(bug: Bug, search: Search) -> Scenario:
    """The scenario in which a search of level 3 looks for a mutation."""
    if search is Search.ONE_NODE:
        return ONE_NODE
    return ROLLBACK if search is Search.LOST_TAIL else Scenario(bug.durability, 2)
