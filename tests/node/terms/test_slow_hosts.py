"""Guards on overloaded hosts, where a term change takes several seconds of virtual time."""

import asyncio
import contextlib
import random

import pytest

from tests.node.terms.fake_access import NodeLink
from tests.node.terms.fake_store import LONG_S, FakeStore

TICK_S = 0.05


def run_slow_guards(store, monkeypatch, round_trip_s, seed, hosts):
    """Run these hosts' guards over links that take about this long for each exchange."""
    draw, send = random.Random(seed).uniform, NodeLink.send

    async def send_slowly(link, *commands, timeout_s=None):
        await asyncio.sleep(draw(0.25, 0.75) * round_trip_s)
        replies = await send(link, *commands, timeout_s=timeout_s)
        await asyncio.sleep(draw(0.25, 0.75) * round_trip_s)
        return replies

    monkeypatch.setattr(NodeLink, "send", send_slowly)
    for host in hosts:
        store.restart_guard(host)
        store.loop.create_task(store.guards[host].guard.run())
    for _ in range(int(LONG_S / TICK_S)):
        store.loop.move_to(store.loop.time() + TICK_S)
        store.replicate()


def start_cold(store):
    for host in store.members:
        store.restart(host)
    return "A"


def crash(store):
    store.stop("A")
    store.promote("B")
    return "B"


def promote(store):
    store.promote("B")
    return "B"


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("round_trip_s", [0.3, 0.6])
@pytest.mark.parametrize("members", ["ABC", "ABCDE"])
@pytest.mark.parametrize("event", [start_cold, crash, promote])
def test_guards_do_not_interrupt_a_slow_change(monkeypatch, event, members, round_trip_s, seed):
    with contextlib.closing(FakeStore(members)) as store:
        named = event(store)
        term = store.nodes[named].data.stamp.term
        running = [host for host in members if host not in store.down]
        run_slow_guards(store, monkeypatch, round_trip_s, seed, running)
        assert store.is_led_by(store.nodes[named])
        assert store.nodes[named].data.stamp.term == term + 1


@pytest.mark.parametrize("round_trip_s", [0.3, 0.6])
def test_another_slow_guard_acts_for_a_dead_guard(monkeypatch, round_trip_s):
    with contextlib.closing(FakeStore()) as store:
        named = crash(store)
        run_slow_guards(store, monkeypatch, round_trip_s, 0, "C")
        assert store.is_led_by(store.nodes[named])
