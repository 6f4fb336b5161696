"""Fixed schedules with a sick node or a long copy, on a simulated store."""

from functools import cache

import pytest

from ddq.store.sickness import REPORT_SETTING, Sickness, blocked_nodes
from tests.node.terms.running_store import SICK_DISKS, TICK_S, running_store

pytestmark = pytest.mark.slow
COPY_S = 40
REPL_TIMEOUT_S = 60


def nothing(store):
    pass


def restart(store):
    store.restart("C")


def failover(store):
    store.fail_over()


def crash(store):
    store.stop("A")


@cache
def longest_pause_s(engine, order, host, disk, event):
    """Return the longest pause if the host gets this disk, or crashes, and the event follows."""
    with running_store(engine, order) as store:
        store.set_disk(host, disk) if disk else store.stop(host)
        first_s = store.run_for(8)
        event(store)
        longest_s = max(first_s, store.run_for(15))
        assert not store.pause_s
        return longest_s


@pytest.mark.long
@pytest.mark.parametrize("disk", SICK_DISKS)
@pytest.mark.parametrize(
    ("order", "host", "event"),
    [
        ("ABC", "A", nothing),
        ("ACB", "B", failover),
        ("ABCDE", "A", restart),
        ("ACDEB", "B", crash),
    ],
)
def test_a_sick_node_costs_at_most_two_seconds_more_than_its_crash(
    engine, order, host, event, disk
):
    crashed_s = longest_pause_s(engine, order, host, None, event)
    assert longest_pause_s(engine, order, host, disk, event) <= crashed_s + 2


@pytest.mark.long
@pytest.mark.parametrize("disk", ["no inodes", "slow", "very slow", "blocking"])
@pytest.mark.parametrize(("host", "after_s"), [("A", 0), ("A", 8), ("B", 8)])
def test_a_node_that_restarts_does_not_wait_for_a_sick_node_for_good(engine, host, after_s, disk):
    """The next term needs the sick node, which first has to finish the syncs that it has begun."""
    with running_store(engine, "ABC") as store:
        store.set_disk(host, disk)
        store.run_for(after_s)
        store.restart("C")
        store.run_for(1)
        assert store.resumes(5 + 6 * store.hosts[host].disk.sync_s), store.world.timeline


@pytest.mark.parametrize(
    ("disk", "checks_disks"), [("no inodes", True), ("no inodes", False), ("very slow", True)]
)
def test_a_node_joins_beside_a_sick_replica_which_keeps_replicating(engine, disk, checks_disks):
    with running_store(engine, "ABC", checks_disks=checks_disks) as store:
        store.set_disk("B", disk)
        store.run_for(2)
        store.restart("C", empty=True)
        store.run_for(30)
        assert (store.world.leader, store.pause_s) == (store.hosts["A"], 0)
        assert all(host.is_intact for host in store.world.hosts)
        assert store.hosts["B"].stamp.term == store.world.stamp.term
        assert [store.hosts[name].node.upstream.state for name in "BC"] == ["up", "up"]
        store.set_disk("B")
        store.run_for(8)
        assert store.is_led_by("A")


@pytest.mark.parametrize("checks_disks", [True, False])
@pytest.mark.parametrize(
    "event",
    [
        restart,
        lambda store: store.hosts["A"].command(
            "FAILOVER", "TO", *store.hosts["C"].address, "TIMEOUT", 10_000
        ),
    ],
)
def test_the_leader_keeps_its_term_if_no_other_term_can_start(engine, event, checks_disks):
    with running_store(engine, "ABCDE", checks_disks=checks_disks) as store:
        store.stop("E")
        for host in "BD":
            store.set_disk(host, "no inodes")
        store.run_for(2)
        event(store)
        assert store.run_for(15) < 4
        assert store.hosts["A"].node.config["masteruser"] == "ddq-term-1"


@pytest.mark.parametrize("disk", ["full", "blocking"])
@pytest.mark.parametrize("after_s", [0, 0.25, 0.5])
def test_replacing_a_sick_leader_takes_no_full_copy(engine, disk, after_s):
    with running_store(engine, "ABC", COPY_S) as store:
        store.run_for(after_s)
        store.set_disk("A", disk)
        assert store.run_for(15) < 6
        assert [store.hosts[name].node.upstream.state for name in "BC"].count("up") == 1
        assert store.world.leader is not store.hosts["A"]


