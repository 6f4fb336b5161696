"""Sends batches of scripts on one connection, and confirms them by the timing rule.

timing_rule.py decides whether a barrier confirms the writes. A majority of the nodes is enough
only while the connection's barriers follow each other closely, in an unbroken *chain*. A
*heartbeat* is a small write with its own barrier. Heartbeats are sent while replies are still
unconfirmed, and between requests to keep the chain unbroken.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence

import redis.exceptions

from ddq.errors import DdqError
from ddq.spawning import start_soon
from ddq.store.barrier import Answer
from ddq.store.connection import Command, Connection
from ddq.store.pipeline.pending import PendingRequest
from ddq.store.pipeline.sending import (
    ALL_WAIT_S,
    RETRY_S,
    TIMEOUT_SHARE,
    DemotedError,
    Sender,
    Sent,
    Sources,
    exchange,
    read_barrier,
    wait_commands,
)
from ddq.store.schema.keys import heartbeat_key
from ddq.store.schema.scripts import Script
from ddq.store.topology.election import NO_ELECTIONS, ElectionAnswer
from ddq.store.topology.suspension import SUSPENSION_MIN_S, suspended_s
from ddq.store.without_terms.timing_rule import Chain, Policy
from ddq.task import Durability

log = logging.getLogger(__name__)

BEATS_PER_WINDOW = 4
"""Heartbeats per window (the longest gap in a chain), so that a late one does not break it."""
FSYNC_WAIT_S = ALL_WAIT_S
"""A released name for ALL_WAIT_S."""
ELECTIONS_TIMEOUT_S = 2.0
"""The timeout for querying the Sentinels about elections. Each Sentinel gets one second."""


async def no_elections(_deadline_s: float) -> ElectionAnswer:
    """Report that no election is in progress; used for a store without Sentinels."""
    return NO_ELECTIONS


class ChainSender(Sender):
    """Owns one connection to a store node, and maintains its chain of barriers.

    Args:
        policy: the rules for confirming writes.
        heartbeat: the script that a heartbeat runs.
        keep_s: how long heartbeats continue after the last request. They continue beyond that while
            a replica is down.
        on_break: called when a settled chain breaks, so that a majority is no longer enough.
        restart: see Chains.restart.
        ask_elections: queries the Sentinels whether an election to replace the node may be in
            progress. Its argument is a deadline in event loop time.
        trusted_s: the last time at which the node was known to be the master; see Chain.
        suspended_s: returns the total time that this machine has been suspended since boot.

    Attributes:
        heartbeat_key: the key that heartbeats write; empty until the first script's reply arrives.
    """

    def __init__(
        self,
        connection: Connection,
        timeout_s: float,
        policy: Policy,
        *,
        heartbeat: Script,
        keep_s: float = 0.0,
        on_break: Callable[[], None] = lambda: None,
        restart: Callable[[str, bool], None] = lambda *_: None,
        ask_elections: Callable[[float], Awaitable[ElectionAnswer]] = no_elections,
        trusted_s: float = float("-inf"),
        suspended_s: Callable[[], float] = suspended_s,
    ) -> None:
        super().__init__(connection, timeout_s)
        self._policy = policy
        self._heartbeat = heartbeat
        self.heartbeat_key = ""
        self._keep_s = keep_s
        self._on_break = on_break
        self._restart = restart
        self._chain: Chain | None = None
        self._trusted_s = trusted_s
        self._elections_over_s = float("-inf")
        self._suspended_s = suspended_s
        self._suspended_before_s = suspended_s()
        self._ask_elections = ask_elections
        self._question: asyncio.Task[None] | None = None
        self._ask_again_s = float("-inf")
        self._wanted_count = 0
        self._has_shared_address = False
        self._beat_s = self._keep_until_s = float("-inf")

    @property
    def broken_because(self) -> str:
        """Return why every replica must confirm writes for now, or an empty string."""
        chain = self._chain
        if chain is None or (self._needs_all and not chain.has_unexpected_replica):
            return ""
        return chain.broken_because

    @property
    def unconfirmed_because(self) -> str:
        """Return the likely cause of an unconfirmed write, or an empty string."""
        if broken := self.broken_because:
            return f"writes need confirmation by every replica, because {broken}"
        if self._needs_all:
            return "durability ALL needs every replica, so check that none is down or lagging"
        return ""

    @property
    def _needs_all(self) -> bool:
        return self._policy.mode is Durability.ALL

    def on_failure(self, *, is_replaced: bool) -> None:
        """Have the chain replaced, if there was a chain."""
        if self.heartbeat_key:
            self._restart(self.heartbeat_key, is_replaced)

    async def close(self) -> None:
        """Close the connection, and cancel a running query to the Sentinels."""
        if self._question is not None:
            self._question.cancel()
        await super().close()

    # Heartbeats ----------------------------------------------------------------------------

    def next_barrier_s(self, *, unconfirmed: bool) -> float | None:
        """Return when the next heartbeat is due, in event loop time; None if none is needed."""
        if self._chain is None:
            return None
        if unconfirmed:
            return self.retry_s
        # Keep the chain alive while a replica is down. That host's Sentinel may be down too, and a
        # broken chain would then have to wait out any election that this Sentinel may have started.
        is_kept = self._beat_s < self._keep_until_s or self._chain.lacks_replica
        return self._beat_s if self._policy.chained and is_kept else None

    # Sending -------------------------------------------------------------------------------

    async def send(
        self, batch: Sequence[PendingRequest], *, sources: Sources = Sources.NONE
    ) -> Sent:
        """See Sender.send. An empty batch is a heartbeat."""
        if batch:
            self._keep_until_s = asyncio.get_running_loop().time() + self._keep_s
        try:
            return await self._exchange(batch, sources)
        except (DdqError, DemotedError):
            self.forget_barriers()
            raise

    async def _exchange(self, batch: Sequence[PendingRequest], sources: Sources) -> Sent:
        loop = asyncio.get_running_loop()
        sent_s = loop.time()
        barrier = self._barrier(sent_s, alone=not batch)
        replies = await exchange(self._connection, batch, sources, barrier, self._timeout_s)
        own = replies[: len(batch)]
        # Without a batch, the barrier covers the heartbeat's write, which is the first reply.
        written = replies[: max(1, len(batch))]
        answer = read_barrier(
            replies,
            own,
            sent_s,
            loop.time(),
            fsync=self._policy.fsync,
            unique_addresses=bool(self._policy.nodes.addresses),
        )
        self._has_shared_address = answer.has_shared_address
        self._notice_suspension()
        for request, reply in zip(batch, own, strict=True):
            if not (self.heartbeat_key and isinstance(reply, redis.exceptions.RedisError)):
                # Follow the latest successful script. Cluster slots move, and heartbeats on a key
                # that has left this node would fail, so the chain would never settle.
                self.heartbeat_key = heartbeat_key(request.keys[0])
        if self._chain is None:
            self._chain = Chain(
                self._policy, self._trusted_s, elections_over_s=self._elections_over_s
            )
        if all(isinstance(reply, redis.exceptions.RedisError) for reply in written):
            # Nothing was written, so WAIT reported old confirmations, which do not prove that a
            # replica still follows this node. Send a heartbeat at once to get a fresh result. If
            # the heartbeat itself failed, keep the normal interval: a store with too few replicas
            # rejects writes immediately, so this would become a busy loop.
            if batch:
                self._beat_s = self.retry_s = sent_s
            return Sent(own, 0, confirmed=False)
        return Sent(own, answer.acked_count, confirmed=self._judge(self._chain, answer))

    def _judge(self, chain: Chain, answer: Answer) -> bool:
        """Return whether a barrier confirms the writes, and query the Sentinels if that is due."""
        had_settled = not chain.broken_because
        confirmed = chain.judge(answer)
        if had_settled and chain.broken_because:
            self._on_break()
        now_s = asyncio.get_running_loop().time()
        if chain.wanted_count(now_s) > self._wanted_count:
            # This WAIT asked for fewer replicas than are needed now, and returned as soon as it had
            # them. The other replicas may have the write too, so check again at once.
            self.retry_s = now_s
        if chain.settled_s is not None and chain.settled_s > now_s:
            self.retry_s = min(self.retry_s, chain.settled_s)
            self._beat_s = min(self._beat_s, chain.settled_s)
        if self._question is None and now_s >= self._ask_again_s and chain.wants_elections(now_s):
            self._ask_again_s = now_s + RETRY_S
            self._question = start_soon(self._ask(chain), name="ddq question about elections")
        return confirmed

    async def _ask(self, chain: Chain) -> None:
        """Query the Sentinels for elections, and pass their response to the chain."""
        asked_s = asyncio.get_running_loop().time()
        try:
            answer = await self._ask_elections(asked_s + ELECTIONS_TIMEOUT_S)
        except DdqError as error:
            answer = ElectionAnswer(error.message, complete=False)
        finally:
            self._question = None
        chain.hear(asked_s, answer)
        if not answer.pending:
            self.retry_now()

    def _barrier(self, now_s: float, *, alone: bool) -> list[Command]:
        """Return the barrier's commands, preceded by a heartbeat's write if ``alone`` is set."""
        policy = self._policy
        window_s = policy.timing.window_s
        share_s = window_s / BEATS_PER_WINDOW
        self._beat_s, self.retry_s = now_s + share_s, now_s + min(share_s, RETRY_S)
        chain = self._chain or Chain(policy)
        replicas = self._wanted_count = chain.wanted_count(now_s)
        # Waiting for a majority beyond the window is useless. A wait for all replicas is shorter:
        # if only a majority confirms, the reply must still arrive in time to continue the chain.
        # A share of the window alone would exceed most deadlines if down-after is long.
        wait_s = min(share_s, RETRY_S) if chain.wants_all(now_s) else window_s
        if not policy.chained:
            wait_s = ALL_WAIT_S
        wait_s = min(wait_s, TIMEOUT_SHARE * self._timeout_s)
        commands: list[Command] = []
        if alone:
            commands.append(("EVAL", self._heartbeat.source, 1, self.heartbeat_key))
        return commands + wait_commands(
            replicas, wait_s, fsync=policy.fsync, has_shared_address=self._has_shared_address
        )

    # The chain -----------------------------------------------------------------------------

    def forget_barriers(self) -> None:
        """Discard the chain, but keep its record of when the master was last trusted or silent."""
        if self._chain is not None:
            self._trusted_s = self._chain.trusted_s
            self._elections_over_s = self._chain.elections_over_s
        self._chain = None

    def _notice_suspension(self) -> None:
        """Discard the chain if the machine was suspended: the event loop's clock hides that gap."""
        now_s = self._suspended_s()
        lost_s, self._suspended_before_s = now_s - self._suspended_before_s, now_s
        if lost_s > SUSPENSION_MIN_S:
            log.info(
                "this machine was suspended for %(suspended_s).1f s; writes with durability "
                "QUORUM wait for all replicas, instead of a majority, until a failover is ruled "
                "out",
                {"suspended_s": lost_s},
            )
            self.forget_barriers()
            self._trusted_s -= lost_s
