"""Replicas that lag make writes slow, and do not stop them."""

import asyncio
from contextlib import suppress

import pytest

from ddq.errors import DdqError
from ddq.store.barrier import DataNodes, DurabilityLevel
from ddq.store.connection import ReplyLostError
from ddq.store.pipeline.barrier_wait import USUAL_WAIT_S
from ddq.store.pipeline.every_node_sender import EveryNodeSender
from ddq.store.pipeline.group_commit import GroupCommit
from ddq.store.pipeline.term_sender import TermSender
from ddq.store.topology import Node
from ddq.task import Durability
from tests.stateful.virtual import run_virtually
from tests.support.store import WRITE

TIMEOUT_S = 5
NODES = DataNodes.parse("a:1,b:1,c:1")


def now_ms():
    return round(1000 * asyncio.get_running_loop().time())


class BusyMaster:
    """A master that other clients keep writing to, so its offset is the time.

    As in Redis 7.0, a barrier waits for the writes of those clients too.

    Attributes:
        lag_ms: how far both replicas are behind.
        silent_from_ms: when they stop reporting.
        wait_s: the total timeout of the last barrier.
    """

    def __init__(self, lag_s=0):
        self.lag_ms, self.silent_from_ms, self.wait_s = 1000 * lag_s, float("inf"), 0

    async def send(self, commands, timeout_s):
        self.wait_s = sum(words[-1] for words in commands if "WAIT" in words[0]) / 1000
        if self.wait_s >= timeout_s:
            raise ReplyLostError("no answer in time")
        offset = now_ms()
        return [await self._answer(offset, *command) for command in commands]

    async def close(self):
        pass

    def _acked(self):
        return max(0, min(now_ms(), self.silent_from_ms) - self.lag_ms)

    async def _answer(self, offset, name, *words):
        if name == "ROLE":
            return [b"master", now_ms(), [[at, b"1", b"%d" % self._acked()] for at in (b"b", b"c")]]
        if not name.startswith("WAIT"):
            return b"a:1=A b:1=B c:1=C"
        left_ms = offset + self.lag_ms - now_ms() if offset <= self.silent_from_ms else words[-1]
        await asyncio.sleep(max(0, min(left_ms, words[-1])) / 1000)
        count = 2 * (self._acked() >= offset)
        return count if name == "WAIT" else [1, count]


def with_terms(master, fsync):
    level = DurabilityLevel(Durability.QUORUM, fsync)
    return TermSender(master, TIMEOUT_S, level, NODES, Node("a", 1))


def without_terms(master, fsync):
    return EveryNodeSender(master, TIMEOUT_S, NODES, Node("a", 1), fsync=fsync)


async def is_confirmed(queue, timeout_s):
    with suppress(DdqError):
        return bool(await queue.commit(WRITE, ["key"], [], now_ms() / 1000 + timeout_s))
    return False


@pytest.mark.parametrize("fsync", [False, True])
@pytest.mark.parametrize("lag_s", [2, 9])
@pytest.mark.parametrize("sender", [with_terms, without_terms])
def test_replicas_that_stay_behind_confirm_each_write_late(sender, lag_s, fsync):
    async def story():
        await asyncio.sleep(lag_s + 1)
        master = BusyMaster(lag_s)
        queue = GroupCommit(sender(master, fsync), 100)
        assert await is_confirmed(queue, 3 * lag_s + 2)
        for _ in range(3):
            assert await is_confirmed(queue, lag_s + 0.5)
        master.lag_ms = 0
        assert await is_confirmed(queue, 0.5)
        master.silent_from_ms = now_ms() - 1
        assert not await is_confirmed(queue, 60)
        assert master.wait_s == pytest.approx(USUAL_WAIT_S, abs=0.01), "silence earns no more time"
        await queue.close()

    run_virtually(story())
