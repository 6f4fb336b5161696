"""A connection for queries that may run twice.

A Sentinel or a guard closes all client connections of a node that it reconfigures. So a single
closed connection does not show that the node is down.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence

from ddq.store.connection import Command, Connection, NotSentError, Reply, ReplyLostError

RETRIES_MAX_COUNT = 3
# The wordings of Exchange, redis-py, asyncio and the operating system.
_CLOSED = re.compile("closed the connection|Connection (closed|lost|reset)|Broken pipe")


class QueryConnection:
    """A Connection that resends its commands if the node closes the connection."""

    def __init__(self, inner: Connection) -> None:
        self._inner = inner

    async def send(self, commands: Sequence[Command], timeout_s: float) -> list[Reply]:
        """See Connection.send. All attempts share the timeout."""
        loop = asyncio.get_running_loop()
        end_s = loop.time() + timeout_s
        for _ in range(RETRIES_MAX_COUNT):
            try:
                return await self._inner.send(commands, timeout_s)
            except (NotSentError, ReplyLostError) as error:
                timeout_s = end_s - loop.time()
                if timeout_s <= 0 or not _CLOSED.search(str(error)):
                    raise
        return await self._inner.send(commands, timeout_s)

    async def close(self) -> None:
        """See Connection.close."""
        await self._inner.close()
