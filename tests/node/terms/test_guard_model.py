"""Real guards lose no confirmed write under any events, and a calm store recovers."""

from __future__ import annotations

from string import ascii_uppercase

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    rule,
    run_state_machine_as_test,
)

from tests.node.terms.fake_nodes import HEALTHY, SICK_DISKS
from tests.node.terms.fake_store import FakeStore
from tests.profiles import LONG

HOSTS_MAX_COUNT = 7
HOST = st.integers(0, HOSTS_MAX_COUNT - 1)
HOSTS = st.integers(0, 2**HOSTS_MAX_COUNT - 1)
BUDGETS = st.dictionaries(HOST, st.integers(0, 17), max_size=3)
"""A whole term change sends about 17 commands to its leader."""


class GuardMachine(RuleBasedStateMachine):
    """Applies any events to a store, but lets only one node at a time lose data.

    Attributes:
        damaged: the node that has lost data, or that replaces a host, until that node is intact.
        retired: the replaced host, until its successor is intact.
    """

    store = damaged = retired = None
    has_failed = False

    def host(self, index):
        return list(self.store.nodes)[index % len(self.store.nodes)]

    def hosts(self, mask):
        return [host for index, host in enumerate(self.store.nodes) if mask >> index & 1]

    def member(self, index):
        return self.store.members[index % len(self.store.members)]

    @initialize(members=st.sampled_from(["ABC", "ABCDE"]), last=HOST)
    def start(self, members, last):
        self.store, self.last = FakeStore(members), last
        self.images = {host: self.store.image(host) for host in members}

    @rule(lagging=HOSTS, ticks=st.booleans())
    def write(self, lagging, ticks):
        """Write to every node that accepts a write."""
        self.store.replicate(self.hosts(~lagging))
        for host in self.store.nodes:
            self.store.write(host, ticks=ticks)
        self.store.replicate(self.hosts(~lagging))

    @rule(hosts=HOSTS, limit=st.integers(0, 3))
    def replicate(self, hosts, limit):
        self.store.replicate(self.hosts(hosts), limit)

    @rule(hosts=HOSTS, master=HOST)
    def point(self, hosts, master):
        self.store.point(self.hosts(hosts), self.host(master))

    @rule(host=st.none() | HOST, by=st.sampled_from(["XYZ", "XY", "Z"]), promotes=st.booleans())
    def name(self, host, by, promotes):
        self.store.name(None if host is None else self.host(host), by, is_promoting=promotes)

    @rule(host=HOST, budgets=BUDGETS, times_out=st.booleans(), lagging=HOSTS, ticks=st.booleans())
    def act(self, host, budgets, times_out, lagging, ticks):
        budgets = {self.host(index): count for index, count in budgets.items()}
        self.store.act(self.host(host), budgets, times_out=times_out)
        self.write(lagging, ticks)

    @rule(host=HOST, cut_off=st.lists(HOST, max_size=2), budgets=BUDGETS, lagging=HOSTS)
    def fail_over(self, host, cut_off, budgets, lagging):
        self.store.isolate([*map(self.host, cut_off)])
        self.store.promote(self.host(host))
        self.act(host, budgets, False, lagging, True)

    @rule(guards=st.lists(HOST, min_size=2, max_size=3), random=st.randoms(use_true_random=True))
    def race(self, guards, random):
        """Let guards that want different leaders take turns, a few commands at a time."""
        store, guards = self.store, [*map(self.host, guards)]
        for host in guards:
            store.promote(host)
            store.act(host, {each: random.randrange(3) for each in store.nodes})
        for _ in range(random.randrange(40)):
            store.allow(random.choice(guards), {each: random.randrange(3) for each in store.nodes})
            self.write(random.getrandbits(HOSTS_MAX_COUNT), random.random() < 0.5)

    @rule(host=HOST)
    def coordinate(self, host):
        self.store.coordinate(self.host(host))

    @rule(hosts=HOSTS)
    def partition(self, hosts):
        self.store.isolate(self.hosts(hosts))

    @rule(one=HOST, other=HOST)
    def cut(self, one, other):
        self.store.cuts.add(frozenset((self.host(one), self.host(other))))

    @rule(host=HOST, disk=st.sampled_from([HEALTHY, *SICK_DISKS.values()]), checks=st.booleans())
    def change_disk(self, host, disk, checks):
        self.store.set_disk(self.host(host), disk)
        if checks:
            self.store.check_disk(self.host(host))

    @rule(host=HOST)
    def kill_guard(self, host):
        self.store.restart_guard(self.host(host))

    @rule(host=HOST)
    def stop(self, host):
        self.store.stop(self.host(host))

    @rule(host=HOST, lost_count=st.integers(0, 6), empty=st.booleans(), as_0_10=st.booleans())
    def restart(self, host, lost_count, empty, as_0_10):
        host = self.host(host)
        if (lost_count or empty) and self._damage(host):
            self.store.restart(host, lost_count, empty=empty, as_0_10=as_0_10)
        else:
            self.store.restart(host, as_0_10=as_0_10)

    @rule(host=HOST, replaces_image=st.booleans())
    def restore_image(self, host, replaces_image):
        host = self.host(host)
        image = self.store.image(host)
        if host in self.images and self._damage(host):
            self.store.restore(host, self.images[host])
        if replaces_image or host not in self.images:
            self.images[host] = image

    def _damage(self, host):
        if may_lose_data := self.damaged in {None, host} and host in self.store.members:
            self.damaged = host
        return may_lose_data

    @rule(host=HOST, stays_alive=st.booleans(), budgets=BUDGETS, lagging=HOSTS)
    def replace_host(self, host, stays_alive, budgets, lagging):
        if new := self._spare_hosts(1):
            self.damaged, self.retired = new, self.member(host)
            self.store.set_members(self.store.members.replace(self.retired, new))
            (self.store.isolate if stays_alive else self.store.stop)(self.retired)
            self.store.replicate(self.retired)
            self.act(-1, budgets, False, lagging, True)

    @rule(budgets=BUDGETS, lagging=HOSTS)
    def grow(self, budgets, lagging):
        if len(self.store.members) == 3 and (new := self._spare_hosts(2)):
            self.store.set_members(self.store.members + new)
            self.act(-1, budgets, False, lagging, True)

    def _spare_hosts(self, count):
        """Return new hosts, unless a member still has to catch up."""
        store = self.store
        new = ascii_uppercase[len(store.nodes) : HOSTS_MAX_COUNT][:count]
        have_joined = all(store.nodes[host].data.stamp.members for host in store.members)
        return new if len(new) == count and have_joined and not self.damaged else ""

    @rule(named=HOST)
    def calm_down(self, named):
        for host in self.store.nodes:
            self.store.set_disk(host)
            self.store.check_disk(host)
        if self.retired:
            self.store.stop(self.retired)
        for host in sorted(self.store.down & set(self.store.members)):
            self.store.restart(host)
        self.store.recover(self.member(named))

    @invariant()
    def no_confirmed_write_is_lost(self):
        self.has_failed = True
        self.store.check()
        self.has_failed = False
        if self.damaged and self.store.is_intact(self.damaged):
            self.damaged = self.retired = None

    def teardown(self):
        if self.store is None:
            return
        try:
            if not self.has_failed:
                self.calm_down(self.last)
                self.store.check_calm(self.member(self.last))
        finally:
            self.store.close()


@LONG
def test_no_confirmed_write_is_lost_and_a_calm_store_recovers():
    share = settings(max_examples=max(1, settings().max_examples // 5))
    run_state_machine_as_test(GuardMachine, settings=share)
