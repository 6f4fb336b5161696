"""How long replies wait for the barrier, in virtual time: no figure here depends on the machine."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any, TypeVar

import pytest
from redis.exceptions import ResponseError

from ddq.config import Settings
from ddq.errors import DdqError, StoreUnreachable, WriteOutcomeUnknown
from ddq.store.barrier import DataNodes, DurabilityLevel
from ddq.store.connection import Command, Reply, ReplyLostError
from ddq.store.pipeline.group_commit import GroupCommit
from ddq.store.pipeline.router import Router
from ddq.store.schema.scripts import default_scripts
from ddq.store.topology import Node
from ddq.store.topology.election import NO_ELECTIONS, ElectionAnswer
from ddq.store.without_terms import keeper
from ddq.store.without_terms.chain_sender import ChainSender
from ddq.store.without_terms.timing_rule import Policy, Timing
from ddq.task import Durability, TopicSettings
from ddq.telemetry.metrics import null_metrics
from tests.stateful.virtual import VirtualLoop

T = TypeVar("T")
SCRIPTS = default_scripts()
TIMEOUT_S = 5.0
MOMENT_S = 0.001


def in_virtual_time(work: Coroutine[Any, Any, T]) -> T:
    """Runs it; time moves only when everything waits."""
    loop = VirtualLoop()
    asyncio.set_event_loop(loop)
    try:
        task = loop.create_task(work)
        loop.settle()
        while not task.done():
            timer_s = loop.next_timer_s()
            assert timer_s is not None, "everything waits, and not for time"
            loop.move_to(timer_s)
        return task.result()
    finally:
        asyncio.set_event_loop(None)
        loop.close()


@dataclass
class FakeMaster:
    """A connection to a master; WAIT lasts until enough replicas confirm, or its time is over.

    Attributes:
        replicas_count: those that are attached and confirm at once.
    """

    replicas_count: int = 2
    waits_ms: list[int] = field(default_factory=list)

    async def send(self, commands: Sequence[Command], timeout_s: float) -> list[Reply]:
        try:
            async with asyncio.timeout(timeout_s):
                return [await self._answer(command) for command in commands]
        except TimeoutError as error:
            raise ReplyLostError("no answer in time") from error

    async def _answer(self, command: Command) -> Reply:
        await asyncio.sleep(MOMENT_S)
        if command[0] == "ROLE":
            attached = [[name, b"1", b"7"] for name in (b"b", b"c")[: self.replicas_count]]
            return [b"master", 7, attached]
        if command[0] == "WAIT":
            self.waits_ms.append(int(command[2]))
            if int(command[1]) > self.replicas_count:
                await asyncio.sleep(int(command[2]) / 1_000)
            # As the real one: it answers as soon as enough have confirmed.
            return min(int(command[1]), self.replicas_count)
        return b"ok"

    async def close(self) -> None:
        """Nothing is open."""


@dataclass
class Sentinels:
    """Answers the question about elections: first these, then that there is none."""

    answers: list[ElectionAnswer] = field(default_factory=list)
    asked_s: list[float] = field(default_factory=list)

    async def ask(self, deadline_s: float) -> ElectionAnswer:
        self.asked_s.append(asyncio.get_running_loop().time())
        return self.answers.pop(0) if self.answers else NO_ELECTIONS


def commit(
    master: FakeMaster,
    down_after_s: float,
    sentinels: Sentinels | None = None,
    suspended_s: Callable[[], float] = lambda: 0.0,
) -> GroupCommit:
    policy = Policy(Durability.QUORUM, False, DataNodes(3), Timing.of(down_after_s))
    sender = ChainSender(
        master, TIMEOUT_S, policy, heartbeat=SCRIPTS["heartbeat"],
        keep_s=60.0, ask_elections=(sentinels or Sentinels()).ask,
        suspended_s=suspended_s,
    )  # fmt: skip
    return GroupCommit(sender, 100)


async def answered_after_s(connection: GroupCommit, timeout_s: float = 60.0) -> float:
    """How long one request waits for its reply."""
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    await connection.commit(SCRIPTS["survey"], ["key"], ["a"], began_s + timeout_s)
    return loop.time() - began_s


def test_with_one_host_away_a_request_after_a_long_silence_is_answered_at_once() -> None:
    """Its Sentinel does not answer either. After a silence it might have begun an election, so that
    each request after a quiet minute took 18 s for as long as the host was away."""

    async def play() -> float:
        sentinels = Sentinels([ElectionAnswer(complete=False)] * 1_000)
        connection = commit(FakeMaster(replicas_count=1), 1.0, sentinels)
        await answered_after_s(connection)
        await asyncio.sleep(120.0)
        took_s = await answered_after_s(connection)
        await connection.close()
        return took_s

    assert in_virtual_time(play()) < 1.0


@pytest.mark.parametrize("down_after_s", [1.0, 5.0, 30.0, 45.0, 300.0])
def test_with_one_replica_away_the_first_reply_takes_the_settling_time(down_after_s: float) -> None:
    """A barrier that waited for a share of the window took 11.5 s at a down-after of 30 s; from
    40 s on it outlasted the send's time-out, and QUORUM never confirmed anything."""

    async def play() -> float:
        connection = commit(FakeMaster(replicas_count=1), down_after_s)
        took_s = await answered_after_s(connection)
        await connection.close()
        return took_s

    settle_s = Timing.of(down_after_s).settle_s
    assert settle_s < in_virtual_time(play()) < settle_s + 1.0


