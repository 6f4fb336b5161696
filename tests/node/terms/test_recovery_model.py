"""Real guards restore writes in time, among sick disks, long copies and impatient Sentinels."""

from __future__ import annotations

from contextlib import ExitStack

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from ddq.store.term import is_majority
from tests.node.terms.running_store import SICK_DISKS, running_store
from tests.profiles import LONG

HOST = st.integers(0, 4)
GAP_S = st.sampled_from([3, 0.25, 1, 12])
RECOVERY_S = 20
"""The limit beyond the copies. A wait for the Sentinels to give up on a replica is longer."""
PROMISE_SYNCS_COUNT = 4
"""A promise takes two syncs, and is asked for again if a Sentinel closes the guard's connection."""


class RecoveryMachine(RuleBasedStateMachine):
    """Applies faults to a running store, in which a minority of the disks may be sick."""

    def __init__(self, engine):
        super().__init__()
        self.engine, self.stack, self.store = engine, ExitStack(), None

    def host(self, index):
        return "ABCDE"[index % len(self.store.hosts)]

    def healthy(self):
        return {name for name, host in self.store.hosts.items() if not host.is_sick}

    @initialize(
        order=st.sampled_from(["ABC", "ABCDE"]).flatmap(st.permutations),
        copy_s=st.sampled_from([0.5, 40]),
    )
    def start(self, order, copy_s):
        self.store = self.stack.enter_context(running_store(self.engine, order, copy_s))

    @rule(host=HOST, disk=st.sampled_from([*SICK_DISKS, None]), gap_s=GAP_S)
    def change_disk(self, host, disk, gap_s):
        if is_majority(self.healthy() - {self.host(host)}, self.store.hosts):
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
        self.store.fail_over()
        self.store.run_for(gap_s)

    @rule(damaged=HOST)
    def lose_power(self, damaged):
        store = self.store
        is_whole = store.world.is_whole and not store.pause_s and self.healthy() == {*store.hosts}
        for host in store.hosts:
            store.restart(host, int(is_whole and host == self.host(damaged)))
        self.writes_resume()

    @rule()
    def writes_resume(self):
        """With a healthy, connected, intact majority, writes resume; and so with all nodes."""
        store, hosts = self.store, self.store.hosts
        store.run_for(1)
        intact = {name for name in self.healthy() if hosts[name].is_intact}
        has_all = not store.down and not any(host.disk.is_full for host in hosts.values())
        if has_all or is_majority(intact, hosts):
            # A master sends one copy at a time, and five nodes need two replicas.
            copies_s = len(hosts) // 2 * store.world.setup.copy_s
            # A term that cannot start without a sick node waits for that node's promise.
            slowest_s = max(host.disk.sync_s for host in hosts.values())
            promise_s = 0 if is_majority(intact, hosts) else PROMISE_SYNCS_COUNT * slowest_s
            has_resumed = store.resumes(RECOVERY_S + copies_s + promise_s)
            timeline = "\n".join(map(str, store.world.timeline))
            assert has_resumed, timeline

    def teardown(self):
        with self.stack:
            if self.store:
                self.writes_resume()


@pytest.mark.search
@LONG
def test_writes_resume(engine):
    share = settings(max_examples=max(1, settings().max_examples // 10), stateful_step_count=8)
    run_state_machine_as_test(lambda: RecoveryMachine(engine), settings=share)


def test_a_blocked_leader_is_replaced(engine):
    machine = RecoveryMachine(engine)
    machine.start("ACB", 0.5)
    with machine.stack:
        machine.change_disk(0, "blocking", 3)
        machine.writes_resume()
        assert not machine.store.pause_s


def test_a_copy_outlasts_a_sentinels_command_to_its_slow_receiver(engine):
    machine = RecoveryMachine(engine)
    machine.start("ACBED", 40)
    with machine.stack:
        machine.stop(1, 3)
        machine.change_disk(4, "very slow", 0.25)
        machine.writes_resume()
        machine.fail_over(12)
        began_s = machine.store.world.loop.now_s
        machine.lose_power(0)
        assert machine.store.world.loop.now_s - began_s < RECOVERY_S + 2 * 40


def test_a_cold_start_waits_for_the_promise_of_a_slow_node(engine):
    machine = RecoveryMachine(engine)
    machine.start("BCA", 40)
    with machine.stack:
        machine.lose_power(0)
        machine.fail_over(3)
        machine.change_disk(1, "very slow", 12)
        machine.lose_power(1)
        assert not machine.store.pause_s
