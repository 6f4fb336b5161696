"""Topic lookups of a server whose default durability is ALL, in virtual time."""

import asyncio

import pytest

from ddq.base.entropy import SystemClock, SystemEntropy
from ddq.errors import WriteOutcomeUnknown
from ddq.store.barrier import DurabilityLevel
from ddq.store.pipeline.runner import Call
from ddq.store.registry.shard_settings import ShardSettings
from ddq.store.registry.topics import TopicRegistry
from ddq.store.schema.records import pack_document
from ddq.task import Durability, Topic, TopicSettings
from tests.stateful.virtual import run_virtually

ROUND_TRIP_S = 0.005
G14_S = 0.25


class Runner:
    """Reads one topic's record, and needs ``all_s`` to confirm a read at ALL."""

    default = DurabilityLevel(Durability.ALL)

    def __init__(self, durability, all_s):
        topic = Topic("mail", b"", 0, 1, TopicSettings(durability=durability), 0)
        self._record = b"u" * 24 + pack_document(topic)
        self._all_s = all_s
        self.confirmed = []
        self.pool = self

    def needs_every_node(self, level):
        return level.mode is Durability.ALL

    async def run_registry(self, args, call, least=None):
        mode = (least or self.default).mode
        needed_s = self._all_s if mode is Durability.ALL else ROUND_TRIP_S
        left_s = call.deadline_s - asyncio.get_running_loop().time()
        await asyncio.sleep(min(needed_s, left_s))
        if needed_s > left_s:
            raise WriteOutcomeUnknown("not confirmed")
        self.confirmed.append(mode)
        return "OK", self._record


def look_up(durability, all_s, timeout_s):
    """Return the durability that confirmed the record, and the seconds that the lookup took."""

    async def run():
        runner, now = Runner(durability, all_s), asyncio.get_running_loop().time
        topics = TopicRegistry(
            runner, ShardSettings(runner), SystemClock(), SystemEntropy(), auto_create=False
        )
        began_s = now()
        topic = await topics.require("mail", Call(began_s + timeout_s))
        assert topic.settings.durability is durability
        return runner.confirmed[-1], now() - began_s

    return run_virtually(run())


@pytest.mark.parametrize("timeout_s", [0.1, 0.4, 15.0])
@pytest.mark.parametrize("durability", [Durability.FAST, Durability.QUORUM])
def test_a_missing_replica_delays_a_weaker_topic_by_less_than_g14_allows(durability, timeout_s):
    confirmed, took_s = look_up(durability, float("inf"), timeout_s)
    assert confirmed is durability
    assert took_s < G14_S / 2, "the client also needs time to connect to this server"


@pytest.mark.parametrize("durability", [Durability.FAST, Durability.QUORUM, Durability.ALL])
def test_a_healthy_store_confirms_every_record_at_the_default(durability):
    assert look_up(durability, ROUND_TRIP_S, 15.0) == (Durability.ALL, pytest.approx(ROUND_TRIP_S))


@pytest.mark.parametrize("all_s", [0.2, 2.0])
def test_a_topic_at_all_waits_for_a_slow_replica(all_s):
    assert look_up(Durability.ALL, all_s, 15.0)[0] is Durability.ALL
