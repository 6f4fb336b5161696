"""A barrier counts nodes, not replication links, with and without terms."""

from dataclasses import dataclass
from types import SimpleNamespace

import pytest
import redis.exceptions

from ddq.store.barrier import DataNodes, DurabilityLevel
from ddq.store.pipeline.every_node_sender import EveryNodeSender
from ddq.store.pipeline.term_sender import TermSender
from ddq.store.topology import Node
from ddq.store.topology.master import MasterConnection
from ddq.task import Durability
from tests.support.store import WRITE

QUORUM, ALL = Durability.QUORUM, Durability.ALL


@dataclass
class Link:
    host: str
    receives: bool = True
    syncs: bool = True
    offset: int = 0
    synced: int = 0


class Master:
    """A connection to a master whose replicas acknowledge during WAIT.

    Attributes:
        resets: whether the first replica reconnects after its next acknowledgement.
        closes: whether the dead link of that replica closes just before the next ROLE.
    """

    def __init__(self, hosts, *, has_role=True):
        self.links, self.has_role = [Link(host) for host in hosts], has_role
        self.members = [f"{host}:1" for host in "abcde"[: len(hosts) + 1]]
        self.offset, self.resets, self.closes, self.dead = 0, False, False, None

    async def send(self, commands, _timeout_s):
        self.sent = [command[0] for command in commands]
        return [self.answer(name) for name in self.sent]

    async def close(self):
        pass

    def answer(self, name):
        if name.startswith("EVAL"):
            self.offset += 10
            return " ".join(self.members).encode()
        if name.startswith("WAIT"):
            self.replicate()
            if name == "WAIT":
                return sum(link.offset == self.offset for link in self.links)
            return [1, sum(link.synced == self.offset for link in self.links)]
        if self.closes:
            self.links = [link for link in self.links if link is not self.dead]
        if name == "INFO":
            lines = ["role:master", f"master_repl_offset:{self.offset}"]
            for at, link in enumerate(self.links):
                lines.append(f"slave{at}:ip={link.host},port=1,state=online,offset={link.offset}")
            return "\r\n".join(lines).encode()
        if not self.has_role:
            return redis.exceptions.ResponseError("unknown command")
        return [b"master", self.offset, self.listed()]

    def listed(self):
        return [[link.host.encode(), b"1", b"%d" % link.offset] for link in self.links]

    def replicate(self):
        for link in self.links:
            link.offset = self.offset if link.receives else link.offset
            link.synced = link.offset if link.syncs else link.synced
        if self.resets:
            self.resets, self.dead = False, self.links[0]
            self.dead.receives = False
            self.links.append(Link(self.dead.host, offset=self.offset, synced=self.offset))


def sender(master, rule, mode, *, fsync=False):
    connection = MasterConnection(master, Node("a", 1))
    nodes = DataNodes(len(master.members))
    if rule == "terms":
        return TermSender(connection, 5, DurabilityLevel(mode, fsync), nodes, Node("a", 1))
    if rule == "addresses":
        nodes = DataNodes.parse(",".join(master.members))
    return EveryNodeSender(connection, 5, nodes, Node("a", 1), fsync=fsync)


async def write(made):
    return await made.send([SimpleNamespace(script=WRITE, keys=["key"], head=tuple, args=[])])


@pytest.mark.parametrize("has_role", [True, False])
@pytest.mark.parametrize("closes", [False, True])
@pytest.mark.parametrize("fsync", [False, True])
@pytest.mark.parametrize(("hosts", "mode"), [("bcde", QUORUM), ("bc", ALL)])
@pytest.mark.parametrize("rule", ["terms", "addresses", "count"])
async def test_a_reconnected_replica_counts_once(rule, hosts, mode, *, fsync, closes, has_role):
    master = Master(hosts, has_role=has_role)
    made, others = sender(master, rule, mode, fsync=fsync), master.links[1:]
    assert (await write(made)).confirmed
    for link in others:
        link.receives, link.syncs = fsync, False
    master.resets, master.closes = True, closes
    sent = await write(made)
    assert (sent.confirmed, sent.replicas_acked) == (False, 1)

    # The dead link does not delay the next barrier.
    for link in others:
        link.receives = link.syncs = True
    sent = await write(made)
    assert (sent.confirmed, sent.replicas_acked) == (True, len(hosts))


@pytest.mark.parametrize("closes", [False, True])
async def test_a_wait_for_one_replica_needs_no_further_command(closes):
    master = Master("bc")
    master.links[1].receives, master.resets, master.closes = False, True, closes
    sent = await sender(master, "terms", QUORUM).send([])
    assert master.sent == ["EVAL", "WAIT", "ROLE"]
    assert (sent.confirmed, sent.replicas_acked) == (True, 1)


@pytest.mark.parametrize("rule", ["addresses", "count"])
async def test_a_repeated_barrier_counts_the_nodes_that_have_the_last_write(rule):
    """Other connections raise the master's offset, and WAIT does not wait for their writes."""
    master = Master("bc")
    made = sender(master, rule, ALL)
    master.links[1].receives, master.resets = False, True
    assert not (await write(made)).confirmed
    written, answer = master.offset, master.answer
    master.offset += 10

    def wait_for_own_write(name):
        if name == "WAIT":
            return sum(link.offset >= written for link in master.links)
        return answer(name)

    master.answer = wait_for_own_write
    assert not (await made.send([])).confirmed, "both links belong to b"
    master.links[1].offset = written
    assert (await made.send([])).confirmed


@pytest.mark.parametrize("fsync", [False, True])
@pytest.mark.parametrize("mode", [QUORUM, ALL])
async def test_replicas_behind_one_address_count_separately(mode, fsync):
    master = Master("nn")
    made = sender(master, "count", mode, fsync=fsync)
    await write(made)
    assert (await write(made)).confirmed
    master.links[1].receives, master.resets = False, True
    assert not (await write(made)).confirmed
    master.links[1].receives = True
    assert (await write(made)).confirmed


@pytest.mark.parametrize("rule", ["count", "addresses"])
@pytest.mark.parametrize("offset", [None, b"0", b"online"])
async def test_a_store_may_hide_its_replicas_or_their_offsets(rule, offset):
    master = Master("bc")
    master.listed = lambda: [[host, b"1", offset] for host in (b"b", b"c") if offset]
    assert (await write(sender(master, rule, ALL))).confirmed
