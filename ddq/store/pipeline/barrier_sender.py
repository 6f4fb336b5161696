"""Sends batches of scripts on one connection, each followed by its replication barrier.

The *barrier* is WAIT and ROLE, sent after the scripts in the same pipeline. WAIT only covers the
writes of *its own connection*, so on another connection, or in a second send that reached another
master, it would prove nothing about these scripts. Every script writes something, so the barrier
also covers reads, errors and retries: a "not found" from a demoted master never reaches a client.

barrier.py decides whether a barrier's result confirms the writes. A majority of the nodes is enough
only while the connection's barriers follow each other closely, in an unbroken *chain*. A
*heartbeat* is a small write with its own barrier. Heartbeats are sent while replies are still
unconfirmed, and between requests to keep the chain unbroken.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from enum import IntEnum

import redis.exceptions

from ddq.config import MS_PER_SECOND
from ddq.errors import DdqError, StoreUnreachable, WriteOutcomeUnknown
from ddq.store.barrier import NO_ELECTIONS, Answer, Chain, ElectionAnswer, Policy
from ddq.store.connection import Command, Connection, NotSentError, Reply, ReplyLostError
from ddq.store.pipeline.pending import PendingRequest
from ddq.store.schema.keys import heartbeat_key
from ddq.store.schema.scripts import Script
from ddq.store.topology import is_lost_role
from ddq.store.topology.suspension import SUSPENSION_MIN_S
from ddq.store.topology.suspension import suspended_s as suspended_s  # noqa: PLC0414 - re-exported
from ddq.task import Durability

log = logging.getLogger("ddq.store.barrier_sender")

BEATS_PER_WINDOW = 4
"""Heartbeats per window (the longest gap in a chain), so that a late one does not break it."""
RETRY_S = 0.25
"""The longest interval between barriers while replies are unconfirmed.

It also limits a chain's wait for all replicas, and is the interval between queries to the
Sentinels. A fraction of the window alone would exceed most deadlines if down-after is long.
"""
ALL_WAIT_S = 1.5
"""The WAIT or WAITAOF timeout for a connection that needs all replicas, and so maintains no chain.

Each repeated barrier waits for a newer write, so a replica that lags by more than this never
confirms. With `appendfsync everysec` each node syncs once a second, at its own time.
"""
FSYNC_WAIT_S = ALL_WAIT_S
"""A released name for ALL_WAIT_S."""
FSYNC_FIRST_STEP_MS = 2
FSYNC_STEP_FACTOR = 4
TIMEOUT_SHARE = 0.5
"""The fraction of a send's timeout that its barrier may wait.

