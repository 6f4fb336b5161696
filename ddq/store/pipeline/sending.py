"""Sends a batch of scripts with its barrier, and reads the barrier's replies.

WAIT only covers the writes of *its own connection*, so on another connection, or in a second send
that reached another master, it would prove nothing about these scripts. Every script writes
something, so the barrier also covers reads, errors and retries: a "not found" from a demoted master
never reaches a client.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import IntEnum

import redis.exceptions

from ddq.config import MS_PER_SECOND
from ddq.errors import DdqError, StoreUnreachable, WriteOutcomeUnknown
from ddq.store.barrier import Answer
from ddq.store.connection import Command, Connection, NotSentError, Reply, ReplyLostError
from ddq.store.pipeline.replica_count import count_nodes, replicas_behind
from ddq.store.reply_errors import error_code, is_unknown_command
from ddq.store.schema.errors import NotHereError
from ddq.store.schema.scripts import Script
from ddq.store.topology import Node, is_lost_role

RETRY_S = 0.25
"""The longest interval between barriers while replies are unconfirmed."""
FSYNC_FIRST_STEP_MS = 2
FSYNC_STEP_FACTOR = 4
_ROLE = ("ROLE",)

Args = Sequence[str | bytes | int]
Check = Callable[[float], Awaitable[bool]]
"""Checks the node within a timeout, and returns whether to use WAITAOF; see SafeConnection.open."""


@dataclass(slots=True)
class Committed:
    """A script's reply, and the number of replicas that had confirmed it."""

    reply: Reply
    replicas_acked: int


@dataclass(eq=False, slots=True)
class PendingRequest:
    """A script call that has not completed yet, and the future that its caller awaits.

    Attributes:
        head: see GroupCommit.commit.
        deadline_s: the deadline in event loop time.
        size_bytes: the size of the arguments, plus the size of the reply while that is unconfirmed.
        sent: whether the store may have run the script.
        held_from_s: the event loop time at which the reply arrived unconfirmed; otherwise None.
    """

    script: Script
    keys: Sequence[str]
    head: Callable[[], Args]
    args: Args
    deadline_s: float
    future: asyncio.Future[Committed]
    size_bytes: int
    sent: bool = False
    held_from_s: float | None = None

    def answer(self, committed: Committed) -> None:
        """Give the caller its reply, if it still waits."""
        if not self.future.done():
            self.future.set_result(committed)

    def fail(self, error: DdqError | NotHereError) -> None:
        """Give the caller an error, if it still waits."""
        if not self.future.done():
            self.future.set_exception(error)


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


class Sender:
    """Sends GroupCommit's batches on one connection, and decides when they are confirmed.

    This class sends no barrier, which suits FAST. See TermSender and EveryNodeSender for the rest.

    Args:
        connection: the connection, which this object closes.
        timeout_s: the timeout of one send.
        fsync: whether the barrier must wait for the disks, whatever ``check`` returns.
        check: runs before each send.

    Attributes:
        retry_s: when to repeat the barrier for unconfirmed replies, in event loop time.
        unconfirmed_because: why the store confirmed nothing at the last barrier; else empty.
        is_stalled: whether new scripts must wait until a barrier without a batch has succeeded.
    """

    def __init__(
        self,
        connection: Connection,
        timeout_s: float,
        *,
        fsync: bool = False,
        check: Check | None = None,
    ) -> None:
        self._connection, self._timeout_s, self._check = connection, timeout_s, check
        self._fsync = self._always_fsync = fsync
        self.retry_s = float("-inf")
        self.unconfirmed_because = ""
        self.is_stalled = False

    async def prepare(self) -> None:
        """Check the node before a send.

        Raises:
            StoreUnreachable: the node did not respond, or the store can lose a confirmed write.
        """
        if self._check is not None:
            self._fsync = await self._check(self._timeout_s) or self._always_fsync

    async def send(
        self, batch: Sequence[PendingRequest], *, sources: Sources = Sources.NONE
    ) -> Sent:
        """Send a batch, which may be empty, and its barrier.

        Raises:
            StoreUnreachable, WriteOutcomeUnknown: see ``exchange``.
            DemotedError: the node is no longer the leader. The writes may still take effect.
        """
        if not batch:
            # A pipeline without commands would wait for a reply until its timeout.
            return Sent([], 0, confirmed=True)
        replies = await exchange(self._connection, batch, sources, (), self._timeout_s)
        return Sent(replies, 0, confirmed=True)

    def forget_barriers(self) -> None:
        """Stop relying on earlier barriers, because a send has failed."""

    async def close(self) -> None:
        """Close the connection."""
        await self._connection.close()


