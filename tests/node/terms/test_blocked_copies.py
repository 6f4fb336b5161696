"""A leader's guard ends a copy that will not go on, and keeps a copy that will."""

import random
from contextlib import contextmanager

import pytest

from tests.node.terms.running_store import running_store
from tests.profiles import seeds

pytestmark = [pytest.mark.slow, pytest.mark.long]
COPY_S = 20
RESTART_S = 2
"""The time beyond a copy that the nodes need to reconnect and to confirm a write."""
WRITE_SYNCS_COUNT = 6
"""The receiver syncs its copy and the later writes, while the barrier's wait grows."""


@contextmanager
def waiting_behind_b(engine, phase_s, **syncs_s):
    """Yield a store in which B has been receiving a copy for 5 s, and C waits for the next copy."""
    with running_store(engine, "ABC", COPY_S, deadline_s=30) as store:
        for name, gap_s in (("B", 2), ("C", 3)):
            store.lose_history(name)
            store.hosts[name].disk.sync_s = syncs_s.get(name, 0.0)
            store.run_for(gap_s)
        store.world.loop.run(store.world.loop.now_s + phase_s)
        assert [store.hosts[name].node.upstream.state for name in "BC"] == ["transfer", "handshake"]
        yield store


def block(host):
    """Have a node rewrite its configuration, as a Sentinel does."""
    host.node.process.later(0.0, host.command, "CONFIG", "REWRITE")


def has_copied(store, name, limit_s):
    """Run until the node is in sync."""
    loop, node = store.world.loop, store.hosts[name].node
    loop.run(loop.now_s + limit_s, lambda: node.upstream.state == "up")
    return node.upstream.state == "up"


def copies_count(store, name):
    begun = f"{store.hosts[name].ip} begins a full copy"
    return sum(begun in line.text for line in store.world.timeline)


@pytest.mark.parametrize("seed", seeds(3))
def test_a_slow_receiver_keeps_its_copy_through_two_syncs(engine, seed):
    rng = random.Random(seed)
    sync_s, phase_s = rng.uniform(2.5, 4.5), rng.uniform(0, 5)
    with waiting_behind_b(engine, phase_s, B=sync_s) as store:
        block(store.hosts["B"])
        # A third sync follows the load.
        assert has_copied(store, "B", COPY_S - 5 - phase_s + 3 * sync_s + RESTART_S)
        assert store.resumes(WRITE_SYNCS_COUNT * sync_s + RESTART_S)
        assert copies_count(store, "B") == 1


@pytest.mark.parametrize("seed", seeds(3))
def test_a_healthy_disk_that_hangs_does_not_count_as_slow(engine, seed):
    rng = random.Random(seed)
    with waiting_behind_b(engine, rng.random()) as store:
        loop, host = store.world.loop, store.hosts["B"]
        began_s, host.disk.stalled_until_s = loop.now_s, loop.now_s + 200
        loop.run(began_s + rng.uniform(1.5, 2.0))
        block(host)
        loop.run(began_s + 7)
        assert copies_count(store, "C") == 1


@pytest.mark.parametrize(
    ("syncs_s", "limit_s"), [({}, 5), ({"C": 1.5}, 8), ({"B": 1.5}, 12)], ids=str
)
def test_a_lost_receiver_holds_up_a_copy_only_for_the_documented_time(engine, syncs_s, limit_s):
    with waiting_behind_b(engine, 0, **syncs_s) as store:
        lost, others = store.hosts["B"].ip, [store.hosts[name].ip for name in "AC"]
        store.world.network.cut([pair for at in others for pair in ((lost, at), (at, lost))])
        store.stop("B")
        end_s = store.world.loop.now_s + limit_s + COPY_S + RESTART_S
        assert has_copied(store, "C", limit_s + COPY_S + RESTART_S)
        write_s = WRITE_SYNCS_COUNT * syncs_s.get("C", 0)
        assert store.resumes(end_s + write_s - store.world.loop.now_s)
