"""A store without terms: when it confirms a write, and what it says while a node is missing."""

import asyncio

import pytest

from ddq.errors import NotEnoughReplicas, StoreFull, WriteOutcomeUnknown
from ddq.store.barrier import WAYS_OUT, DataNodes
from ddq.store.connection import ReplyLostError
from ddq.store.pipeline.every_node_sender import EveryNodeSender
from ddq.store.pipeline.group_commit import GroupCommit
from ddq.store.reply_errors import parse_error
from ddq.store.topology import Node
from tests.stateful.virtual import run_virtually
from tests.support.store import WRITE

LISTED = "a:1,b:1,c:1"


class Master:
    """A connection to the master "a", whose replicas acknowledge during WAIT unless silent.

    Attributes:
        unsynced: the nodes whose disks lack the writes.
        rejection: the error with which the master rejects scripts.
    """

    def __init__(self, replicas="bc"):
        self.offset, self.acked = 1, dict.fromkeys(replicas, 1)
        self.silent, self.unsynced, self.written, self.sends = set(), set(), [], []
        self.replication_id, self.rejection, self.is_lost = "first", None, False

    async def send(self, commands, _timeout_s):
        self.sends.append([command[0] for command in commands])
        if self.is_lost:
            raise ReplyLostError("reset")
        return [await self._answer(*command) for command in commands]

    async def close(self):
        pass

    async def _answer(self, name, *words):
        if name == "EVALSHA" and self.rejection:
            return parse_error(self.rejection)
        if name == "EVALSHA":
            self.offset += 1
            self.written.append(words[-1])
            return words[-1]
        if name == "ROLE":
            links = [[host.encode(), b"1", b"%d" % at] for host, at in self.acked.items()]
            return [b"master", self.offset, links]
        if name == "INFO":
            lines = [
                f"slave{host}:ip={host},port=1,state=online,lag={3 * (host in self.silent)}"
                for host in self.acked
            ]
            return "\r\n".join([f"master_replid:{self.replication_id}", *lines]).encode()
        *_, wanted_count, wait_ms = words
        self.acked |= dict.fromkeys(self.acked.keys() - self.silent, self.offset)
        have = {host for host, at in self.acked.items() if at == self.offset}
        count = len(have if name == "WAIT" else have - self.unsynced)
        await asyncio.sleep(0 if count >= wanted_count else wait_ms / 1000)
        return count if name == "WAIT" else [int("a" not in self.unsynced), count]


class Queue(GroupCommit):
    def __init__(self, master, nodes=LISTED, known="", **options):
        self.held_s = []
        sender = EveryNodeSender(
            master, 5, DataNodes.parse(nodes), Node("a", 1),
            known_replicas=lambda: {Node(host, 1) for host in known}, **options,
        )  # fmt: skip
        super().__init__(sender, 100, on_held=self.held_s.append)

    def write(self, value, timeout_s=5):
        deadline_s = asyncio.get_running_loop().time() + timeout_s
        return asyncio.create_task(self.commit(WRITE, ["key"], [value], deadline_s))

    async def error(self, kind, timeout_s=5):
        with pytest.raises(kind) as caught:
            await self.write("fails", timeout_s)
        return caught.value.message


@pytest.fixture
def play():
    """Return a function that runs a coroutine function in virtual time."""
    return lambda story: run_virtually(story())


@pytest.mark.parametrize("nodes", [LISTED, "3"])
def test_a_reply_is_held_until_every_replica_has_the_write(play, nodes):
    @play
    async def _():
        master = Master()
        queue = Queue(master, nodes)
        assert (await queue.write("first")).replicas_acked == 2
        master.silent = {"c"}
        held = queue.write("held")
        await asyncio.sleep(3)
        assert not held.done()
        master.silent = set()
        assert (await held).reply == "held"
        assert master.written == ["first", "held"], "a repeated barrier writes nothing"
        assert len(queue.held_s) == 1
        assert not queue.sender.unconfirmed_because
        await queue.close()


