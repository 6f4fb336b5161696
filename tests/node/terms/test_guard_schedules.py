"""Fixed schedules on the in-memory store. Each needs one rule of the real guard."""

from __future__ import annotations

import contextlib
from dataclasses import replace

import pytest

from ddq.node.terms import change, membership
from ddq.node.terms.change import TermChange
from ddq.node.terms.membership import Group
from ddq.node.terms.state import NodeState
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
    store.restart("C")
    store.isolate()
    write(store, "A", "C")


def restart_after_unstored_promise(store):
    store.set_disk("C", SICK_DISKS["no inodes"])
    fail_over(store, "B", without="A")
    store.set_disk("C")
    store.restart("C")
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


def _furthest_without_calls(self, group, master, furthest=TermChange._furthest):
    return furthest(replace(self, _calls=dict.fromkeys(group.nodes, ())), group, master)


def _counting_all(group, storing, can_start=Group.can_start):
    return can_start(group, group.nodes)


def _furthest_writable(self, group, master):
    return self._furthest(replace(group, nodes=group.writable), master)


BUGS = {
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


def test_terms_begin_only_when_every_node_has_the_request(store):
    """A guard that reaches only B and C would otherwise release B from its new promise."""
    store.disable("A")
    store.request("A", enabled=True)
    store.act("A", {"C": 1})
    assert store.nodes["B"].saved_user == "default"
    store.check_calm("A")


@pytest.mark.parametrize("second_budget", [0, 2, 4, 8])
def test_an_interrupted_first_term_keeps_the_writes_of_the_next_master(store, second_budget):
    store.disable("A")
    store.request("A", enabled=True)
    store.replicate()
    for _ in range(2):
        store.write("A", ticks=False)
    store.act("A", {"B": 1, "C": 1})
    store.restart_guard("A")
    fail_over(store, "B", without="A")
    write(store, "B", "C", ticks=False)
    assert store.confirmed
    store.isolate()
    for host in "ABC":
        store.restart_guard(host)
    store.step("AC")
    store.act("B", {"B": second_budget})
    store.restart_guard("B")
    store.check_calm("B")


def test_a_replaced_host_does_not_choose_the_members_of_a_first_term(store):
    begin_to_replace_c(store)
    store.recover("A")
    store.disable("A")
    for host in "AB":
        store.peers[host] = "ABD"
        store.restart_guard(host)
    store.request("A", enabled=True)
    store.replicate()
    store.act("C")
    store.check_calm("A")
