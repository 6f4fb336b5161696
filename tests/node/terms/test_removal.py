"""`ddq terms remove` loses no write, even if it is interrupted and the removed hosts return."""

import contextlib
from dataclasses import replace

import pytest
from hypothesis import settings
from hypothesis.stateful import initialize, rule, run_state_machine_as_test

from ddq.node.guard import requests
from ddq.node.guard.change import TermChange
from ddq.node.guard.membership import Group
from ddq.node.guard.observer import Observer
from tests.node.terms.fake_access import FakeAccess, address
from tests.node.terms.fake_store import FakeStore, LostWriteError
from tests.node.terms.test_guard_model import BUDGETS, HOST, HOSTS, GuardMachine
from tests.node.terms.test_guard_schedules import fail_over, write
from tests.profiles import LONG


@pytest.fixture
def store():
    with contextlib.closing(FakeStore("ABCDE")) as store:
        for node in store.nodes.values():
            # The operator may lower this at any time, so safety must not need it.
            node.config["min-replicas-to-write"] = "1"
        yield store


def begin(store, leaving, at="A", budgets=()):
    """Start the command on a host, and let it run for a second."""
    access = FakeAccess(store, at, "ddq-terms")
    access.allow(budgets)

    async def run():
        with contextlib.closing(Observer(access, [*map(address, "ABC")])) as observer:
            try:
                return await requests.remove(observer, address(leaving))
            except requests.TermsError as error:
                return str(error)

    task = store.loop.create_task(run())
    for _ in range(20):
        store.step("", 0.05)
    return task


def remove(store, leaving):
    task = begin(store, leaving)
    store.run_until(task.done)
    return task.result()


def test_five_nodes_become_three_and_the_removed_hosts_stay_out(store):
    store.write("A")
    store.replicate("DE")
    for leaving, store.members in ("E", "ABCD"), ("D", "ABC"):
        store.stop(leaving)
        assert remove(store, leaving) == [*map(address, store.members)]
    for host in "DE":
        store.restart(host)
        store.act(host)
    store.stop("A")
    store.check_calm("B")


def test_each_rejection_gives_its_reason(store):
    assert remove(store, "E") == "E:1 is running; stop that data node first"
    assert remove(store, "F").startswith("F:1 is not among the data nodes A:1, B:1")
    for host in "CDE":
        store.stop(host)
    assert "must have a leader" in remove(store, "E")
    for host in "CDE":
        store.restart(host)
    store.recover("A")
    for host in "ED":
        store.stop(host)
        remove(store, host)
    store.stop("C")
    assert "a store needs 3 data nodes" in remove(store, "C")


def removed_hosts_outvote(store):
    """C misses the term that removes a host, and then meets only the hosts that were cut off."""
    store.isolate("DE")
    store.replicate()
    begin(store, "E").cancel()
    store.isolate("CDE")
    store.replicate()
    write(store, "A", "B")
    fail_over(store, "C", without="AB")


def rival_removals(store):
    """Of four members, only A learns that D has left. Then the others are asked to drop A."""
    store.stop("E")
    remove(store, "E")
    store.isolate("D")
    store.replicate()
    begin(store, "D").cancel()
    store.isolate("A")
    change = TermChange([], None, "default", "C:1", leaving="A:1")

    async def drop_a():
        with contextlib.closing(Observer(FakeAccess(store, "C", "other"), ["C:1"])) as observer:
            await change.run((await observer.observe())[0].nodes.values())

    task = store.loop.create_task(drop_a())
    store.step("")
    task.exception()
    store.isolate("AB")
    write(store, "C", "D")
    fail_over(store, "A", without="CD")


def _drops_all_absent(self, term, group, *rest, new_stamp=TermChange._new_stamp):
    stamp = new_stamp(self, term, group, *rest)
    members = {at: run_id for at, run_id in stamp.members.items() if at in group.nodes}
    return replace(stamp, members=members) if self.leaving else stamp


BUGS = [
    (removed_hosts_outvote, (TermChange, "_new_stamp", _drops_all_absent)),
    (rival_removals, (Group, "has_settled", lambda _: True)),
]


@pytest.mark.parametrize(("schedule", "_bug"), BUGS)
def test_the_schedule_loses_nothing(store, schedule, _bug):
    schedule(store)
    store.check()


@pytest.mark.parametrize(("schedule", "bug"), BUGS)
def test_the_schedule_catches_its_planted_bug(store, schedule, bug, monkeypatch):
    monkeypatch.setattr(*bug)
    schedule(store)
    with pytest.raises(LostWriteError):
        store.check()


class RemovalMachine(GuardMachine):
    """Removes any members between the events of GuardMachine. No removed host is switched off."""

    replace_host = grow = None

    @initialize(last=HOST)
    def start(self, last):
        super().start("ABCDE", last)
        self.commands = []

    @rule(leaving=HOST, at=HOST, budgets=BUDGETS, lagging=HOSTS)
    def remove(self, leaving, at, budgets, lagging):
        store = self.store
        store.isolate(self.host(leaving))
        store.replicate()
        budgets = {self.host(index): count for index, count in budgets.items()}
        self.commands.append(begin(store, self.host(leaving), self.host(at), budgets))
        for node in store.nodes.values():
            node.config["min-replicas-to-write"] = "1"
        self.write(lagging, True)

    @rule(named=HOST)
    def calm_down(self, named):
        store = self.store
        for command in self.commands:
            command.cancel()
        store.isolate()
        for host in store.nodes:
            store.set_disk(host)
            store.check_disk(host)
            if host in store.down:
                store.restart(host)
            store.restart_guard(host)
        stamp = max((node.data.stamp for node in store.nodes.values()), key=lambda s: s.term)
        store.members = "".join(at[0] for at in stamp.members)
        for host, node in store.nodes.items():
            node.config["min-replicas-to-write"] = "1"
            if host not in store.members:
                store.stop(host)
        if self.damaged not in {*store.members}:
            self.damaged = None
        store.recover(self.member(named))


@LONG
def test_no_confirmed_write_is_lost_among_removals():
    share = settings(max_examples=max(1, settings().max_examples // 10))
    run_state_machine_as_test(RemovalMachine, settings=share)
