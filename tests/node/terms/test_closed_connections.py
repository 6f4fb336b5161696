"""Surveys and an operator's commands, while a Sentinel closes a healthy node's connections."""

import contextlib
from types import SimpleNamespace

import pytest

from ddq.node.guard import requests
from ddq.node.guard.observer import Observer
from ddq.store.connection import NotSentError, ReplyLostError
from ddq.store.runtime.checks.queries import query
from ddq.store.topology import Node
from ddq.store.topology.leader import Terms
from ddq.store.topology.query_connection import RETRIES_MAX_COUNT, QueryConnection
from tests.node.terms.fake_access import FakeAccess
from tests.node.terms.fake_store import FakeStore
from tests.stateful.virtual import VirtualLoop
from tests.store.test_term_barrier import Fixed, node, stamp

CLOSED = ReplyLostError("the store closed the connection")


class Interrupted(Fixed):
    """A connection on which the sends with these numbers fail."""

    def __init__(self, replies, failing, error=CLOSED):
        super().__init__(replies)
        self.failing, self.error, self.count = failing, error, 0

    async def send(self, commands, timeout_s):
        self.count += 1
        if self.count in self.failing:
            raise self.error
        return await super().send(commands, timeout_s)


def finish(loop, coroutine):
    task = loop.create_task(coroutine)
    loop.settle()
    while not task.done():
        loop.move_to(loop.time() + 0.05)
        loop.settle()
    return task.result()


@pytest.fixture
def store():
    with contextlib.closing(FakeStore()) as store:
        yield store


def operator(store):
    return Observer(FakeAccess(store, "O", "operator"), ["A:1", "B:1", "C:1"])


def close_connections_after(node, is_due):
    """Close the node's connections once, after the first command for which ``is_due`` holds."""
    execute = node.execute

    def execute_and_close(client, command):
        reply = execute(client, command)
        if client.name == "operator" and is_due(command):
            node.clients, node.execute = [], execute
        return reply

    node.execute = execute_and_close


@pytest.mark.parametrize("ask", [lambda t: t.find_leader([]), lambda t: t.survey(t.members, 3)])
def test_a_node_is_not_awaited_because_of_one_closed_connection(ask):
    for number in range(1, 13):
        restarted = node("restarted", "slave", stamp(1, "A"))
        nodes = {"a": Interrupted(restarted.replies, [number]), "b": Fixed(None), "c": restarted}
        terms = Terms(lambda at, nodes=nodes: nodes[at.host])
        terms.stamp = stamp(1, "A")
        with contextlib.closing(VirtualLoop()) as loop:
            assert finish(loop, ask(terms)).awaited == ["b:1"]


@pytest.mark.parametrize("error", [CLOSED, NotSentError("Connection closed by server.")])
async def test_a_store_check_repeats_an_interrupted_query(error):
    topology = SimpleNamespace(look_at=lambda _: Interrupted([b"PONG"], [1], error))
    assert await query(topology, Node("a", 1), ("PING",), float("inf")) == b"PONG"


@pytest.mark.parametrize(
    ("error", "count"), [(CLOSED, 1 + RETRIES_MAX_COUNT), (NotSentError("Connection refused"), 1)]
)
async def test_a_lasting_failure_is_reported(error, count):
    inner = Interrupted([], range(100), error)
    with pytest.raises(type(error)):
        await QueryConnection(inner).send([("PING",)], 600)
    assert inner.count == count


def test_a_command_sees_a_node_that_closes_its_first_connection(store):
    close_connections_after(store.nodes["B"], lambda _: True)
    group, _ = finish(store.loop, operator(store).observe())
    assert group.is_whole("A:1")


@pytest.mark.parametrize("host", "BC")
@pytest.mark.parametrize("word", ["KILL", "REWRITE", "UNPAUSE"])
def test_an_interrupted_election_still_admits_every_waiting_node(store, host, word):
    store.stop("A")
    for each in "BC":
        store.restart(each)
    close_connections_after(store.nodes[host], lambda command: word in command)
    assert finish(store.loop, requests.elect(operator(store), "B:1")) == "B:1"
    store.check_calm("B")
