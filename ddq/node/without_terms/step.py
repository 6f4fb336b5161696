"""Decides the next step of a node whose port is still closed. Uses no I/O and no clock.

The *named master* is the node that a majority of the Sentinels reports as master. position.py
explains positions and starts, and ADR 013 gives the reasons for each rule.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from ddq.node.decision import Wait
from ddq.node.position import Position, last_id
from ddq.node.without_terms.cold_start import STATUS_HINT, Elect
from ddq.node.without_terms.survey import COMPARE_HINT, Survey


class Route(Enum):
    """How the node that was chosen to restart the store becomes master."""

    NAMED = auto()
    """The Sentinels already report the node as master."""
    ELECTION = auto()
    """The node opens its port as the only running replica, so the Sentinels promote it."""
    RECONFIGURE = auto()
    """The Sentinels cannot promote the node, so it reconfigures them to monitor it as master."""


@dataclass(frozen=True, slots=True)
class Restart:
    """Restart the store from this node's data. ``why`` is the reason, for the log."""

    why: str
    route: Route = Route.NAMED
    by_operator: bool = False


@dataclass(frozen=True, slots=True)
class MakeElectable:
    """Let the Sentinels promote this survivor (see survivors.py), which has the newest data."""

    node: str


def objection_to_master(own: Position, master: Position, name: str, *, elected: bool) -> str | None:
    """Return why a node must keep its data instead of replicating from the master, or None.

    Args:
        name: the master's ip:port.
        elected: whether the Sentinels remember electing that master.
    """
    if own.empty:
        return None
    if last_id(master.starts) in {last_id(own.starts), own.reach.history}:
        # Both have the same history. A master that is behind is then legitimate only if the
        # Sentinels elected it.
        if elected or master.covers(own):
            return None
    elif any(start.supersedes(own) for start in master.starts):
        return None
    return (
        f"this node keeps its data, because the master {name} lacks writes that this node has, and "
        f"was not elected after it. To recover them, {COMPARE_HINT}. To discard them, stop this "
        "node and empty its data folder"
    )


def next_step(
    survey: Survey,
    own: str,
    *,
    sentinels_count: int,
    bootstrap: bool = False,
    listened: bool = True,
    elected_by_operator: bool = False,
) -> Restart | MakeElectable | Wait:
    """Return whether a waiting node restarts the store or keeps waiting, while no master runs.

    Args:
        own: this node's ip:port.
        bootstrap: whether this node may start a new store.
        listened: whether this node has waited long enough for unlisted nodes to contact it.
        elected_by_operator: whether ``ddq cold-start elect`` chose this node.
    """
    position, reports = survey.reports[own], survey.reports
    if survey.running:
        return _beside_running(survey, own, sentinels_count)
    if not isinstance(position, Position):
        return Wait("it is loading its data")
    route = route_to_master(survey, own, sentinels_count)
    if elected_by_operator:
        return Restart("an operator chose it", route, by_operator=True)
    if not survey.knows_the_group and not listened:
        return Wait("the Sentinels know no replica; listening for other data nodes")
    choice = survey.choice()
    if bootstrap and survey.looks_new and survey.master == own:
        # A new or restored store may start with only some of its nodes, unless --peers lists more.
        # That is unsafe if this node has served writes before: those needed a replica, which may
        # have newer data by now.
        had_replicas = position.ran_here and position.calls_count and position.min_replicas_count
        is_first = not had_replicas and survey.positions == reports and survey.newest() == own
        if is_first or choice == Elect(own):
            return Restart("--bootstrap of a new cluster", route)
    elif survey.looks_new and all(each.empty for each in survey.positions.values()):
        choice = Wait(f"a new store needs --bootstrap on {survey.master}")
    if choice != Elect(own):
        why = f"{choice.node} has the newest data" if isinstance(choice, Elect) else choice.why
        return _waiting(survey, own, why)
    return Restart("it has the newest data", route)


def route_to_master(survey: Survey, own: str, sentinels_count: int) -> Route:
    """Return how the node at ``own`` becomes master, once it is chosen."""
    views = survey.views
    if survey.master == own:
        # Check the newest epoch (failover number) too: a single Sentinel with a newer epoch would
        # make the others switch to its master.
        latest = max(views, key=lambda view: (view.config_epoch, view.master == own))
        return Route.NAMED if latest.master == own else Route.RECONFIGURE
    electors = [view for view in views if view.has_quorum and own in (view.replicas or ())]
    return Route.ELECTION if len(electors) > sentinels_count // 2 else Route.RECONFIGURE


def _beside_running(
    survey: Survey, own: str, sentinels_count: int
) -> Restart | MakeElectable | Wait:
    """Leave the election to the Sentinels, unless every running node is a survivor."""
    why, compared = _running(survey), survey.with_survivors()
    choice = compared.choice()
    if isinstance(choice, Wait):
        return _waiting(survey, own, why)
    # Only one node acts on a survivor. A second node could demote it just after its promotion.
    if choice.node in survey.survivors and own == min(survey.positions):
        return MakeElectable(choice.node)
    route = route_to_master(survey, own, sentinels_count)
    # Reconfigured Sentinels would forget the survivors, and never give them the new master.
    if choice.node == own and route is not Route.RECONFIGURE:
        return Restart("it has the newest data", route)
    return _waiting(survey, own, f"{why}; {choice.node} has the newest data")


def _running(survey: Survey) -> str:
    if why := survey.why_no_election():
        return f"they cannot elect {why}"
    if electable := survey.running - survey.strays:
        return f"the Sentinels can elect {', '.join(sorted(electable))}"
    if any(survey.master in (view.replicas or ()) for view in survey.views):
        return "a Sentinel has switched to another master"
    return f"they do not know the running {', '.join(sorted(survey.strays))}"


def _waiting(survey: Survey, own: str, why: str) -> Wait:
    master = survey.master
    named = "still name this node" if master == own else f"name {master}, which is down,"
    alone = "; if this node has the only data, start it once with --force-master"
    faults = "".join(f"; {fault}" for fault in survey.faults())
    return Wait(
        f"the Sentinels {named} as master; {why}; {STATUS_HINT}"
        f"{alone if len(survey.reports) == 1 else ''}{faults}"
    )
