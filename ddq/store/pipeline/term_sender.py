"""Sends batches of scripts on one connection, and confirms them by terms (see term.py).

Each batch ends with a *barrier*: a tick and WAIT. The tick succeeds only on the leader's process,
and only nodes that have promised its term can acknowledge it. Once a majority has the tick, any
later term includes one of those nodes, so the batch is confirmed whatever the Sentinels are doing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import redis.exceptions

from ddq.store.barrier import Answer, DataNodes, DurabilityLevel
from ddq.store.connection import Connection
from ddq.store.pipeline.barrier_wait import BarrierWait
from ddq.store.pipeline.sending import (
    RETRY_S,
    Check,
    DemotedError,
    PendingRequest,
    Sender,
    Sent,
    Sources,
    describe_strays,
    exchange,
    listed,
    read_barrier,
    wait_commands,
)
from ddq.store.reply_errors import error_code
from ddq.store.schema.keys import TERM
from ddq.store.term import TICK, parse_members
from ddq.store.topology.node import Node
from ddq.task import Durability

_TICK = ("EVAL", TICK, 1, TERM)
_PASSING = {"NOREPLICAS", "BUSY", "MISCONF"}


class TermSender(Sender):
    """Owns one connection to the leader.

    Args:
        level: the durability, QUORUM or ALL.
        nodes: the configured data nodes. If the term has more members, their number counts.
    """

    def __init__(
        self,
        connection: Connection,
        timeout_s: float,
        level: DurabilityLevel,
        nodes: DataNodes,
        leader: Node,
        *,
        check: Check | None = None,
    ) -> None:
        super().__init__(connection, timeout_s, fsync=level.fsync, check=check)
        self._level, self._nodes = level, nodes
        self._leader = (leader.host, leader.port)
        self._tick_reply = b""
        self._members = nodes
        self._wait = BarrierWait(timeout_s)

    async def send(
        self, batch: Sequence[PendingRequest], *, sources: Sources = Sources.NONE
    ) -> Sent:
        """See Sender.send."""
        loop, fsync = asyncio.get_running_loop(), self._fsync
        sent_s, wait_s = loop.time(), self._wait.wait_s
        self.retry_s = sent_s + RETRY_S
        barrier = [_TICK, *wait_commands(self._needed_count(), wait_s, fsync=fsync)]
        timeout_s = self._wait.timeout_s(wait_s)
        replies = await exchange(self._connection, batch, sources, barrier, timeout_s)
        own, tick = replies[: len(batch)], replies[len(batch)]
        answer = read_barrier(replies, own, fsync=fsync, unique_addresses=True)
        if answer.acked_count < self._needed_count():
            self._wait.note_too_few(replies[-1], self._needed_count())
        if isinstance(tick, redis.exceptions.RedisError):
            if error_code(tick) in _PASSING:
                self.unconfirmed_because = self._cause(answer)
                return Sent(own, 0, confirmed=False)
            raise DemotedError(f"the store node confirms nothing: {tick}", own)
        if tick != self._tick_reply:
            self._members = DataNodes.parse(",".join(parse_members(tick.decode())))
            self._tick_reply = tick
        if confirmed := self._confirms(answer):
            self._wait.note_confirmed(loop.time() - sent_s)
        self.unconfirmed_because = "" if confirmed else self._cause(answer)
        return Sent(own, answer.acked_count, confirmed=confirmed)

    def _needed_count(self) -> int:
        nodes_count = max(self._nodes.count, self._members.count)
        return nodes_count - 1 if self._level.mode is Durability.ALL else nodes_count // 2

    def _strays(self, answer: Answer) -> set[tuple[str, int]]:
        attached = answer.attached
        return {*self._nodes.unconfigured(attached), *self._members.unconfigured(attached)}

    def _confirms(self, answer: Answer) -> bool:
        # WAIT returns only a count, which an unlisted replica would raise.
        return answer.acked_count >= self._needed_count() and not self._strays(answer)

    def _cause(self, answer: Answer) -> str:
        """Return the likely cause of an unconfirmed write, or an empty string."""
        if strays := self._strays(answer):
            return describe_strays(strays)
        known = {*self._nodes.addresses, *self._members.addresses}
        if missing := (known - {self._leader, *answer.attached}) | answer.behind:
            return f"the store waits for {listed(missing)}; see `ddq terms status`"
        if self._level.mode is Durability.ALL:
            return "durability ALL needs every replica, so check that none is down or lagging"
        return ""
