"""Fixed schedules on the in-memory store. Each needs one rule of the real guard."""

from __future__ import annotations

import contextlib
from dataclasses import replace

import pytest

from ddq.node.guard import change, membership
from ddq.node.guard.change import TermChange
from ddq.node.guard.membership import Group
from ddq.node.guard.state import NodeState, term_of, user_of
from tests.node.terms import fake_store
from tests.node.terms.fake_nodes import SICK_DISKS, FakeNode
from tests.node.terms.fake_store import FakeStore, LostWriteError


@pytest.fixture
def store():
    with contextlib.closing(FakeStore()) as store:
        yield store


def write(store, master, replica, *, ticks=True):
    """Try to have a write confirmed by these two nodes alone."""
    store.point(master + replica, master)
    store.replicate(replica)
    store.write(master, ticks=ticks)
    store.replicate(replica)


def fail_over(store, to, without, budgets=()):
    store.isolate(without)
    store.promote(to)
    store.act(to, budgets)


def begin_to_replace_c(store, budgets=()):
    store.set_members("ABD")
    store.isolate("C")
    store.replicate("C")
    store.act("D", budgets)


def stale_choice(store):
    write(store, "A", "B", ticks=False)
    fail_over(store, "C", without="A")


def lone_node(store):
    write(store, "A", "B")
    fail_over(store, "C", without="AB")


def lost_tail(store):
    write(store, "A", "B")
    store.restart("B", 2)
    fail_over(store, "C", without="A")


def two_restarts(store):
    write(store, "A", "B")
    store.restart("A")
    store.restart("B")
    fail_over(store, "C", without="")


def paused_guard(store):
    fail_over(store, "B", without="C", budgets={"A": 0, "B": 0})
    fail_over(store, "C", without="B")
    store.isolate()
    store.allow("B")
    write(store, "C", "A")
    write(store, "B", "A")
    fail_over(store, "A", without="C")


def old_link(store):
    store.isolate("A")
    store.promote("B")
    store.act("B", {"B": 14})
    store.isolate()
    write(store, "A", "C")


def fenced_leader(store):
    fail_over(store, "B", without="C")
    store.isolate()
    write(store, "A", "C")


def restart_after_promise(store):
    fail_over(store, "B", without="A")
    store.restart("C", as_0_10=True)
    store.isolate()
    write(store, "A", "C")


def older_image(store):
    image = store.image("C")
    fail_over(store, "B", without="A")
    store.restore("C", image)
    store.isolate("B")
    store.name("A")
    store.act("A")
    write(store, "A", "C")


def disk_that_returns(store):
    """Only B has term 2, and its disk is missing for a while. No other term may be number 2."""
    fail_over(store, "B", without="A")
    store.replicate("C", limit=0)
    store.nodes["B"].append(stamp=replace(store.nodes["B"].data.stamp, count=9))
    disk = store.image("B")
    store.restart("B", empty=True)
    store.restart("C")
    store.recover("A")
    write(store, "A", "C")
    store.restore("B", disk)
    store.restart("A")
    fail_over(store, "B", without="")


def restart_after_unstored_promise(store):
    store.set_disk("C", SICK_DISKS["no inodes"])
    fail_over(store, "B", without="A")
    store.set_disk("C")
    store.restart("C", as_0_10=True)
    store.isolate()
    write(store, "A", "C")


def only_copy_on_a_full_disk(store):
    store.set_disk("A", SICK_DISKS["full"])
    write(store, "A", "B", ticks=False)
    store.restart("B", empty=True)
    fail_over(store, "C", without="")


def old_host_alive(store):
    begin_to_replace_c(store)
    write(store, "A", "D")
    fail_over(store, "C", without="AD")


def ignored(*words):
    """Return a patch with which the commands that begin with these words have no effect."""
    execute = FakeNode.execute

    def patched(node, client, command):
        return b"OK" if command[: len(words)] == words else execute(node, client, command)

    return FakeNode, "execute", patched


def _group_without_held(*arguments):
    return replace(membership.group_of(*arguments), held=())


def _furthest_without_calls(self, group, furthest=TermChange._furthest):
    return furthest(replace(self, _calls=dict.fromkeys(group.nodes, ())), group)


def _counting_all(group, storing, can_start=Group.can_start):
    return can_start(group, group.nodes)


def _promise_in_force(node):
    user = node.config["masteruser"]
    return term_of(user) if user == user_of(term_of(user)) else 0


def _furthest_writable(self, group):
    return self._furthest(replace(group, nodes=group.writable))