def test_a_term_waits_for_a_slow_disk_that_it_needs(engine):
    with running_store(engine, "ACB") as store:
        store.set_disk("B", "very slow")
        store.run_for(2)
        store.stop("A")
        # The Sentinel's own rewrite interrupts the first attempt, so B blocks three times for 8 s.
        store.world.loop.run(store.world.loop.now_s + 3 * 8 + 8, lambda: store.world.stamp.term > 1)
        assert store.world.stamp.term > 1
        assert store.resumes(4 * 4)


def test_a_full_leader_is_replaced_and_rejoins_once_it_has_space(engine):
    with running_store(engine, "ABC") as store:
        store.set_disk("A", "full")
        store.run_for(8)
        assert (store.down, store.pause_s) == ({"A"}, 0)
        store.set_disk("A")
        store.restart("A")
        store.run_for(5)
        assert store.is_led_by("B")


@pytest.mark.parametrize("order", ["ABC", "ACB", "AEDCB"])
@pytest.mark.long
def test_a_cold_start_with_a_stale_master_repeats_no_copy(engine, order):
    with running_store(engine, order, COPY_S) as store:
        for host in order:
            store.restart(host, 2 * (host == "A"))
        # The leader sends one copy at a time, and five nodes need two replicas.
        assert store.resumes(len(order) // 2 * COPY_S + 3)
        assert store.run_for(5) < 1
        assert {host.node.config["replica-priority"] for host in store.world.hosts} == {"100"}


@pytest.mark.parametrize("after_s", [15, 35])
@pytest.mark.long
def test_a_returning_node_does_not_abort_the_awaited_copy(engine, after_s):
    with running_store(engine, "ABC", COPY_S) as store:
        store.stop("C")
        store.lose_history("B")
        store.run_for(after_s)
        store.restart("C")
        assert store.resumes(COPY_S - after_s + 3)
        store.run_for(COPY_S + 3)
        assert store.is_led_by("A")


def test_the_guard_of_a_blocked_node_reports_on_the_other_nodes(engine):
    with running_store(engine, "ABC") as store:
        store.set_disk("B", "very slow")
        store.hosts["B"].command("CONFIG", "REWRITE")
        for blocked in ({"10.0.0.2:6379"}, set()):
            store.run_for(6)
            assert blocked_nodes(store.hosts["A"].command("CLIENT", "LIST")) == blocked
            store.set_disk("B")


def drop_links(store, name):
    """Silence a host's open replication link, and any handshake that it has begun."""
    for end in store.world.network.ends_of(store.hosts[name].node.process):
        if end.address == store.hosts["A"].address:
            for each in filter(None, (end, end.peer)):
                each.is_dropped = True


@pytest.mark.long
@pytest.mark.parametrize(("host", "delay_s"), [("A", 17), ("B", 14)])
def test_a_copy_begins_again_if_a_firewall_drops_a_nodes_connections(engine, host, delay_s):
    """If the Sentinels lose the leader too, their promotion delays the repair."""
    with running_store(engine, "ABC", COPY_S) as store:
        store.stop("C")
        store.lose_history("B")
        store.run_for(5)
        for end in store.world.network.ends_of(store.hosts[host].node.process):
            for each in filter(None, (end, end.peer)):
                each.is_dropped = True
        assert store.resumes(COPY_S + delay_s)


@pytest.mark.long
def test_a_copy_whose_link_alone_is_dropped_begins_again_after_repl_timeout(engine):
    with running_store(engine, "ABC", COPY_S) as store:
        store.stop("C")
        store.lose_history("B")
        store.run_for(5)
        drop_links(store, "B")
        assert store.resumes(REPL_TIMEOUT_S + COPY_S + 4)


def test_a_stalled_disk_does_not_restart_the_copy_of_a_restarted_node(engine):
    with running_store(engine, "ABC", 10, checks_disks=False) as store:
        store.stop("B")
        store.run_for(2)
        store.restart("B")
        store.world.loop.run(30, lambda: store.hosts["B"].node.upstream.state == "transfer")
        store.stop("C")
        store.run_for(3)
        store.hosts["B"].disk.stalled_until_s = store.world.loop.now_s + 14
        assert store.resumes(14 + 12)
        assert sum("begins a full copy" in str(line) for line in store.world.timeline) == 1


def test_a_handshake_whose_link_is_dropped_begins_again(engine):
    with running_store(engine, "ABC") as store:
        store.stop("C")
        store.hosts["B"].command("CLIENT", "KILL", "TYPE", "master")
        drop_links(store, "B")
        assert store.run_for(8) < 5
        assert not store.pause_s


@pytest.mark.parametrize("tilted", ["B", "C"])
def test_a_sentinel_in_tilt_does_not_delay_the_replacement_of_a_blocked_leader(engine, tilted):
    with running_store(engine, "ABC") as store:
        store.hosts[tilted].sentinel.tilt_until_s = 60
        store.set_disk("A", "blocking")
        assert store.run_for(10) < 6
        assert store.world.leader is not store.hosts["A"]


def test_a_sentinel_that_enters_tilt_in_the_ordered_failover_is_not_awaited(engine):
    with running_store(engine, "ABC") as store:
        store.hosts["B"].sentinel.disk = store.hosts["A"].disk
        store.set_disk("A", "blocking")
        store.run_for(14)
        assert store.hosts["B"].sentinel.is_tilted
        assert store.world.leader is not store.hosts["A"]
        assert not store.pause_s


def test_a_server_does_not_wait_for_the_stuck_promotion_of_another_node(engine):
    with running_store(engine, "ACB") as store:
        sentinel, loop = store.hosts["C"].sentinel, store.world.loop
        store.fail_over("COORDINATED")
        loop.run(loop.now_s + 5, lambda: sentinel.failover and sentinel.failover.chosen)
        store.run_for(TICK_S)
        store.stop("A")
        for host in store.world.hosts:
            host.sentinel.timer.cancel()
        store.hosts["C"].guard.hold(60)
        store.hosts["B"].command("CONFIG", "SET", "replica-priority", 1)
        loop.run(loop.now_s + 20, lambda: store.world.stamp.term > 1)
        assert store.world.leader.address != sentinel.failover.chosen.address
        assert store.resumes(0.5)


@pytest.mark.parametrize("hosts", ["ABC", "ABCDE"])
def test_a_coordinated_failover_to_a_lost_replica_is_aborted(engine, hosts):
    with running_store(engine, hosts) as store:
        sentinel, loop = store.world.hosts[-1].sentinel, store.world.loop
        store.fail_over("COORDINATED")
        loop.run(loop.now_s + 5, lambda: sentinel.failover and sentinel.failover.chosen)
        store.world.host(sentinel.failover.chosen.address[0]).node.process.hold(60)
        assert 2 < store.run_for(9) < 6
        assert not store.pause_s


def test_a_promotion_is_not_undone_while_the_sentinels_have_yet_to_agree(engine):
    with running_store(engine, "ABCDE", COPY_S) as store:
        world, hosts = store.world, store.hosts
        for name in "ABCD":
            hosts[name].sentinel.process.hold(world.loop.now_s + 5)
        store.fail_over()
        world.loop.run(world.loop.now_s + 5, lambda: world.named is not hosts["A"])
        promoted = world.named
        store.run_for(0.875)
        assert promoted is not hosts["A"]
        assert promoted.node.source is None


def test_a_leader_whose_syncs_last_just_over_a_second_is_replaced(engine):
    with running_store(engine, "ABC") as store:
        store.set_disk("A", "blocking")
        store.hosts["A"].disk.sync_s = 1.2
        store.run_for(10)
        assert store.world.leader is not store.hosts["A"]


def test_a_leader_that_blocks_only_now_and_then_is_replaced(engine):
    with running_store(engine, "ABC") as store:
        store.set_disk("A", "slow")
        for _ in range(3):
            store.hosts["A"].node.process.hold(store.world.loop.now_s + 1.7)
            store.run_for(1.7 + 2)
        assert store.world.named is not store.hosts["A"]


def test_a_sick_node_does_not_take_the_awaited_copy_away(engine):
    with running_store(engine, "ABC", COPY_S) as store:
        store.set_disk("C", "slow")
        store.stop("C")
        store.lose_history("B")
        store.world.loop.run(30, lambda: store.hosts["B"].node.upstream.state == "transfer")
        store.restart("C")
        store.hosts["C"].node.config[REPORT_SETTING] = Sickness.SLOW_DISK.report
        assert store.resumes(COPY_S + 1)


@pytest.mark.long
@pytest.mark.parametrize(("sync_s", "others_count"), [(1.5, 0), (4.0, 0), (4.0, 2)])
def test_writes_continue_if_the_only_replica_has_a_slow_disk(engine, sync_s, others_count):
    """A write can arrive during a sync, so it waits for two syncs, as does the batch before it."""
    with running_store(engine, "ABC", deadline_s=30) as store:
        for index in range(others_count):
            store.add_writer(f"api{index}")
        store.stop("C")
        store.lose_history("B")
        store.hosts["B"].disk.sync_s = sync_s
        store.run_for(20)
        assert store.run_for(40) < 4 * sync_s
        store.set_disk("B")
        store.run_for(4 * sync_s)
        assert store.run_for(2) == 0