@pytest.mark.parametrize("down_after_s", [1.0, 5.0, 30.0])
def test_after_a_quiet_time_a_healthy_store_answers_at_once(down_after_s: float) -> None:
    """The first barrier asked for a majority, which the window did not let count."""

    async def play() -> float:
        connection = commit(FakeMaster(), down_after_s)
        await answered_after_s(connection)
        await asyncio.sleep(3_600)
        took_s = await answered_after_s(connection)
        await connection.close()
        return took_s

    assert in_virtual_time(play()) == pytest.approx(4 * MOMENT_S)


def test_a_barrier_leaves_the_send_time_for_its_answer() -> None:
    async def play() -> list[int]:
        master = FakeMaster(replicas_count=1)
        connection = commit(master, 300.0)
        await answered_after_s(connection)
        await answered_after_s(connection)
        await connection.close()
        return master.waits_ms

    assert max(in_virtual_time(play())) <= TIMEOUT_S * 1_000 / 2


def test_replies_wait_while_an_election_is_pending_and_leave_at_the_sentinels_answer() -> None:
    pending = ElectionAnswer("Sentinel s2 voted in epoch 7", complete=False)

    async def play() -> tuple[float, list[float]]:
        sentinels = Sentinels([pending] * 3)
        connection = commit(FakeMaster(replicas_count=1), 1.0, sentinels)
        took_s = await answered_after_s(connection)
        await connection.close()
        return took_s, sentinels.asked_s

    took_s, asked_s = in_virtual_time(play())
    assert len(asked_s) == 4
    assert min(asked_s) >= Timing.of(1.0).settle_s
    assert asked_s[-1] < took_s < asked_s[-1] + 0.01, "a heartbeat follows the answer at once"


def test_a_suspension_of_the_servers_machine_breaks_the_chain() -> None:
    """Its clock stood still, and the master may have been replaced meanwhile."""
    slept_s = [0.0]

    async def play() -> tuple[float, float]:
        connection = commit(FakeMaster(replicas_count=1), 1.0, suspended_s=lambda: slept_s[0])
        await answered_after_s(connection)
        before_s = await answered_after_s(connection)
        slept_s[0] += 600.0
        after_s = await answered_after_s(connection)
        await connection.close()
        return before_s, after_s

    before_s, after_s = in_virtual_time(play())
    assert before_s < 0.1
    assert after_s > Timing.of(1.0).settle_s