BUGS = {
    "a node starts with its promise": (older_image, (fake_store, "user_at_start", user_of)),
    "a start hides the number": (
        disk_that_returns,
        (NodeState, "last_promise", property(_promise_in_force)),
    ),
    "unstored promises count": (
        restart_after_unstored_promise,
        (Group, "can_start", _counting_all),
    ),
    "a full disk's data is ignored": (
        only_copy_on_a_full_disk,
        (TermChange, "_next_leader", _furthest_writable),
    ),
    "no lock": (paused_guard, (TermChange, "_lock", TermChange._run)),
    "no majority": (lone_node, (membership, "awaited", lambda *_: [])),
    "no held newcomers": (old_host_alive, (change, "group_of", _group_without_held)),
    "no calls tie-break": (stale_choice, (TermChange, "_furthest", _furthest_without_calls)),
    "restarted nodes count": (lost_tail, (NodeState, "is_intact", True)),
    "an intact minority is preferred": (two_restarts, (change, "is_majority", lambda *_: True)),
    "the link stays": (old_link, (change, "DETACH", ("CLIENT", "UNPAUSE"))),
    "the old user stays": (fenced_leader, ignored("ACL", "DELUSER")),
    "the promise is not saved": (restart_after_promise, ignored("CONFIG", "REWRITE")),
}


@pytest.mark.parametrize("bug", BUGS)
def test_the_schedule_loses_nothing(store, bug):
    schedule, _ = BUGS[bug]
    schedule(store)
    store.check()


@pytest.mark.parametrize("bug", BUGS)
def test_the_schedule_catches_its_planted_bug(store, bug, monkeypatch):
    schedule, patch = BUGS[bug]
    monkeypatch.setattr(*patch)
    schedule(store)
    with pytest.raises(LostWriteError):
        store.check()


@pytest.mark.parametrize(("members", "lost"), [("ABC", "A"), ("ABCDE", "AE")])
def test_a_majority_recovers_alone(members, lost):
    with contextlib.closing(FakeStore(members)) as store:
        store.write("A")
        store.replicate(members.replace("C", ""))
        for host in lost:
            store.stop(host)
        store.promote("C")
        store.check_calm("C")


@pytest.mark.parametrize("restarted", ["", "B"])
def test_a_replaced_host_does_not_displace_its_successor(store, restarted):
    store.stop("C")
    store.set_members("ABD")
    store.recover("A")
    write(store, "A", "D")
    store.restart("A", 2)
    for host in "C" + restarted:
        store.restart(host)
    store.isolate("D")
    store.act("C")
    store.check_calm("A")


def test_abandoned_changes_do_not_let_a_held_newcomer_replicate(store):
    begin_to_replace_c(store)
    store.promote("B")
    for _ in range(2):
        store.act("D", {"A": 1, "B": 1})
        store.restart_guard("D")
    fail_over(store, "B", without="CD")
    store.isolate("C")
    write(store, "A", "D")
    fail_over(store, "C", without="AD")
    store.check()


def test_newcomers_do_not_count_as_lost_disks(store):
    store.set_members("ABCDE")
    store.isolate("E")
    store.act("D")
    store.replicate()
    store.restart("A", empty=True)
    store.check_calm("A")


def test_a_restarted_replica_waits_for_a_host_that_is_down(store):
    store.stop("C")
    store.restart("B")
    store.act("A")
    write(store, "A", "B")
    assert not store.confirmed
    store.restart("C")
    store.check_calm("A")


@pytest.mark.parametrize("as_0_10", [False, True])
def test_a_replica_that_restarts_costs_one_term(store, as_0_10):
    store.restart("B", as_0_10=as_0_10)
    store.check_calm("A")
    assert store.nodes["A"].data.stamp.term == 2


def test_a_request_of_0_10_to_disable_terms_is_undone_by_the_next_term(store):
    write(store, "A", "B")
    store.request_no_terms("A")
    store.check_calm("A")


@pytest.mark.parametrize("released", ["B", "BC", "ABC"])
@pytest.mark.parametrize("restarted", ["", "C"])
def test_guards_leave_a_store_alone_that_guards_of_0_10_release(store, released, restarted):
    store.request_no_terms("A")
    store.replicate()
    store.release(released)
    for host in restarted:
        store.restart(host)
    before = [(dict(node.config), node.source, node.data) for node in store.nodes.values()]
    for host in "ABC":
        store.act(host)
    assert [(node.config, node.source, node.data) for node in store.nodes.values()] == before
