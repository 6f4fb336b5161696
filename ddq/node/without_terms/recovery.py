"""An operator's side of a cold start: surveys the store, and elects a node."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import redis.exceptions

from ddq.node import peers as protocol
from ddq.node.local.config import Login
from ddq.node.local.contents import connect_to
from ddq.node.local.tls import Tls
from ddq.node.position import Position, Report, State
from ddq.node.reasons import ASK_INTERVAL_S
from ddq.node.sentinels import Sentinels
from ddq.node.without_terms.hand_over import hand_over
from ddq.node.without_terms.step import Route, route_to_master
from ddq.node.without_terms.survey import Survey, take_survey

_OPEN_TIMEOUT_S = 20.0
_FAILOVERS_MAX_COUNT = 5
_BY_HAND = (
    "Writes at QUORUM may need the missing Sentinel, or a failover: run CLIENT PAUSE 15000 WRITE "
    "on the master, and once its ROLE shows equal offsets, SENTINEL FAILOVER on a Sentinel"
)


@dataclass(frozen=True, slots=True)
class Recovery:
    """The Sentinels and data nodes, and the way to reach them.

    Attributes:
        note: shows a line to the operator.
        logins: see ``take_survey``.
    """

    sentinels: Sentinels
    password: str | None
    peers: Sequence[str]
    tls: Tls | None
    note: Callable[[str], object]
    logins: Sequence[Login] | None = None

    async def survey(self) -> Survey:
        """Return the state of the store; see ``take_survey``."""
        return await take_survey(
            self.sentinels, self.password, peers=self.peers, tls=self.tls, logins=self.logins
        )

    def advice(self, survey: Survey) -> str:
        """Return the operator's next step."""
        unreachable = all(each is State.UNREACHABLE for each in survey.reports.values())
        if unreachable and self.sentinels.tls and not self.tls:
            hint = "If the data nodes serve TLS, give this command a node's --config. Otherwise:"
            return f"{hint} {survey.advice()}"
        return survey.advice()

    async def elect(self, node: str, survey: Survey) -> str | None:
        """Restart the store from a waiting node; return why that failed, or None."""
        report = await protocol.query(node, self.password, protocol.ELECT, self.tls)
        if isinstance(report, State):
            return (
                f"cannot restart the store from {node}, which is no longer waiting: {report.value}"
            )
        if (outcome := await self._until_open(node)) is not State.RUNNING:
            problem = outcome.problem if isinstance(outcome, Position) else None
            return f"{node}: {problem or 'its port is still closed; its log says why'}"
        count = len(self.sentinels.addresses)
        route = route_to_master(survey, node, count)
        if len(survey.views) < count and route is not Route.ELECTION:
            if route is Route.RECONFIGURE:
                self.note("give each missing Sentinel a new file before it returns")
            await self._renew_epoch(node, len(survey.positions) - 1)
        return None

    async def _until_open(self, node: str) -> Report:
        deadline_s = time.monotonic() + _OPEN_TIMEOUT_S
        while True:
            await asyncio.sleep(ASK_INTERVAL_S)
            report = await protocol.query(node, self.password, tls=self.tls)
            stuck = isinstance(report, Position) and report.problem
            if report is State.RUNNING or stuck or time.monotonic() > deadline_s:
                return report

    async def _renew_epoch(self, node: str, replicas_count: int) -> None:
        if not replicas_count:
            self.note(f"start another data node. {_BY_HAND}")
            return
        self.note("a Sentinel is missing, so QUORUM needs a failover; waiting for the replicas")
        for _ in range(_FAILOVERS_MAX_COUNT):
            try:
                async with connect_to(node, self.tls, None, self.password) as client:
                    node = await hand_over(node, client, self.sentinels, replicas_count)
            except (OSError, redis.exceptions.RedisError) as error:
                self.note(f"the failover failed: {str(error) or 'timeout'}. {_BY_HAND}")
                return
            # A paused master looks down to a Sentinel, which may then start another election.
            if not await self.sentinels.have_newer_vote():
                self.note(f"{node} has copied the data and is the master")
                return
            self.note("a Sentinel voted during the failover, so QUORUM needs another")
        self.note(f"{node} is the master. {_BY_HAND}")
