"""Fixed schedules with a sick node or a long copy, on the in-memory store in virtual time."""

from contextlib import closing
from functools import cache

import pytest

from ddq.store.sickness import blocked_nodes
from tests.node.terms.fake_nodes import SICK_DISKS
from tests.node.terms.running_store import RunningStore

pytestmark = pytest.mark.slow
COPY_S = 40


def nothing(store):
    pass


def restart(store):
    store.restart("C")


def failover(store):
    store.wants_failover = True


def crash(store):
    store.stop("A")


@cache
def longest_pause_s(order, host, disk, event):
    """Return the longest pause if the host gets this disk, or crashes, and the event follows."""
    with closing(RunningStore(order)) as store:
        store.set_disk(host, disk) if disk else store.stop(host)
        first_s = store.run_for(8)
        event(store)
        longest_s = max(first_s, store.run_for(15))
        assert not store.pause_s
        return longest_s


@pytest.mark.parametrize("disk", SICK_DISKS)
@pytest.mark.parametrize(
    ("order", "host", "event"),
    [
        ("ABC", "A", nothing),
        ("ABC", "A", restart),
        ("ABC", "B", restart),
        ("ACB", "B", failover),
        ("ABCDE", "A", restart),
        ("ACDEB", "B", crash),
    ],
)
def test_a_sick_node_costs_at_most_two_seconds_more_than_its_crash(order, host, event, disk):
    crashed_s = longest_pause_s(order, host, None, event)
    assert longest_pause_s(order, host, SICK_DISKS[disk], event) <= crashed_s + 2


@pytest.mark.parametrize("checks_disks", [True, False])
@pytest.mark.parametrize("disk", ["no inodes", "very slow"])
def test_a_node_joins_beside_a_sick_replica_which_keeps_replicating(disk, checks_disks):
    with closing(RunningStore("ABC", checks_disks=checks_disks)) as store:
        store.set_disk("B", SICK_DISKS[disk])
        store.run_for(2)
        store.restart("C", empty=True)
        store.run_for(30)
        assert store.is_led_by(store.nodes["A"])


@pytest.mark.parametrize("checks_disks", [True, False])
@pytest.mark.parametrize("event", [restart, lambda store: store.coordinate("C")])
def test_the_leader_keeps_its_term_if_no_other_term_can_start(event, checks_disks):
    with closing(RunningStore("ABCDE", checks_disks=checks_disks)) as store:
        store.stop("E")
        for host in "BD":
            store.set_disk(host, SICK_DISKS["no inodes"])
        store.run_for(2)
        event(store)
        assert store.run_for(15) < 4
        assert store.nodes["A"].config["masteruser"] == "ddq-term-1"


@pytest.mark.parametrize("disk", ["full", "blocking"])
@pytest.mark.parametrize("after_s", [0, 0.25, 0.5])
def test_replacing_a_sick_leader_takes_no_full_copy(disk, after_s):
    with closing(RunningStore("ABC", COPY_S)) as store:
        store.run_for(after_s)
        store.set_disk("A", SICK_DISKS[disk])
        assert store.run_for(15) < 6
        assert any(each.replica == "C:1" and each.is_up for each in store.nodes["B"].streams)


def test_a_term_waits_for_a_slow_disk_that_it_needs():
    with closing(RunningStore("ACB")) as store:
        store.set_disk("B", SICK_DISKS["very slow"])
        store.run_for(2)
        store.stop("A")
        # The Sentinel's own rewrite interrupts the first attempt, so B blocks three times for 8 s.
        assert store.resumes(3 * 8 + 8)


def test_a_full_leader_is_replaced_and_rejoins_once_it_has_space():
    with closing(RunningStore("ABC")) as store:
        store.set_disk("A", SICK_DISKS["full"])
        store.run_for(8)
        store.restart("B")
        assert store.resumes(3)
        store.set_disk("A")
        store.run_for(5)
        assert not store.down
        assert store.is_led_by(store.nodes["B"])


@pytest.mark.parametrize("order", ["ABC", "ACB", "AEDCB"])
def test_a_cold_start_with_a_stale_master_takes_one_copy(order):
    with closing(RunningStore(order, COPY_S)) as store:
        for host in order:
            store.restart(host, 2 * (host == "A"))
        assert store.resumes(COPY_S + 3)
        assert store.run_for(5) < 1
        assert {node.config["replica-priority"] for node in store.nodes.values()} == {"100"}


@pytest.mark.parametrize("after_s", [15, 35])
def test_a_returning_node_does_not_abort_the_awaited_copy(after_s):
    with closing(RunningStore("ABC", COPY_S)) as store:
        store.stop("C")
        store.restart("B")
        store.run_for(after_s)
        store.restart("C")
        assert store.resumes(COPY_S - after_s + 3)
        store.run_for(COPY_S + 3)
        assert store.is_led_by(store.nodes["A"])


def test_the_guard_of_a_blocked_node_reports_on_the_other_nodes():
    with closing(RunningStore("ABC")) as store:
        store.set_disk("B", SICK_DISKS["very slow"])
        store.nodes["B"].rewrite()
        for blocked in ({"B:1"}, set()):
            store.run_for(6)
            assert blocked_nodes(" ".join(c.name for c in store.nodes["A"].clients)) == blocked
