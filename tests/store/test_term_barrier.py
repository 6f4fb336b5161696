"""A server in a store with terms: when it confirms a write, and which node it uses."""

import asyncio

import pytest

from ddq.store.barrier import DataNodes, DurabilityLevel
from ddq.store.connection import NotSentError
from ddq.store.pipeline.sending import DemotedError
from ddq.store.pipeline.term_sender import TermSender
from ddq.store.reply_errors import parse_error
from ddq.store.term import NOT_LEADER, Stamp
from ddq.store.topology import Node, leader
from ddq.task import Durability

THREE, FIVE = b"a:1=A b:1=B c:1=C", b"a:1=A b:1=B c:1=C d:1=D e:1="
QUORUM, ALL = DurabilityLevel(Durability.QUORUM), DurabilityLevel(Durability.ALL)


class Fixed:
    """A connection that gives the same replies to each send, or None for an unreachable node."""

    def __init__(self, replies, delay_s=0):
        self.replies, self.delay_s = replies, delay_s

    async def send(self, _commands, _timeout_s):
        await asyncio.sleep(self.delay_s)
        if self.replies is None:
            raise NotSentError("refused")
        return list(self.replies)

    async def close(self):
        pass


def sender(tick, acked, attached, barrier=QUORUM, nodes="3"):
    role = [b"master", 0, [[host.encode(), b"1", b"0"] for host in attached]]
    return TermSender(Fixed([tick, acked, role]), 5, barrier, DataNodes.parse(nodes), Node("a", 1))


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        ((THREE, 1, "b"), None),
        ((THREE, 0, ""), "waits for b:1, c:1"),
        ((THREE, 1, "b", ALL), "waits for c:1"),
        ((THREE, 2, "bc", ALL), None),
        ((FIVE, 1, "b"), "waits for c:1, d:1, e:1"),
        ((FIVE, 2, "bc"), None),
        ((THREE, 1, "b", QUORUM, "5"), "waits for c:1"),
        ((THREE, 2, "bx"), "not a configured data node: x:1"),
        ((THREE, 2, "bc", QUORUM, "a:1,b:1,d:1"), "not a configured data node: c:1"),
        ((THREE, [0, 2], "bc", DurabilityLevel(Durability.QUORUM, fsync=True)), ""),
        ((parse_error("NOREPLICAS Not enough good replicas"), 2, "bc"), ""),
    ],
)
async def test_the_first_barrier_confirms_with_a_tick_on_enough_members(arguments, cause):
    made = sender(*arguments)
    assert (await made.send([])).confirmed == (cause is None)
    assert (cause or "") in made.unconfirmed_because


async def test_a_master_that_is_not_the_leader_confirms_nothing():
    with pytest.raises(DemotedError, match="not the leader"):
        await sender(parse_error(NOT_LEADER), 2, "bc").send([])


def stamp(term, leader_id, store="ours"):
    return Stamp(term, 0, leader_id, {"a:1": "A", "b:1": "B", "c:1": "C"}, store, enabled=True)


def node(run_id, role, found, delay_s=0):
    words = [str(word).encode() for word in found.words()]
    return Fixed([b"OK", words, f"run_id:{run_id}\r\nrole:{role}\r\n".encode()], delay_s)


async def find(**nodes):
    terms = leader.Terms(lambda at: nodes.get(at.host, Fixed(None)))
    terms.stamp = stamp(1, "A")
    return await terms.find_leader([Node("a", 1)])


@pytest.mark.parametrize("first", [stamp(1, "A"), stamp(9, "A", store="another")])
async def test_the_highest_terms_leader_wins_over_a_quicker_named_master(first, monkeypatch):
    monkeypatch.setattr(leader, "ANSWER_TIMEOUT_S", 60)
    survey = await find(
        a=node("A", "master", first),
        b=node("B", "slave", stamp(2, "C"), 0.01),
        c=node("C", "master", stamp(2, "C"), 0.05),
    )
    assert survey.leader == Node("c", 1)


@pytest.mark.parametrize(
    ("run_id", "words"), [("B", "a failover is in progress"), ("restarted", "waits for a:1, which")]
)
async def test_without_a_leader_the_error_says_whether_a_host_is_needed(run_id, words):
    survey = await find(
        b=node(run_id, "master", stamp(1, "A")), c=node("C", "slave", stamp(1, "A"))
    )
    assert survey.leader is None
    assert words in survey.why_no_leader()