@pytest.mark.parametrize(
    ("nodes", "known", "was_seen", "named"),
    [
        (LISTED, "", False, "c:1"),
        ("3", "bc", False, "c:1"),
        ("3", "bcx", False, "1 of c:1, x:1"),
        ("3", "", True, "c:1"),
        ("3", "", False, "1 of 3"),
    ],
)
def test_while_a_node_is_down_no_further_script_runs(play, nodes, known, was_seen, named):
    @play
    async def _():
        master = Master()
        queue = Queue(master, nodes, known)
        if was_seen:
            await queue.write("first")
        del master.acked["c"]
        cause = f"(not replicating from a:1: {named}); {WAYS_OUT}"
        assert cause in await queue.error(WriteOutcomeUnknown, timeout_s=0.5)
        written = list(master.written)
        for timeout_s in (0.1, 5, 5):
            assert cause in await queue.error(NotEnoughReplicas, timeout_s)
        assert master.written == written
        await asyncio.sleep(600)
        assert len(master.sends) < 10, "an idle connection sends nothing"
        master.acked["c"] = 0
        assert (await queue.write("resumed")).replicas_acked == 2
        await queue.close()


@pytest.mark.parametrize(
    ("rejection", "kind"), [(None, WriteOutcomeUnknown), ("NOREPLICAS too few", NotEnoughReplicas)]
)
def test_a_silent_replica_is_named_although_the_master_lists_it(play, rejection, kind):
    @play
    async def _():
        master = Master()
        master.silent, master.rejection = {"c"}, rejection
        queue = Queue(master, "3")
        assert f"(silent or lagging: c:1); {WAYS_OUT}" in await queue.error(kind)
        await queue.close()


def test_a_rejected_script_confirms_no_earlier_write(play):
    @play
    async def _():
        master = Master()
        master.silent = {"c"}
        queue = Queue(master)
        held = queue.write("held")
        await asyncio.sleep(0.1)
        master.rejection = "OOM command not allowed"
        await queue.error((StoreFull, NotEnoughReplicas))
        with pytest.raises(WriteOutcomeUnknown):
            await held
        await queue.close()


@pytest.mark.parametrize(
    ("change", "words"),
    [({"replication_id": "second"}, "new replication history"), ({"is_lost": True}, "reset")],
)
def test_a_held_reply_is_unknown_on_another_connection_or_history(play, change, words):
    """WAIT would count replicas that never had the write."""

    @play
    async def _():
        master = Master()
        master.silent = {"c"}
        queue = Queue(master)
        held = queue.write("held")
        await asyncio.sleep(1)
        vars(master).update(change, silent=set())
        with pytest.raises(WriteOutcomeUnknown, match=words):
            await held
        master.is_lost = False
        assert (await queue.write("next")).reply == "next"
        await queue.close()


def test_nothing_is_confirmed_beside_an_unlisted_replica(play):
    @play
    async def _():
        queue = Queue(Master("bx"))
        for kind in (WriteOutcomeUnknown, NotEnoughReplicas):
            assert "not a configured data node: x:1" in await queue.error(kind)
        await queue.close()


def test_with_a_number_of_nodes_an_extra_replica_must_confirm_too(play):
    @play
    async def _():
        master = Master("bcx")
        master.silent = {"x"}
        queue = Queue(master, "3")
        assert "lagging: x:1" in await queue.error(WriteOutcomeUnknown)
        master.silent = set()
        assert (await queue.write("next")).replicas_acked == 3
        await queue.close()


@pytest.mark.parametrize(("replicas", "unsynced"), [("", "a"), ("bc", "a"), ("bc", "c")])
@pytest.mark.parametrize(("fsync", "use_waitaof"), [(True, False), (False, True), (False, False)])
def test_a_write_must_reach_each_disk_if_the_topic_or_the_check_says_so(
    play, replicas, unsynced, fsync, use_waitaof
):
    @play
    async def _():
        master = Master(replicas)
        master.unsynced = {unsynced}
        queue = Queue(
            master,
            str(1 + len(replicas)),
            fsync=fsync,
            check=lambda _: asyncio.sleep(0, use_waitaof),
        )
        if fsync or use_waitaof:
            assert "on its disk" in await queue.error(WriteOutcomeUnknown)
            master.unsynced = set()
        assert (await queue.write("next")).replicas_acked == len(replicas)
        await queue.close()