@pytest.mark.parametrize("cause", ["lost reply", "suspension"])
def test_a_new_chain_continues_the_wait_for_an_election(cause):
    """The Sentinel that does not answer may still be a candidate, whatever befalls a connection."""
    slept_s, timing = [0.0], Timing.of(2.0)

    async def lose_reply(command):
        raise ReplyLostError("reset")

    async def play():
        loop, master = asyncio.get_running_loop(), FakeMaster(replicas_count=1)
        sentinels = Sentinels([ElectionAnswer(complete=False)] * 1_000)
        connection = commit(master, 2.0, sentinels, lambda: slept_s[0])
        began_s = loop.time()
        first = asyncio.create_task(answered_after_s(connection))
        await asyncio.sleep(3.0)
        if cause == "suspension":
            slept_s[0] += 0.1
        else:
            master._answer = lose_reply
        await asyncio.sleep(0.4)
        vars(master).pop("_answer", None)
        await answered_after_s(connection)
        took_s = loop.time() - began_s
        await asyncio.gather(first, return_exceptions=True)
        await connection.close()
        return took_s

    assert timing.election_s <= in_virtual_time(play()) < timing.election_s + 1.0


def test_an_election_is_the_reason_that_callers_are_given() -> None:
    pending = ElectionAnswer("Sentinel s2 voted in epoch 7", complete=False)

    async def play() -> str:
        connection = commit(FakeMaster(replicas_count=1), 1.0, Sentinels([pending] * 1_000))
        loop = asyncio.get_running_loop()
        with pytest.raises(Exception, match="did not confirm") as caught:
            await connection.commit(SCRIPTS["survey"], ["key"], ["a"], loop.time() + 10.0)
        await connection.close()
        return str(caught.value)

    assert "s2 voted in epoch 7" in in_virtual_time(play())


class FakeTopology:
    """A topology of one node that reports a down-after period."""

    kind = "sentinel"

    def __init__(self) -> None:
        self.hear: Any = None

    def on_change(self, listener: Any) -> None:
        """It never changes."""

    def on_down_after(self, listener: Any) -> None:
        self.hear = listener

    def connect(self, node: Node) -> FakeMaster:
        return FakeMaster()

    def trusted_s(self, node: Node) -> float:
        return float("-inf")

    async def node_of(self, key: str, deadline_s: float) -> Node:
        return Node("a", 1)

    async def elections(self, node: Node, deadline_s: float) -> ElectionAnswer:
        return NO_ELECTIONS

    async def close(self) -> None:
        """Nothing is open."""


def test_the_window_narrows_at_once_and_widens_only_without_findings() -> None:
    async def play() -> None:
        topology: Any = FakeTopology()
        router = Router(topology, SCRIPTS, Settings(), DataNodes(3), Timing.of(5.0), null_metrics())
        deadline_s = asyncio.get_running_loop().time() + 60
        quorum = DurabilityLevel(Durability.QUORUM)
        await router.route(SCRIPTS["survey"], ["key"], ["a"], deadline_s, quorum)
        (connection,) = router.connections().values()

        topology.hear(60_000)
        router.without_terms.keep_time(Timing.of(60.0), may_widen=False)
        assert router.without_terms.timing == Timing.of(5.0), (
            "two Sentinels may replace the master after 5 s"
        )
        assert list(router.connections().values()) == [connection]

        topology.hear(1_000)
        assert router.without_terms.timing == Timing.of(1.0)
        assert not router.connections(), "open chains would keep the wider window"

        router.without_terms.keep_time(Timing.of(5.0))
        assert router.without_terms.timing == Timing.of(5.0)
        await router.close()

    in_virtual_time(play())


@pytest.mark.parametrize("down_after_s", [1.0, 2.0, 5.0, 30.0])
def test_no_barrier_waits_for_a_replica_that_is_not_attached(down_after_s):
    """The first reply takes the settling time and a few round trips, not a timeout more."""

    async def play():
        connection = commit(FakeMaster(replicas_count=1), down_after_s)
        took_s = await answered_after_s(connection)
        await connection.close()
        return took_s

    assert in_virtual_time(play()) == pytest.approx(Timing.of(down_after_s).settle_s, abs=0.02)


def test_a_new_connection_to_a_healthy_store_needs_two_round_trips():
    async def play():
        connection = commit(FakeMaster(), 5.0)
        took_s = await answered_after_s(connection)
        await connection.close()
        return took_s

    assert in_virtual_time(play()) == pytest.approx(7 * MOMENT_S)