async def exchange(
    connection: Connection,
    batch: Sequence[PendingRequest],
    sources: Sources,
    barrier: Sequence[Command],
    timeout_s: float,
) -> list[Reply]:
    """Send a batch and its barrier in one pipeline, and return all replies.

    Raises:
        StoreUnreachable: nothing was sent.
        WriteOutcomeUnknown: the reply was lost.
    """
    commands: list[Command] = []
    cached: set[str] = set()
    for request in batch:
        script, keys = request.script, request.keys
        is_cached = sources is Sources.NONE or (sources is Sources.ONCE and script.sha1 in cached)
        run = ("EVALSHA", script.sha1) if is_cached else ("EVAL", script.source)
        commands.append((*run, len(keys), *keys, *request.head(), *request.args))
        cached.add(script.sha1)
        request.sent = True
    try:
        return await connection.send([*commands, *barrier], timeout_s)
    except NotSentError as error:
        for request in batch:
            request.sent = False
        raise StoreUnreachable(f"no connection to the store: {error}") from error
    except ReplyLostError as error:
        raise WriteOutcomeUnknown(f"the store's reply was lost: {error}") from error


def wait_commands(
    replicas_count: int, wait_s: float, *, fsync: bool, has_shared_address: bool = False
) -> list[Command]:
    """Return the commands that wait for this many replicas, and list the attached replicas.

    One link is always one node. To tell several nodes apart, replica_count.py needs a ROLE before
    the wait too.

    Args:
        has_shared_address: whether the last barrier found several links with one address.
    """
    wait_ms = max(1, round(wait_s * MS_PER_SECOND))
    waits: list[Command] = [("WAIT", replicas_count, wait_ms)]
    if fsync and not replicas_count:
        waits = [("WAITAOF", 1, 0, wait_ms)]
    elif fsync:
        # With `appendfsync always`, a replica's response to WAIT leaves after its sync, so the
        # first WAITAOF succeeds in one more round trip instead of after a timeout.
        half_ms = max(1, wait_ms // 2)
        waits = [("WAIT", replicas_count, half_ms)]
        waits += [("WAITAOF", 1, replicas_count, ms) for ms in fsync_steps_ms(half_ms)]
    if replicas_count <= 1 and not has_shared_address:
        return [*waits, _ROLE]
    if fsync:
        # ROLE does not show which links have synced. A second count leaves out a dead link that
        # closed between the first count and its ROLE.
        waits += [_ROLE, ("WAITAOF", 1, replicas_count, 1)]
    return [_ROLE, *waits, _ROLE]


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
    if error_code(reply) == "BUSY":
        return None
    text = str(reply)
    command = "WAITAOF" if fsync else "WAIT"
    otherwise = "leave out --fsync, if it is set," if fsync else "use --durability fast"
    otherwise = f"or {otherwise} for servers and topics"
    if is_unknown_command(reply):
        store = "Redis 7.2, Valkey 7.2 or newer" if fsync else "a store that has it"
        return f"the store does not have {command}", f"use {store}, {otherwise}"
    if "appendonly" in text:
        return (
            "WAITAOF needs the AOF, and appendonly is no",
            f"CONFIG SET appendonly yes, {otherwise}",
        )
    return (
        f"the store rejects {command} ({text})",
        f"allow ddq's user +{command.lower()}, {otherwise}",
    )


def read_barrier(
    replies: Sequence[Reply],
    own: Sequence[Reply],
    *,
    fsync: bool,
    unique_addresses: bool = False,
    before: Reply = None,
) -> Answer:
    """Parse the replies to ``wait_commands``, which are the last of ``replies``.

    Args:
        own: the scripts' replies, to attach to a DemotedError.
        unique_addresses: see ``count_nodes``.
        before: the Answer.before of the last write, if this send has written nothing.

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
    if error_code(role) == "NOPERM":
        raise DemotedError(
            f"the store rejects ROLE ({role}); add +role to the ACL of ddq's user", own
        )
    if not isinstance(acked, int) or not _is_role(role):
        raise DemotedError(
            "the store node was demoted and is no longer the master; its reply to WAIT: "
            f"{acked!r:.80}",
            own,
        )
    attached = frozenset((host.decode(), int(port)) for host, port, _ in role[2])
    first_role = next(filter(_is_role, replies[len(own) : -2]), None)
    before = before or first_role
    if acked > 1:
        acked = count_nodes(acked, before, role, unique_addresses=unique_addresses)
        if fsync and first_role:
            synced, between = replies[-4:-2]
            first = synced[1] if isinstance(synced, list) and _is_role(between) else 0
            first = count_nodes(first, before, between, unique_addresses=unique_addresses)
            acked = min(acked, first)
    behind = replicas_behind(before, role) if acked < len(attached) else frozenset()
    return Answer(acked, attached, len(attached) < len(role[2]), behind, before)


def listed(addresses: Iterable[tuple[str, int]]) -> str:
    """Return the addresses for a message."""
    return ", ".join(str(Node(*address)) for address in sorted(addresses))


def describe_strays(strays: Iterable[tuple[str, int]]) -> str:
    """Return why nothing is confirmed beside these replicas, and the remedy."""
    return (
        f"a replica is attached that is not a configured data node: {listed(strays)} (detach it, "
        "or correct --data-nodes)"
    )


def _is_role(reply: Reply) -> bool:
    return isinstance(reply, list) and reply[:1] == [b"master"]
