"""Verifies that a store configured as one data node has no replica that could replace it.

With one configured node, QUORUM and ALL wait for no replica. An unexpected replica could therefore
be promoted without the acknowledged writes. Promotion detaches a replica, so the check also looks
for replicas that were attached recently.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass, field

from ddq.errors import StoreUnreachable, WriteOutcomeUnknown
from ddq.store.connection import Command, Connection, NotSentError, Reply, ReplyLostError
from ddq.store.topology.info import INFO_REPLICATION, info_fields, role_from_info
from ddq.store.topology.master import ask_role

log = logging.getLogger(__name__)

RESUME_AFTER_S = 60.0
"""How long the store must show no replica before writes resume.

A replica that detached may have been promoted, and the store's address needs time to move to it.
"""
REMEDY = (
    "start every ddq process with --data-nodes N, the number of nodes including the master (1 if "
    "no replica will ever replace it)"
)


async def replica_evidence(
    connection: Connection, info: Reply, timeout_s: float, *, declared: bool
) -> str:
    """Return the evidence that the master may have a replica, or an empty string.

    Args:
        info: the master's reply to INFO replication.
        declared: whether data_nodes is explicitly set to one node. If so, only replicas that are
            attached now count.

    Raises:
        NotSentError, ReplyLostError: a follow-up query failed.
    """
    fields = info_fields(info)
    if not fields:
        attached = bool((await ask_role(connection, "the store", timeout_s))[2])
    elif "repl_backlog_active" in fields:
        # Do not use connected_slaves, which also counts a client that is downloading a backup.
        attached = bool(role_from_info(info)[2])
    elif "connected_slaves" in fields:
        attached = fields["connected_slaves"] != "0"
    else:
        return "" if declared else "the master does not report its replicas"
    if attached:
        return "a replica has attached to the master"
    if not declared and fields.get("repl_backlog_active") == "1":
        # The replication backlog stays active for repl-backlog-ttl after the last replica left. A
        # backup also activates it, but uses SYNC, whereas a replica uses PSYNC.
        (stats,) = await connection.send([("INFO", "commandstats")], timeout_s)
        if "cmdstat_psync" in info_fields(stats):
            return "the master has recently had a replica"
    return ""


@dataclass(slots=True)
class SingleNodeCheck:
    """State that the connections of a process share, across reconnects and failovers.

    Attributes:
        declared: see replica_evidence.
        rejection: why requests are rejected; empty while they are not.
    """

    declared: bool
    rejection: str = ""
    _clear_since_s: float | None = field(default=None, init=False)

    def reject(self, reason: str) -> None:
        """Reject QUORUM and ALL requests until checks have found no replica for RESUME_AFTER_S."""
        self.rejection = f"writes with durability QUORUM and ALL cannot be confirmed: {reason}"
        self._clear_since_s = None

    def note_no_replica(self, now_s: float) -> None:
        """Record a check of the store that found no sign of a replica; ``now_s`` is loop time."""
        if not self.rejection:
            return
        if self._clear_since_s is None:
            self._clear_since_s = now_s
        if now_s - self._clear_since_s >= RESUME_AFTER_S:
            log.info(
                "the store is a single node again, as configured (--data-nodes); requests with "
                "durability QUORUM or ALL are accepted again"
            )
            self.rejection, self._clear_since_s = "", None


class SingleNodeConnection:
    """A Connection that checks for replicas at the end of each pipeline."""

    def __init__(self, inner: Connection, check: SingleNodeCheck) -> None:
        self._inner = inner
        self._check = check

    async def send(self, commands: Sequence[Command], timeout_s: float) -> list[Reply]:
        """Send the commands; see Connection.send.

        Raises:
            WriteOutcomeUnknown: the commands ran, but the check found a replica.
            StoreUnreachable: an earlier check found a replica, so nothing was sent.
        """
        check = self._check
        if check.rejection:
            raise StoreUnreachable(check.rejection)
        replies = await self._inner.send([*commands, INFO_REPLICATION], timeout_s)
        info = replies.pop()
        if isinstance(info, bytes) and b"repl_backlog_active:0" in info and b"slave0:" not in info:
            return replies
        if all(isinstance(reply, Exception) for reply in replies):
            return replies
        try:
            found = await replica_evidence(self._inner, info, timeout_s, declared=check.declared)
        except NotSentError as error:
            raise ReplyLostError(str(error)) from error
        if found:
            check.reject(f"{found}; {REMEDY}")
            raise WriteOutcomeUnknown(check.rejection)
        return replies

    async def close(self) -> None:
        """Close the connection; see Connection.close."""
        await self._inner.close()