class LostHost(FakeTopology):
    """Node a is master until ``lose_host``; node b then has one replica, and a Sentinel is gone."""

    def __init__(self):
        super().__init__()
        self.master, self.named_s, self.successor = Node("a", 1), float("-inf"), FakeMaster(0)

    def on_change(self, listener):
        self.tell = listener

    def connect(self, node):
        return FakeMaster() if node == Node("a", 1) else self.successor

    def trusted_s(self, node):
        return self.named_s

    async def node_of(self, key, deadline_s):
        return self.master

    async def elections(self, node, deadline_s):
        return ElectionAnswer(complete=False)

    async def lose_host(self):
        self.master, self.named_s = Node("b", 1), asyncio.get_running_loop().time()
        self.tell(Node("a", 1), "the Sentinels name b")
        await asyncio.sleep(0.5)
        self.successor.replicas_count = 1


@pytest.mark.slow
@pytest.mark.parametrize("idle_s", [0.0, 1.0, 3.0, 30.0, 3_600.0])
def test_after_a_lost_host_a_request_waits_at_most_the_settling_time(idle_s):
    """However late the first request comes, it does not wait out an election."""
    timing, quorum = Timing.of(2.0), DurabilityLevel(Durability.QUORUM)

    async def play():
        loop, topology = asyncio.get_running_loop(), LostHost()
        router = Router(topology, SCRIPTS, Settings(), DataNodes(3), timing, null_metrics())
        await router.route(SCRIPTS["survey"], ["key"], ["a"], loop.time() + 60, quorum)
        await topology.lose_host()
        await asyncio.sleep(idle_s)
        began_s = loop.time()
        await router.route(SCRIPTS["survey"], ["key"], ["a"], began_s + 60, quorum)
        took_s = loop.time() - began_s
        await router.close()
        return took_s

    assert in_virtual_time(play()) < max(0.0, timing.settle_s - idle_s) + 0.3


@pytest.mark.parametrize("lost", ["master", "replica"])
@pytest.mark.parametrize("default", ["fast", "all"])
def test_a_server_that_never_served_a_quorum_topic_does_not_wait_out_an_election(
    monkeypatch, default, lost
):
    timing, quorum, settings = (
        Timing.of(2.0),
        DurabilityLevel(Durability.QUORUM),
        Settings(durability=default),
    )

    async def read_topics(topology, timeout_s):
        yield SimpleNamespace(settings=TopicSettings(durability=Durability.QUORUM, fsync=False))

    monkeypatch.setattr(keeper, "read_topics", read_topics)

    async def play():
        loop, topology = asyncio.get_running_loop(), LostHost()
        if lost == "replica":
            topology.master, topology.successor.replicas_count = Node("b", 1), 2
        router = Router(topology, SCRIPTS, settings, DataNodes(3), timing, null_metrics())
        keeping = asyncio.create_task(keeper.keep_chains(router, settings))
        await asyncio.sleep(100.0)
        if lost == "replica":
            topology.successor.replicas_count = 1
        else:
            await topology.lose_host()
        await asyncio.sleep(5.0)
        began_s = loop.time()
        await router.route(SCRIPTS["survey"], ["key"], ["a"], began_s + 60, quorum)
        took_s = loop.time() - began_s
        keeping.cancel()
        await router.close()
        return took_s

    assert in_virtual_time(play()) < 0.3


class RestartedStore(FakeTopology, FakeMaster):
    """A store that keeps its master across a shutdown. Each replica's host has a Sentinel."""

    def __init__(self):
        FakeTopology.__init__(self)
        FakeMaster.__init__(self)
        self.is_down = False

    def connect(self, node):
        return self

    def suspect(self, node, reason):
        """The master stays the same."""

    async def node_of(self, key, deadline_s):
        if self.is_down:
            raise StoreUnreachable("no Sentinel answers")
        return Node("a", 1)

    async def send(self, commands, timeout_s):
        if self.is_down:
            raise ReplyLostError("the connection was closed")
        return await super().send(commands, timeout_s)

    async def elections(self, node, deadline_s):
        return ElectionAnswer(complete=self.replicas_count == 2)


