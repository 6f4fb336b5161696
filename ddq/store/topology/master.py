"""A connection that sends commands only to a node that is a master."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

import redis.exceptions

from ddq.store.connection import Command, Connection, NotSentError, Reply, ReplyLostError
from ddq.store.reply_errors import error_code
from ddq.store.topology.info import INFO_REPLICATION, info_fields, role_from_info
from ddq.store.topology.node import Node

# The timeout for connecting and checking the role. Connecting to a vanished host would hang,
# whereas a healthy node responds within milliseconds, plus the time for its current pipeline.
OPEN_TIMEOUT_S = 2.0


_ROLE = ("ROLE",)
_WAIT_ON_REPLICA = ("WAIT cannot be used with replica", "WAITAOF cannot be used with replica")
"""These errors have only the code ERR."""


class NotMasterError(NotSentError):
    """The node reports that it is not a master."""


def is_from_replica(reply: Reply) -> bool:
    """Return whether an error reply shows that the node is a replica, or has just become one."""
    return error_code(reply) in {"READONLY", "MASTERDOWN", "UNBLOCKED"} or (
        isinstance(reply, redis.exceptions.ResponseError)
        and str(reply).startswith(_WAIT_ON_REPLICA)
    )


async def ask_role(inner: Connection, node: Node | str, timeout_s: float) -> list[Reply]:
    """Return a master's reply to ROLE.

    Raises:
        NotMasterError: the node is not a master.
        NotSentError: the node did not respond, or rejected the query.
    """
    role, _ = await _query_role(inner, node, timeout_s)
    return role


async def _query_role(
    inner: Connection, node: Node | str, timeout_s: float
) -> tuple[list[Reply], bool]:
    """Return a master's reply to ROLE, and whether it was built from INFO as a fallback."""
    try:
        (role,) = await inner.send([_ROLE], timeout_s)
        # Providers block a command by renaming it, by an ACL, or with an error of their own.
        if lacks_role := error_code(role) not in {"", "BUSY"}:
            (info,) = await inner.send([INFO_REPLICATION], timeout_s)
            role = role_from_info(info) if "role" in info_fields(info) else role
    except ReplyLostError as error:
        raise NotSentError(
            f"store node {node} did not report its role (master or replica): {error}"
        ) from error
    except NotSentError as error:
        raise NotSentError(f"{node}: {error}") from error
    if error_code(role) == "BUSY":
        raise NotSentError(f"store node {node} is busy with a script: {role}")
    if isinstance(role, redis.exceptions.ResponseError):
        raise NotSentError(
            f"store node {node} rejected the query for its role: {role}; the ACL of ddq's user "
            "needs +role and +info"
        )
    if not isinstance(role, list) or not role or role[0] != b"master":
        found = role[0].decode(errors="replace") if isinstance(role, list) and role else role
        found = "replica" if found == "slave" else found
        raise NotMasterError(f"{node} is a {found} now, not a master")
    return role, lacks_role


class MasterConnection:
    """A Connection that checks that its node is a master each time it opens.

    The check is needed because discovery lags: Sentinel may report a master for seconds after it
    was replaced. It relies on ``inner`` connecting only in the first send after it was created, was
    closed, or failed.

    The connection closes itself when a reply shows that the node was demoted. A node that is
    demoted manually, or by the provider behind a redis:// URL, keeps its connections open although
    the address now points to another node.

    Args:
        on_role: called with True or False whenever the node shows whether it is a master.
    """

    def __init__(
        self, inner: Connection, node: Node, on_role: Callable[[bool], None] = lambda _: None
    ) -> None:
        self._inner = inner
        self._node = node
        self._on_role = on_role
        self._checked = False
        self._lacks_role = False
        self._closings = 0

    async def send(self, commands: Sequence[Command], timeout_s: float) -> list[Reply]:
        """See Connection.send."""
        loop = asyncio.get_running_loop()
        end_s = loop.time() + timeout_s
        try:
            if not self._checked:
                closings = self._closings
                _, self._lacks_role = await _query_role(
                    self._inner, self._node, min(timeout_s, OPEN_TIMEOUT_S)
                )
                if closings != self._closings:
                    raise NotSentError(f"the connection to {self._node} was closed")
                self._checked = True
                self._on_role(True)
            left_s = end_s - loop.time()
            if left_s <= 0:
                raise NotSentError(
                    f"store node {self._node} took too long to report its role (master or "
                    "replica); the request was not sent"
                )
            send = self._send_without_role if self._lacks_role else self._inner.send
            replies = await send(commands, left_s)
        except BaseException as error:
            if isinstance(error, NotMasterError):
                self._on_role(False)
            await self.close()
            raise
        for reply in replies:
            if isinstance(reply, Exception) and is_from_replica(reply):
                self._on_role(False)
                await self.close()
                break
        return replies

    async def _send_without_role(
        self, commands: Sequence[Command], timeout_s: float
    ) -> list[Reply]:
        """Send the commands with INFO in place of ROLE, and convert its reply to ROLE's format."""
        replaced = [INFO_REPLICATION if command == _ROLE else command for command in commands]
        replies = await self._inner.send(replaced, timeout_s)
        return [
            role_from_info(reply) if command == _ROLE else reply
            for command, reply in zip(commands, replies, strict=True)
        ]

    async def close(self) -> None:
        """See Connection.close."""
        self._checked = False
        self._closings += 1
        await self._inner.close()
