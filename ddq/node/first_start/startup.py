"""Keeps the port of a node without terms closed, until opening it can lose no confirmed write."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
from dataclasses import dataclass, field, replace

from ddq.node.first_start.comparison import accounts_for
from ddq.node.first_start.survey import Survey, take_survey
from ddq.node.guard.advice import newest
from ddq.node.guard.joining import Joining, about_nodes_without_terms
from ddq.node.guard.link import LinkError, checked
from ddq.node.guard.membership import Group
from ddq.node.guard.observer import Observer
from ddq.node.local.contents import parse_starts
from ddq.node.local.hidden import HiddenServer
from ddq.node.peers import ELECT, Gates
from ddq.node.position import Position, Report, State
from ddq.node.reasons import ASK_INTERVAL_S, WaitLog
from ddq.store.schema.keys import STARTS
from ddq.store.term import Stamp

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class FirstStart:
    """One node's part in the first start of a store.

    Attributes:
        origin: the node's last role and its options, as a Position without data.
    """

    joining: Joining
    gates: Gates
    origin: Position
    _position: Position | None = field(default=None, init=False)

    def handle(self, verb: bytes) -> tuple[Report, str | None]:
        """Handle a request from another node or from ``ddq cold-start``."""
        # A node that an operator has chosen offers no position, so that no other node can win.
        report = self._position if self._position and not self.joining.forced else State.LOADING
        if verb == ELECT and isinstance(report, Position):
            self.joining.forced = True
        return report, self.joining.problem

    async def until_admitted(self, server: HiddenServer, stamp: Stamp) -> None:
        """Wait until the store starts from this node's data, or other data may replace it."""
        joining, log = self.joining, WaitLog()
        found = await server.position()
        own = self._position = replace(
            self.origin,
            shards=found.shards,
            empty=found.empty,
            starts=found.starts,
            stamp=(stamp.term, stamp.count),
            store=stamp.store,
        )
        with contextlib.closing(Observer(joining.access, joining.peers)) as others:
            while why := await self._step(server, others, own):
                log.waiting(why)
                await asyncio.sleep(ASK_INTERVAL_S)
        self._position = None

    async def _step(self, server: HiddenServer, others: Observer, own: Position) -> str | None:
        """Look at the store once, and return why the port must stay closed, or None."""
        joining = self.joining
        group, choice = await others.observe()
        if group.nodes:
            # An operator's choice must not outlast the writes of a running store.
            joining.forced = False
            joining.problem = about_nodes_without_terms(group) or await _objection(own, group)
            return joining.problem
        joining.problem = None
        survey = await take_survey(self.gates, others, choice, {joining.own: own})
        if survey.obstacle or not (joining.forced or survey.winner == joining.own):
            return survey.advice()
        await self._start_store(server, own, survey)
        return None

    async def _start_store(self, server: HiddenServer, own: Position, survey: Survey) -> None:
        """Record what was compared, and then make this node the furthest.

        A start without a stamp changes no comparison, so a crash between the two writes only
        repeats the first start.
        """
        self._position, by_operator = None, self.joining.forced
        compared = survey.positions.values()
        start_id, now_ms = secrets.token_hex(8), await server.now_ms()
        await server.write_starts(
            own.restarted(start_id, now_ms, compared, by_operator=by_operator)
        )
        term, count = max(each.stamp for each in compared)
        store = own.store or max(each.store for each in compared)
        await self.joining.stamp_first(server, Stamp(term, count, store=store))
        why = "all data nodes are empty" if own.empty else "it has the newest data"
        _log.warning(
            "the store's first term starts from this data node, because %(why)s",
            {"why": "an operator chose it" if by_operator else why},
        )


async def _objection(own: Position, group: Group) -> str | None:
    """Return why a node must keep its data instead of joining a store with terms, or None."""
    if own.empty and not own.store:
        return None
    best = group.nodes[newest(group)]
    if not best.stamp.has_terms:
        return (
            "the data node from which the store's first term starts is not running. Start it; if "
            "its disk is lost, restart all data nodes"
        )
    try:
        (stored,) = checked(await best.link.send(("GET", STARTS)))
    except LinkError as error:
        return f"{best.address} {error}"
    is_same_store = own.store == best.stamp.store
    if own.stamp < best.position and (
        own.empty or accounts_for(parse_starts(stored), own, is_same_store=is_same_store)
    ):
        return None
    return (
        f"this node keeps its data, because {best.address} has terms, but may lack writes that "
        "this node has. If this node's data is obsolete, stop this node and empty its data "
        "folder. Otherwise stop all data nodes, move the folders with terms aside, and start all"
    )
