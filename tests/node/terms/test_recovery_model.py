"""Real guards restore writes in time, among sick disks, long copies and impatient Sentinels."""

from __future__ import annotations

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from ddq.store.term import is_majority
from tests.node.terms.fake_nodes import HEALTHY, SICK_DISKS
from tests.node.terms.running_store import RunningStore
from tests.profiles import LONG

HOST = st.integers(0, 4)
GAP_S = st.sampled_from([3, 0.25, 1, 12])
RECOVERY_S = 20
"""The limit beyond one copy. Waiting for the Sentinels to give up on a replica would exceed it."""


class RecoveryMachine(RuleBasedStateMachine):
    """Applies faults to a running store, in which a minority of the disks may be sick."""

    store = None

    def host(self, index):
        return self.store.members[index % len(self.store.members)]

    def healthy(self):
        return {host for host, node in self.store.nodes.items() if node.disk == HEALTHY}

    @initialize(
        order=st.sampled_from(["ABC", "ABCDE"]).flatmap(st.permutations),
        copy_s=st.sampled_from([0.5, 40]),
        checks_disks=st.booleans(),
    )
    def start(self, order, copy_s, checks_disks):
        self.store = RunningStore(order, copy_s, checks_disks=checks_disks)

    @rule(host=HOST, disk=st.sampled_from([*SICK_DISKS.values(), HEALTHY]), gap_s=GAP_S)
    def change_disk(self, host, disk, gap_s):
        if is_majority(self.healthy() - {self.host(host)}, self.store.members):
            self.store.set_disk(self.host(host), disk)
            self.store.run_for(gap_s)

    @rule(host=HOST, gap_s=GAP_S)
    def stop(self, host, gap_s):
        self.store.stop(self.host(host))
        self.store.run_for(gap_s)

    @rule(host=HOST, gap_s=GAP_S)
    def restart(self, host, gap_s):
        self.store.restart(self.host(host))
        self.store.run_for(gap_s)

    @rule(gap_s=GAP_S)
    def fail_over(self, gap_s):
        self.store.wants_failover = True
        self.store.run_for(gap_s)

    @rule(damaged=HOST)
    def lose_power(self, damaged):
        store = self.store
        is_whole = not store.down and not store.pause_s and all(map(store.is_intact, store.members))
        for host in store.members:
            store.restart(host, int(is_whole and host == self.host(damaged)))
        self.writes_resume()

    @rule()
    def writes_resume(self):
        """With a healthy, connected, intact majority, writes resume; and so with all nodes."""
        store = self.store
        store.run_for(1)
        intact = set(filter(store.is_intact, self.healthy() - store.down))
        has_all = not store.down and not any(node.disk.is_full for node in store.nodes.values())
        if has_all or is_majority(intact, store.members):
            assert store.resumes(RECOVERY_S + store.copy_s), "writes do not resume"

    def teardown(self):
        if self.store:
            try:
                self.writes_resume()
            finally:
                self.store.close()


@pytest.mark.search
@LONG
def test_writes_resume():
    share = settings(max_examples=max(1, settings().max_examples // 10), stateful_step_count=8)
    run_state_machine_as_test(RecoveryMachine, settings=share)
