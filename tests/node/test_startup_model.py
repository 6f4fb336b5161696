"""The start-up decisions of three and five hosts, under a Hypothesis state machine.

The invariant is in ``World.copy``: no node discards a confirmed write, unless the operator was told
so. At the end of each run the printed advice must also bring the store back. With intact disks and
Sentinel files, the store must come back without an operator once all hosts are up.
"""

from __future__ import annotations

import re
from dataclasses import replace

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from chaos.drills import world as world_module
from chaos.drills.world import DOWN_AFTER_MS, Disk, Sentinel, World
from ddq.node.without_terms.survey import COMPARE_HINT
from tests import profiles

ONE = st.integers(0, 4)
SOME = st.just(range(5)) | st.sets(ONE, min_size=1)
SHARD = st.sampled_from("xy")


class Store(RuleBasedStateMachine):
    world_class = World
    world = None

    @initialize(count=st.sampled_from([3, 5]), with_peers=st.booleans())
    def install(self, count, with_peers):
        self.world = self.world_class(count, with_peers=with_peers)
        self.boot(range(count), settle=True)
        assert self.world.write("x")

    def hosts(self, numbers):
        return [self.world.hosts[n] for n in sorted({n % self.world.count for n in numbers})]

    @rule(shards=st.lists(SHARD, min_size=1, max_size=3))
    def write(self, shards):
        self.world.settle()
        for shard in shards:
            self.world.write(shard)

    @rule(numbers=SOME, settle=st.booleans())
    def boot(self, numbers, settle):
        for host in self.hosts(numbers):
            host.sentinel_up = not host.gone
            self.world.start_node(host)
        if settle:
            self.world.settle()

    @rule(numbers=SOME)
    def start_sentinels(self, numbers):
        for host in self.hosts(numbers):
            host.sentinel_up = not host.gone

    @rule(number=ONE)
    def run_one_node(self, number):
        self.world.run_node(*self.hosts([number]))

    @rule(numbers=SOME, sentinels_too=st.booleans())
    def crash(self, numbers, sentinels_too):
        for host in self.hosts(numbers):
            self.world.stop_node(host)
            if sentinels_too:
                self.world.stop_sentinel(host)

    @rule(unconfirmed=st.lists(SHARD, max_size=3), shard=SHARD)
    def fail_over(self, unconfirmed, shard):
        if master := self.world.master():
            for each in unconfirmed:
                self.world.append(master, each)
            self.world.stop_node(master)
            self.write([shard])

    @rule(number=ONE, age=st.none() | st.integers(1, 6))
    def damage_disk(self, number, age):
        (host,) = self.hosts([number])
        self.world.stop_node(host)
        older = host.older_disks[-age:] if age else []
        host.disk = older[0] if older else Disk()

    @rule(number=ONE, count=st.integers(1, 3))
    def truncate_log(self, number, count):
        (host,) = self.hosts([number])
        self.world.stop_node(host)
        host.disk = host.disk.truncated(count)

    @rule(number=ONE, age=st.integers(1, 6))
    def restore_first_node(self, number, age):
        """Put a backup on the first node, and leave the other folders as they are."""
        (source,) = self.hosts([number])
        self.crash([0], sentinels_too=False)
        self.world.hosts[0].disk = replace(
            [*source.older_disks, source.disk][-age:][0], restored=True
        )

    @rule(numbers=SOME)
    def lose_sentinel_files(self, numbers):
        for host in self.hosts(numbers):
            host.sentinel = Sentinel(self.world.first)

    @rule(numbers=SOME)
    def reset_sentinels(self, numbers):
        for host in self.hosts(numbers):
            host.sentinel = Sentinel(host.sentinel.master, host.sentinel.epoch)

    @rule(numbers=SOME)
    def restart_with_original_files(self, numbers):
        self.crash(range(5), sentinels_too=True)
        self.lose_sentinel_files(range(5))
        self.start_sentinels(range(5))
        self.boot(numbers, settle=True)

    @rule(number=ONE, shard=SHARD)
    def return_disk_of_an_earlier_store(self, number, shard):
        """Start from empty disks, and then return a disk with more writes than the new store."""
        (host,) = self.hosts([number])
        self.write([shard] * 3)
        self.crash(range(5), sentinels_too=True)
        earlier = host.disk
        for each in range(self.world.count):
            self.damage_disk(each, None)
        self.restart_with_original_files(range(5))
        self.write([shard])
        self.crash(range(5), sentinels_too=False)
        host.disk = earlier

    @rule(number=ONE)
    def restart_an_empty_node_first(self, number):
        self.damage_disk(number, None)
        self.restart_with_original_files([number])

    @rule(number=ONE)
    def lose_host(self, number):
        self.crash([number], sentinels_too=True)
        self.hosts([number])[0].gone = True

    @rule(pick=ONE)
    def follow_advice(self, pick):
        world = self.world
        world.settle()
        if (survey := world.survey()) is None:
            return
        advice = survey.advice()
        world.with_peers |= "--peers" in advice
        if found := re.search(r"`ddq cold-start elect (\S+)`", advice):
            self.elect(survey, advice, found[1], pick)
        elif COMPARE_HINT in advice:
            started = [n for n, host in enumerate(world.hosts) if host.running or host.waiting]
            self.crash(started, sentinels_too=False)
            self.boot(started, settle=True)
        if "with --bootstrap" in advice:
            world.first = survey.master

    def elect(self, survey, advice, node, pick):
        waiting = [self.world.host(address) for address in survey.positions]
        if node == "IP:PORT":
            node = waiting[pick % len(waiting)].address
        elif "only unreachable nodes" not in advice:
            waiting = []
        else:
            assert survey.objection(node) is None
            # The advice gives up no write that a waiting node has.
            held = {write for host in waiting for write in host.disk.writes}
            assert held & self.world.confirmed <= set(self.world.host(node).disk.writes), advice
        if survey.objection(node) is None:
            assert "are lost" in advice
            chosen = self.world.host(node)
            chosen.elected = True
            self.world.confirmed &= set(chosen.disk.writes)
            self.world.settle()

    def teardown(self):
        if (world := self.world) is None:
            return
        for host in [host for host in world.hosts if host.gone]:
            world.replace_host(host)
        self.boot(range(5), settle=True)
        for pick in range(8):
            if world.write("x") and all(host.running for host in world.hosts):
                return
            if world.survey() is None:
                # As `ddq cold-start status` advises when the Sentinels disagree.
                world.reconfigure_sentinels(world.hosts[0].address)
            self.follow_advice(pick)
        raise AssertionError(f"the store stays down: {world.survey().advice()}")


