"""The rules for recovery, on single observations of a store. A node is a letter."""

from dataclasses import replace

import pytest

from ddq.node.guard.choice import Choice
from ddq.node.guard.copies import SILENT_COPY_S
from ddq.node.guard.plan import (
    CATCH_UP_S,
    HANDSHAKE_S,
    PROMOTION_S,
    SETTLE_S,
    Change,
    Monitor,
    Repair,
    plan,
)
from ddq.store.term import PRIORITY_MARK
from tests.node.terms.observations import TERM, group, leader, node

IN_SYNC = {"master_link_status": "up", "master_last_io_seconds_ago": "0"}
COPYING = {"master_sync_in_progress": "1", "master_sync_last_io_seconds_ago": "0"}
DROP_REPLICAS = ("CLIENT", "KILL", "TYPE", "replica")


def planned(kind, seen, named="a", *, is_agreed=True, **options):
    choice = Choice(f"{named}:1", is_agreed=is_agreed, **options)
    return [action for action in plan(seen, choice, "default") if isinstance(action, kind)]


def patiences_s(command, repairs):
    return [repair.patience_s for repair in repairs if command in repair.commands]


@pytest.mark.parametrize(("source", "delay_s"), [("c", 0.0), (None, PROMOTION_S)])
def test_a_demoted_leader_is_corrected_at_once_unless_a_node_may_be_promoted(source, delay_s):
    """A Sentinel that has missed two failovers points the nodes at the first master."""
    master = leader("")
    master = replace(master, info={**master.info, **node("a", "c").info, "run_id": master.run_id})
    seen = group(master, node("b", source), node("c", "a"))
    repairs = planned(Repair, seen, is_promoting=True)
    assert patiences_s(("REPLICAOF", "NO", "ONE"), repairs) == [SETTLE_S + delay_s]


def test_a_healthy_store_needs_no_action():
    seen = group(leader("bc"), node("b", "a", IN_SYNC), node("c", "a", IN_SYNC))
    assert planned(object, seen) == []


@pytest.mark.parametrize(
    ("link", "is_left_alone"),
    [
        (IN_SYNC, True),
        (COPYING, True),
        (IN_SYNC | {"master_last_io_seconds_ago": "2"}, False),
        (COPYING | {"master_sync_last_io_seconds_ago": "2"}, False),
    ],
    ids=["in sync", "copying", "silent link", "silent copy"],
)
def test_no_guard_takes_a_node_that_an_unseen_leader_feeds(link, is_left_alone):
    seen = group(node("b", "a", link), node("c", "a"))
    assert (planned(Change, seen) == []) == is_left_alone


def test_an_unseen_leader_does_not_keep_a_node_once_the_sentinels_have_replaced_it():
    (change,) = planned(Change, group(node("b", "a", COPYING), node("c")), named="c")
    assert change.wanted == "c:1"


def test_an_unseen_leader_of_five_does_not_keep_its_only_node():
    others = (node(name, "a") for name in "cde")
    assert planned(Change, group(node("b", "a", IN_SYNC), *others, members="abcde"))


@pytest.mark.parametrize(
    ("own", "promise", "patience_s"),
    [("a", TERM - 1, 0), ("b", TERM - 1, HANDSHAKE_S), ("a", TERM + 1, HANDSHAKE_S)],
    ids=["the leader's guard", "another guard", "promised to an unseen leader"],
)
def test_beside_an_unseen_node_only_the_leaders_guard_admits_at_once(own, promise, patience_s):
    (change,) = planned(Change, group(leader(), node("b", "c", promise=promise), own=own))
    assert (change.joining, change.patience_s) == (["b:1"], patience_s)


@pytest.mark.parametrize(
    ("own", "served", "patience_s"),
    [("a", "b", SETTLE_S), ("b", "b", HANDSHAKE_S), ("b", "", SETTLE_S)],
    ids=["the leader's guard", "another guard", "writes wait"],
)
def test_beside_an_unseen_node_a_working_leaders_guard_hands_over_first(own, served, patience_s):
    seen = group(leader(served), node("b", "a", IN_SYNC), own=own)
    (change,) = planned(Change, seen, named="b")
    assert (change.hands_over, change.patience_s) == (True, patience_s)


@pytest.mark.parametrize(("own", "changes_count"), [("a", 1), ("b", 0)])
def test_only_the_leaders_guard_leaves_out_an_unseen_node_that_copies(own, changes_count):
    seen = group(leader(copying="c"), node("b", "a", promise=TERM - 1), own=own)
    assert len(planned(Change, seen)) == changes_count


