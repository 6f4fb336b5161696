"""Keeps the votes of aborted elections on the master, for processes that start later (ADR 018).

The record is only an optimization. A process that cannot read it has to wait until the unreachable
Sentinels are back before it can rule out those elections.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Set as AbstractSet

from ddq.store.connection import Command, Connection, NotSentError, Reply, ReplyLostError
from ddq.store.topology.election import Vote

log = logging.getLogger(__name__)

ABORTED_VOTES = "ddq:aborted_votes"
"""A hash with one field "voter epoch candidate" per vote.

Separate fields keep processes from overwriting each other's entries.
"""
TIMEOUT_S = 0.5


class VoteRecord:
    """Reads and updates the record of aborted votes.

    Args:
        connection: the connection to the master, which this object closes.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    async def read(self) -> frozenset[Vote]:
        """Return the recorded votes; empty if they cannot be read."""
        fields = await self._send(("HKEYS", ABORTED_VOTES))
        votes = set()
        for field in fields if isinstance(fields, list) else ():
            with contextlib.suppress(ValueError):
                voter, epoch, candidate = field.split(b" ")
                votes.add(Vote(voter, int(epoch), candidate))
        return frozenset(votes)

    async def update(self, recorded: AbstractSet[Vote], aborted: AbstractSet[Vote]) -> None:
        """Make the record match ``aborted``. A failed write is retried at the next query."""
        if added := aborted - recorded:
            words = (word for vote in sorted(added) for word in (_field(vote), b""))
            await self._send(("HSET", ABORTED_VOTES, *words))
        if obsolete := recorded - aborted:
            await self._send(("HDEL", ABORTED_VOTES, *sorted(map(_field, obsolete))))

    async def close(self) -> None:
        """Close the connection."""
        await self._connection.close()

    async def _send(self, command: Command) -> Reply:
        reply: Reply
        try:
            (reply,) = await self._connection.send([command], TIMEOUT_S)
        except (NotSentError, ReplyLostError) as error:
            reply = error
        if isinstance(reply, Exception):
            log.info(
                "%(command)s of the record of aborted Sentinel elections failed: %(error)s",
                {"command": command[0], "error": reply},
            )
        return reply


def _field(vote: Vote) -> bytes:
    return b"%b %d %b" % vote