class StoreWithOutages(Store):
    """Adds a rule that would only lengthen the search for the seeded faults below."""

    @rule(spared=st.sets(ONE, max_size=2), restarted=SOME)
    def long_outage(self, spared, restarted):
        """Take most hosts down for long, and then restart some Sentinels."""
        self.crash(set(range(self.world.count)) - spared, sentinels_too=True)
        self.world.pass_time(11 * DOWN_AFTER_MS)
        for host in self.hosts(restarted):
            self.world.stop_sentinel(host)
        self.start_sentinels(restarted)


TestStore = pytest.mark.search(profiles.LONG(StoreWithOutages.TestCase))


@profiles.LONG
@given(
    count=st.sampled_from([3, 5]),
    with_peers=st.booleans(),
    outages=st.lists(st.tuples(st.sets(ONE), SOME, st.booleans(), SOME), min_size=1, max_size=3),
)
@pytest.mark.search
def test_a_store_whose_hosts_are_back_needs_no_operator(count, with_peers, outages) -> None:
    store = StoreWithOutages()
    store.install(count, with_peers)
    world = store.world
    for spared, restarted, loses_tail, early in outages:
        store.write("xy")
        store.long_outage(spared, restarted)
        for number, host in enumerate(world.hosts):
            if loses_tail and not host.running and any(each.running for each in world.hosts):
                store.truncate_log(number, 1)
        store.boot(early, settle=True)
        store.boot(range(count), settle=True)
        assert all(host.running for host in world.hosts), world.survey().advice()
        assert world.write("x")
        assert world.confirmed <= set(world.master().disk.writes)


def _copies_any_master(monkeypatch):
    monkeypatch.setattr(world_module, "objection_to_master", lambda *_, **__: None)


def _trusts_the_sentinels_list(monkeypatch):
    def unqueried(views, peers, reports):
        known = {node for view in views for node in (view.master, *view.replicas)}
        return {*known, *peers[:1]} - reports.keys()

    monkeypatch.setattr(world_module, "unqueried", unqueried)


def _records_no_start(monkeypatch):
    monkeypatch.setattr(world_module.Position, "restarted", lambda *_, **__: ())


@profiles.LONG
@pytest.mark.parametrize(
    "seed", [_copies_any_master, _trusts_the_sentinels_list, _records_no_start]
)
def test_the_model_finds_a_seeded_fault(seed, monkeypatch) -> None:
    class Safety(Store):
        def teardown(self):
            if self.world:
                self.boot(range(5), settle=True)

    seed(monkeypatch)
    # The same examples under every profile: a random search can miss a fault, and that would fail
    # the nightly job without a bug. TestStore searches with the night's seed. Hypothesis also draws
    # constants from the imported modules, so the rules must find each fault with any seed.
    search = settings(
        settings.get_profile("ci"),
        phases=[Phase.generate],
        max_examples=2_000,
        report_multiple_bugs=False,
    )
    with pytest.raises(AssertionError, match="discards confirmed writes"):
        run_state_machine_as_test(Safety, settings=search)