A barrier that gets too few confirmations must return before the connection times out.
"""
ELECTIONS_TIMEOUT_S = 2.0
"""The timeout for querying the Sentinels about elections. Each Sentinel gets one second."""


async def no_elections(_deadline_s: float) -> ElectionAnswer:
    """Report that no election is in progress; used for a store without Sentinels."""
    return NO_ELECTIONS


class Sources(IntEnum):
    """Selects the scripts that are sent as source (up to 32 KB) instead of by digest."""

    NONE = 0
    ONCE = 1
    """The first call of each script in the batch. The store then has the script cached."""
    ALL = 2
    """Every call. Needed if the first call did not run, for example because its slot has moved."""


class DemotedError(Exception):
    """The node was demoted or rejected the barrier. The scripts that it ran may still take effect.

    Attributes:
        replies: the scripts' replies, with an error for each script that the node did not run.
    """

    def __init__(self, message: str, replies: Sequence[Reply]) -> None:
        super().__init__(message)
        self.replies = replies


@dataclass(slots=True)
class Sent:
    """The result of one send.

    Attributes:
        replies: the scripts' replies in order, with a redis ResponseError for each failed script.
        replicas_acked: the number of replicas that have all writes of the connection so far.
        confirmed: whether the barrier confirmed those writes, so that callers may get the replies.
    """

    replies: list[Reply]
    replicas_acked: int
    confirmed: bool


class BarrierSender:
    """Owns one connection to a store node, and maintains its chain of barriers.

    Args:
        connection: the connection, which this object closes.
        timeout_s: the timeout of one send.
        policy: the rules for confirming writes; None sends no barriers.
        heartbeat: the script that a heartbeat runs; required with a policy.
        keep_s: how long heartbeats continue after the last request. They continue beyond that while
            a replica is down.
        on_break: called when a settled chain breaks, so that a majority is no longer enough.
        on_no_election: called when the Sentinels report that no election is in progress.
        ask_elections: queries the Sentinels whether an election to replace the node may be in
            progress. Its argument is a deadline in event loop time.
        trusted_s: the last time at which the node was known to be the master; see Chain.
        suspended_s: returns the total time that this machine has been suspended since boot.
    """

    def __init__(
        self,
        connection: Connection,
        timeout_s: float,
        policy: Policy | None,
        *,
        heartbeat: Script | None,
        keep_s: float,
        on_break: Callable[[], None],
        on_no_election: Callable[[], None],
        ask_elections: Callable[[float], Awaitable[ElectionAnswer]],
        trusted_s: float,
        suspended_s: Callable[[], float],
    ) -> None:
        self._connection = connection
        self._timeout_s = timeout_s
        self._policy = policy
        self._heartbeat = heartbeat
        self._heartbeat_key = ""
        self._keep_s = keep_s
        self._on_break = on_break
        self._on_no_election = on_no_election
        self._chain: Chain | None = None
        self._trusted_s = trusted_s
        self._elections_over_s = float("-inf")
        self._suspended_s = suspended_s
        self._suspended_before_s = suspended_s()
        self._ask_elections = ask_elections
        self._question: asyncio.Task[None] | None = None
        self._ask_again_s = float("-inf")
        self._wanted_count = 0
        self._beat_s = self._retry_s = self._keep_until_s = float("-inf")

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
        return self._policy is not None and self._policy.mode is Durability.ALL

    @property
    def heartbeat_key(self) -> str:
        """Return the key that heartbeats write; empty until the first script's reply arrives."""
        return self._heartbeat_key

    async def close(self) -> None:
        """Close the connection, and cancel a running query to the Sentinels."""
        if self._question is not None:
            self._question.cancel()
        await self._connection.close()

    # Heartbeats ----------------------------------------------------------------------------

    def next_beat_s(self, *, unconfirmed: bool) -> float | None:
        """Return the event loop time of the next heartbeat, or None if no heartbeat is needed.

        Args:
            unconfirmed: whether replies are waiting for confirmation. The heartbeat is then due
                sooner.
        """
        if self._policy is None or self._chain is None:
            return None
        if unconfirmed:
            return self._retry_s
        # Keep the chain alive while a replica is down. That host's Sentinel may be down too, and a
        # broken chain would then have to wait out any election that this Sentinel may have started.
        is_kept = self._beat_s < self._keep_until_s or self._chain.lacks_replica
        return self._beat_s if self._policy.chained and is_kept else None

    def beat_now(self) -> None:
        """Make the next heartbeat for unconfirmed replies due now."""
        self._retry_s = asyncio.get_running_loop().time()

    # Sending -------------------------------------------------------------------------------

    async def send(
        self, batch: Sequence[PendingRequest], *, sources: Sources = Sources.NONE
    ) -> Sent:
        """Send a batch and its barrier, or a heartbeat if the batch is empty.

        Raises:
            StoreUnreachable: nothing was sent.
            WriteOutcomeUnknown: the reply was lost.
            DemotedError: the reply came from a demoted node. The writes have not necessarily
                failed: they may have reached the replicas and survive the failover.
        """
        if batch:
            self._keep_until_s = asyncio.get_running_loop().time() + self._keep_s
        try:
            return await self._exchange(batch, sources)
        except (DdqError, DemotedError):
            self.drop_chain()
            raise

    async def _exchange(self, batch: Sequence[PendingRequest], sources: Sources) -> Sent:
        loop = asyncio.get_running_loop()
        commands = _commands(batch, sources)
        sent_s = loop.time()
        commands += self._barrier(sent_s, alone=not batch)
        for request in batch:
            request.sent = True
        try:
            replies = await self._connection.send(commands, self._timeout_s)
        except NotSentError as error:
            for request in batch:
                request.sent = False
            raise StoreUnreachable(f"no connection to the store: {error}") from error
        except ReplyLostError as error:
            raise WriteOutcomeUnknown(f"the store's reply was lost: {error}") from error
        if self._policy is None:
            return Sent(replies, 0, confirmed=True)
        own = replies[: len(batch)]
        # Without a batch, the barrier covers the heartbeat's write, which is the first reply.
        written = replies[: max(1, len(batch))]
        answer = _read_barrier(replies, own, sent_s, loop.time(), fsync=self._policy.fsync)
        self._notice_suspension()
        for request, reply in zip(batch, own, strict=True):
            if not (self._heartbeat_key and isinstance(reply, redis.exceptions.RedisError)):
                # Follow the latest successful script. Cluster slots move, and heartbeats on a key
                # that has left this node would fail, so the chain would never settle.
                self._heartbeat_key = heartbeat_key(request.keys[0])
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
                self._beat_s = self._retry_s = sent_s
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
            self._retry_s = now_s
        if chain.settled_s is not None and chain.settled_s > now_s:
            self._retry_s = min(self._retry_s, chain.settled_s)
            self._beat_s = min(self._beat_s, chain.settled_s)
        if self._question is None and now_s >= self._ask_again_s and chain.wants_elections(now_s):
            self._ask_again_s = now_s + RETRY_S
            self._question = asyncio.create_task(
                self._ask(chain), name="ddq question about elections"
            )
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
            self._on_no_election()

    def _barrier(self, now_s: float, *, alone: bool) -> list[Command]:
        """Return the barrier's commands, preceded by a heartbeat's write if ``alone`` is set."""
        policy = self._policy
        if policy is None:
            return []
        window_s = policy.timing.window_s
        share_s = window_s / BEATS_PER_WINDOW
        self._beat_s, self._retry_s = now_s + share_s, now_s + min(share_s, RETRY_S)
        chain = self._chain or Chain(policy)
        replicas = self._wanted_count = chain.wanted_count(now_s)
        # Waiting for a majority beyond the window is useless. A wait for all replicas is shorter:
        # if only a majority confirms, the reply must still arrive in time to continue the chain.
        wait_s = min(share_s, RETRY_S) if chain.wants_all(now_s) else window_s
        if not policy.chained:
            wait_s = ALL_WAIT_S
        wait_s = min(wait_s, TIMEOUT_SHARE * self._timeout_s)
        wait_ms = max(1, round(wait_s * MS_PER_SECOND))
        commands: list[Command] = []
        if alone:
            assert self._heartbeat is not None
            commands.append(("EVAL", self._heartbeat.source, 1, self._heartbeat_key))
        if policy.fsync:
            commands += [("WAITAOF", 1, replicas, step_ms) for step_ms in fsync_steps_ms(wait_ms)]
        else:
            commands.append(("WAIT", replicas, wait_ms))
        commands.append(("ROLE",))
        return commands

    # The chain -----------------------------------------------------------------------------

    def drop_chain(self) -> None:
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
            self.drop_chain()
            self._trusted_s -= lost_s


