"""Asks the Sentinels whether an election may be in progress, for the timing rule."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace

from ddq.store.connection import Connection
from ddq.store.topology.election import (
    Ballot,
    ElectionAnswer,
    Elections,
)
from ddq.store.topology.node import Node
from ddq.store.topology.refresh import ask_all
from ddq.store.topology.sentinel_report import ask_ballot
from ddq.store.topology.url import StoreUrl
from ddq.store.topology.vote_record import VoteRecord


class ElectionQuery:
    """Collects the Sentinels' votes. election.py judges them.

    Args:
        sentinels: the topology's connections, which it keeps up to date.
        asking: the lock for using those connections.
    """

    def __init__(
        self, url: StoreUrl, sentinels: Mapping[Node, Connection], asking: asyncio.Lock
    ) -> None:
        self._url, self._name = url, url.master_name
        self._sentinels, self._asking = sentinels, asking
        self._elections = Elections()

    async def ask(self, node: Node, connection: Connection, deadline_s: float) -> ElectionAnswer:
        """See Topology.elections. ``connection`` leads to the node, and is closed here."""
        record = VoteRecord(connection)
        try:
            async with asyncio.timeout_at(deadline_s):
                # Read the record before querying the Sentinels. In the other order, a vote recorded
                # in between would be newer than its Sentinel's response, and would be dropped as
                # lost.
                recorded = await record.read()
                async with self._asking:
                    self._elections.adopt(recorded)
                    ballots, missing = await self._ask_ballots_to_decide(node)
                    answer = self._elections.read(node, ballots, len(self._url.seeds))
            await record.update(recorded, self._elections.aborted)
        except TimeoutError:
            return ElectionAnswer("no Sentinel answered before the deadline", complete=False)
        finally:
            await record.close()
        return replace(answer, missing=missing)

    async def _ask_ballots_to_decide(self, node: Node) -> tuple[list[Ballot], dict[str, str]]:
        """Query the Sentinels for their votes, and again if a vote is newer than the master.

        A candidate's response proves that its election is over only if the response came after the
        vote was cast. The second query ensures that order.
        """
        ballots, missing = await self._ask_ballots(node)
        if not any(self._elections.is_open(each, each.config_epoch) for each in ballots):
            return ballots, missing
        seen = {each.vote for each in ballots}
        ballots, missing = await self._ask_ballots(node)
        return [replace(each, fresh=each.vote not in seen) for each in ballots], missing

    async def _ask_ballots(self, node: Node) -> tuple[list[Ballot], dict[str, str]]:
        """Return each responding Sentinel's ballot, and the failure of each other Sentinel."""
        answers = await ask_all(
            {sentinel: self._ask_ballot(sentinel, node) for sentinel in self._sentinels},
            enough_count=len(self._sentinels) // 2 + 1,
        )
        ballots = {each.run_id: each for each in answers.given.values()}.values()
        return list(ballots), {str(sentinel): why for sentinel, why in answers.failures.items()}

    def _ask_ballot(self, sentinel: Node, node: Node) -> Callable[[], Awaitable[Ballot]]:
        connection = self._sentinels[sentinel]
        return lambda: ask_ballot(connection, sentinel, self._name, node)