@pytest.mark.parametrize(
    ("outage_s", "whole_s", "waited_s"), [(5.0, 2.0, 1.8), (100.0, 2.2, 1.8), (5.0, 1.0, 16.8)]
)
def test_an_idle_server_rules_out_an_election_one_settling_time_after_an_outage(
    outage_s, whole_s, waited_s
):
    """All hosts run for ``whole_s`` after the outage, and then a replica's host is lost."""
    quorum = DurabilityLevel(Durability.QUORUM)

    async def play():
        loop, store = asyncio.get_running_loop(), RestartedStore()
        router = Router(store, SCRIPTS, Settings(), DataNodes(3), Timing.of(2.0), null_metrics())
        await router.route(SCRIPTS["survey"], ["key"], ["a"], loop.time() + 60, quorum)
        store.is_down = True
        await asyncio.sleep(outage_s)
        store.is_down = False
        await asyncio.sleep(whole_s)
        store.replicas_count, began_s = 1, loop.time()
        await router.route(SCRIPTS["survey"], ["key"], ["a"], began_s + 60, quorum)
        await router.close()
        return loop.time() - began_s

    assert waited_s <= in_virtual_time(play()) < waited_s + 0.6


def test_a_heartbeat_has_its_own_key_although_the_first_request_was_rejected():
    keys = []

    class Rejecting(FakeMaster):
        async def _answer(self, command):
            if command[0] == "EVAL":
                keys.append(command[3])
            if command[0] == "EVALSHA":
                return ResponseError("NOREPLICAS Not enough good replicas to write.")
            return await super()._answer(command)

    async def play():
        connection = commit(Rejecting(), 1.0)
        with pytest.raises(DdqError):
            await answered_after_s(connection)
        await asyncio.sleep(1.0)
        await connection.close()

    in_virtual_time(play())
    assert set(keys) == {"ddq:heartbeat:{key}"}


@dataclass
class LaggingMaster(FakeMaster):
    """One replica confirms each write ``lag_s`` after it."""

    lag_s: float = 0.0

    async def _answer(self, command):
        if command[0] != "WAIT" or int(command[1]) < 2:
            return await super()._answer(command)
        timeout_s = int(command[2]) / 1_000
        await asyncio.sleep(min(self.lag_s, timeout_s))
        return 2 if self.lag_s <= timeout_s else 1


@pytest.mark.parametrize("lag_s", [0.1, 0.35, 0.7, 1.4])
@pytest.mark.parametrize("down_after_s", [1.0, 30.0])
def test_all_confirms_a_write_as_soon_as_a_slow_replica_has_it(down_after_s, lag_s):
    async def play():
        policy = Policy(Durability.ALL, False, DataNodes(3), Timing.of(down_after_s))
        connection = GroupCommit(
            ChainSender(
                LaggingMaster(lag_s=lag_s), TIMEOUT_S, policy, heartbeat=SCRIPTS["heartbeat"]
            ),
            100,
        )
        try:
            return [await answered_after_s(connection) for _ in range(3)]
        finally:
            await connection.close()

    assert max(in_virtual_time(play())) < lag_s + 0.01


@pytest.mark.parametrize("timeout_s", [1.0, 5.0])
def test_an_unconfirmed_write_at_all_names_its_durability_as_the_cause(timeout_s):
    async def play():
        master = LaggingMaster()
        policy = Policy(Durability.ALL, False, DataNodes(3), Timing.of(1.0))
        connection = GroupCommit(
            ChainSender(master, TIMEOUT_S, policy, heartbeat=SCRIPTS["heartbeat"]), 100
        )
        try:
            await answered_after_s(connection)
            master.lag_s = 2.0
            with pytest.raises(WriteOutcomeUnknown, match="durability ALL needs every replica"):
                await answered_after_s(connection, timeout_s)
            assert connection.sender.broken_because == ""
            master.lag_s = 0.0
            await answered_after_s(connection)
        finally:
            await connection.close()

    in_virtual_time(play())


def test_an_unconfirmed_write_at_all_names_a_replica_that_is_not_configured():
    async def play():
        nodes = DataNodes(3, frozenset({("a", 1), ("b", 1), ("d", 1)}))
        policy = Policy(Durability.ALL, False, nodes, Timing.of(1.0))
        connection = GroupCommit(
            ChainSender(FakeMaster(), TIMEOUT_S, policy, heartbeat=SCRIPTS["heartbeat"]), 100
        )
        try:
            with pytest.raises(WriteOutcomeUnknown, match="not a configured data node: c:1"):
                await answered_after_s(connection, 5.0)
        finally:
            await connection.close()

    in_virtual_time(play())