def _commands(batch: Sequence[PendingRequest], sources: Sources) -> list[Command]:
    if sources is not Sources.ONCE:
        return [request.command(with_source=sources is Sources.ALL) for request in batch]
    first = {request.script.sha1: request for request in reversed(batch)}
    return [request.command(with_source=first[request.script.sha1] is request) for request in batch]


def fsync_steps_ms(wait_ms: int) -> list[int]:
    """Split a timeout into growing timeouts for successive WAITAOF commands.

    WAITAOF makes the master query its replicas. They respond at once with the position that they
    have synced to disk, which does not yet include the write that arrived with the query. Unasked,
    they report only once a second, so a single WAITAOF takes that long: within 250 ms it counted
    both replicas in 2 of 25 attempts (measured, Valkey 9.1). Each further WAITAOF queries the
    replicas again. Once they have confirmed, the remaining commands return immediately.
    """
    steps_ms = []
    step_ms, left_ms = FSYNC_FIRST_STEP_MS, wait_ms
    while left_ms > 0:
        steps_ms.append(min(step_ms, left_ms))
        left_ms -= steps_ms[-1]
        step_ms *= FSYNC_STEP_FACTOR
    return steps_ms


def wait_problem(reply: Reply, *, fsync: bool) -> tuple[str, str] | None:
    """Return the cause and remedy if a master rejected WAIT, or WAITAOF with ``fsync``."""
    if not isinstance(reply, redis.exceptions.ResponseError) or is_lost_role(reply):
        return None
    text = str(reply)
    if text.startswith("BUSY"):
        return None
    command = "WAITAOF" if fsync else "WAIT"
    otherwise = "leave out --fsync" if fsync else "use --durability fast"
    otherwise = f"or {otherwise} for servers and topics"
    if "unknown command" in text:
        store = "Redis 7.2, Valkey 7.2 or newer" if fsync else "a store that has it"
        return f"the store does not have {command}", f"use {store}, {otherwise}"
    if "appendonly" in text:
        return "WAITAOF needs the AOF, and appendonly is no", f"enable it, {otherwise}"
    return (
        f"the store rejects {command} ({text})",
        f"allow ddq's user +{command.lower()}, {otherwise}",
    )


def _read_barrier(
    replies: Sequence[Reply],
    own: Sequence[Reply],
    sent_s: float,
    answered_s: float,
    *,
    fsync: bool,
) -> Answer:
    """Parse the barrier's two replies, which are the last of ``replies``: WAIT(AOF) and ROLE.

    Args:
        own: the scripts' replies, to attach to a DemotedError.

    Raises:
        DemotedError: the node was demoted, rejected the barrier, or sent an unexpected reply.
    """
    acked, role = replies[-2:]
    if fsync and isinstance(acked, list):
        local, acked = acked
        # The master must have synced its own AOF too. Otherwise -1 makes the barrier fail.
        acked = acked if local else -1
    if problem := wait_problem(acked, fsync=fsync):
        # This can happen at run time: the startup checks cover only the default durability, and a
        # topic may need more.
        raise DemotedError("; ".join(problem), own)
    if isinstance(role, redis.exceptions.NoPermissionError):
        raise DemotedError(
            f"the store rejects ROLE ({role}); add +role to the ACL of ddq's user", own
        )
    if not isinstance(acked, int) or not isinstance(role, list) or role[0] != b"master":
        raise DemotedError(
            "the store node was demoted and is no longer the master; its reply to WAIT: "
            f"{acked!r:.80}",
            own,
        )
    attached = frozenset((host.decode(), int(port)) for host, port, _ in role[2])
    return Answer(sent_s, answered_s, acked, attached)