@pytest.mark.parametrize(
    ("in_sync", "copying", "own", "wanted"),
    [("b", "", "b", ["b:1"]), ("b", "", "c", []), ("bc", "", "b", []), ("b", "c", "b", [])],
    ids=["too few", "not in sync", "a majority", "a majority after the copy"],
)
def test_a_node_in_sync_takes_over_from_a_leader_without_a_majority(in_sync, copying, own, wanted):
    links = dict.fromkeys(in_sync, IN_SYNC) | dict.fromkeys(copying, COPYING)
    replicas = (node(name, "a", links.get(name, ())) for name in "bcde")
    changes = planned(Change, group(leader(in_sync, copying), *replicas, members="abcde", own=own))
    assert [change.wanted for change in changes] == wanted
    assert all(change.patience_s > Choice().down_after_s for change in changes)


@pytest.mark.parametrize(
    ("own", "loading", "expected_s"),
    [("a", [], [HANDSHAKE_S]), ("b", [], []), ("a", ["c:1"], [])],
    ids=["lost", "missed by another guard", "loading"],
)
def test_the_leaders_guard_ends_a_copy_to_a_lost_host(own, loading, expected_s):
    seen = group(leader(copying="bc"), node("b", "a"), own=own, loading=loading)
    assert patiences_s(DROP_REPLICAS, planned(Repair, seen)) == expected_s


def test_a_lost_host_that_only_waited_ends_no_copy():
    nodes = leader(copying="bcd"), node("b", "a", COPYING), node("c", "a")
    assert not patiences_s(DROP_REPLICAS, planned(Repair, group(*nodes, members="abcde", own="a")))


@pytest.mark.parametrize(
    ("slow", "expected_s"),
    [("de", SILENT_COPY_S), ("d", HANDSHAKE_S), ("b", HANDSHAKE_S)],
    ids=["both are slow", "one is lost", "a waiting node is slow"],
)
def test_only_slow_receivers_may_be_blocked_for_long(slow, expected_s):
    nodes = leader(copying="bcde"), node("b", "a"), node("c", "a")
    seen = group(*nodes, members="abcde", own="a", slow_receivers={f"{at}:1" for at in slow})
    assert patiences_s(DROP_REPLICAS, planned(Repair, seen)) == [expected_s]


@pytest.mark.parametrize(
    ("paused", "is_promoting", "expected_s"),
    [("write", True, [CATCH_UP_S]), ("write", False, []), ("none", True, [])],
    ids=["by a Sentinel", "by an operator", "not paused"],
)
def test_a_leader_that_does_not_hand_over_is_unpaused(paused, is_promoting, expected_s):
    master = leader("bc")
    master = replace(master, info={**master.info, "paused_actions": paused})
    seen = group(master, node("b", "a", IN_SYNC), node("c", "a", IN_SYNC))
    repairs = planned(Repair, seen, is_promoting=is_promoting)
    assert patiences_s(("CLIENT", "UNPAUSE"), repairs) == expected_s


@pytest.mark.parametrize(
    ("named", "is_agreed", "before", "after"),
    [
        ("c", False, 100, [100 + PRIORITY_MARK]),
        ("c", False, 100 + PRIORITY_MARK, []),
        ("c", False, 0, []),
        ("c", True, 100, [100 + PRIORITY_MARK]),
        ("a", False, 100 + PRIORITY_MARK, [100]),
        ("a", False, 100, []),
    ],
    ids=["marked", "stays marked", "never promoted", "missing", "leader named", "stays unmarked"],
)
def test_a_late_election_is_steered_towards_a_working_leader(named, is_agreed, before, after):
    seen = group(leader("b"), node("b", "a", IN_SYNC, priority=before), own="b")
    repairs = planned(Repair, seen, named, is_agreed=is_agreed)
    assert [(repair.node, *repair.commands) for repair in repairs] == [
        ("b:1", ("CONFIG", "SET", "replica-priority", priority)) for priority in after
    ]


@pytest.mark.parametrize(("known", "count"), [("", 1), ("c", 1), ("a", 0)])
def test_a_replica_that_the_sentinels_have_given_up_leads_if_they_know_no_other(known, count):
    seen = group(leader("b"), node("b", "a", IN_SYNC))
    replicas = frozenset(f"{name}:1" for name in known)
    changes = planned(Change, seen, "b", is_agreed=False, run_id="x", replicas=replicas)
    assert [change.wanted for change in changes] == ["b:1"] * count


@pytest.mark.parametrize(
    ("named", "known", "is_down", "count"),
    [
        ("c", "", True, 1),
        ("x", "c", True, 1),
        ("b", "", True, 1),
        ("c", "", False, 0),
        ("c", "b", True, 0),
        ("x", "y", True, 0),
        ("a", "", True, 0),
    ],
    ids=["lost", "no member", "a replica", "up", "can fail over", "another store", "the leader"],
)
def test_only_a_sentinel_that_cannot_help_itself_is_pointed_at_the_leader(
    named, known, is_down, count
):
    seen = group(leader("b"), node("b", "a", IN_SYNC))
    replicas = frozenset(f"{name}:1" for name in known)
    report = Choice(f"{named}:1", sentinel="s:2", run_id="s", replicas=replicas, is_down=is_down)
    assert len(planned(Monitor, seen, reports=(report,))) == count
