"""An operator's side of a first start: surveys the waiting nodes, and elects one of them."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import replace

from ddq.node.first_start.survey import Survey, take_survey
from ddq.node.guard.joining import about_nodes_without_terms
from ddq.node.guard.membership import Group
from ddq.node.guard.observer import Observer
from ddq.node.guard.requests import TermsError
from ddq.node.peers import ELECT, STUCK, Gates
from ddq.node.position import State
from ddq.node.reasons import ASK_INTERVAL_S

_OPEN_TIMEOUT_S = 20.0


async def survey(gates: Gates, observer: Observer) -> Survey:
    """Query the Sentinels and all data nodes once."""
    with contextlib.closing(observer):
        group, choice = await observer.observe()
        found = await take_survey(gates, observer, choice)
    return replace(found, problem=about_nodes_without_terms(group))


async def closed_nodes(gates: Gates, group: Group) -> list[str]:
    """Return a sentence for each member that needs an operator before it opens its port."""
    missing = sorted(group.members.keys() - group.nodes.keys())
    replies = zip(missing, await asyncio.gather(*map(gates.query, missing)), strict=True)
    return [f"{at} {cause}." for at, (_, cause) in replies if cause and cause.startswith(STUCK)]


async def check_election(gates: Gates, observer: Observer, node: str) -> None:
    """Raise TermsError if an operator may not elect this node."""
    if objection := (await survey(gates, observer)).objection(node):
        raise TermsError(objection)


async def elect(gates: Gates, observer: Observer, node: str) -> None:
    """Start the store from a waiting node. Writes that only other nodes have are lost.

    Raises:
        TermsError: see ``check_election``; or the node did not open its port.
    """
    await check_election(gates, observer, node)
    report, cause = await gates.query(node, ELECT)
    if isinstance(report, State):
        raise TermsError(f"cannot start the store from {node}, which is no longer waiting")
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_OPEN_TIMEOUT_S):
            while report is not State.RUNNING:
                await asyncio.sleep(ASK_INTERVAL_S)
                report, cause = await gates.query(node)
            return
    raise TermsError(f"{node} {cause or f'{STUCK}; its log says why'}")
