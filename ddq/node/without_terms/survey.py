"""Collects the reports of all data nodes, and derives advice for an operator from them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace

from ddq.errors import Unavailable
from ddq.node import peers as protocol
from ddq.node.causes import REFUSED, SILENT
from ddq.node.decision import SentinelAnswer, Wait, name_a_replica, named_master, remember_nothing
from ddq.node.local.config import Login
from ddq.node.local.tls import Tls
from ddq.node.position import Position, Report, State
from ddq.node.promotion import Exclusion
from ddq.node.sentinels import Sentinels
from ddq.node.without_terms.cold_start import Elect, decide_cold_start, newest
from ddq.node.without_terms.survivors import read_survivor

COMPARE_HINT = "stop all data nodes, then start them (with --peers) to compare their data"
_PEERS_HINT = " If a data node is not shown, give this command --peers."


@dataclass(frozen=True, slots=True)
class Survey:
    """The state of a store, as a waiting node or an operator sees it.

    Attributes:
        master: the node that a majority of the Sentinels reports as master.
        reports: the report of each known data node, by ip:port.
        views: the Sentinels' responses. If empty, the Sentinels are assumed to remember the
            replicas and the last election.
        peers: the ``--peers`` of the node or command that takes the survey.
        silent: an error text for each Sentinel that did not respond.
        causes: what is wrong with a node that reports no position, as the rest of a sentence that
            begins with its address. A node that is simply not started has no entry.
        survivors: the positions of the ``stranded`` nodes that could be read; see survivors.py.
    """

    master: str
    reports: Mapping[str, Report]
    views: Sequence[SentinelAnswer] = ()
    peers: Collection[str] = ()
    silent: Sequence[str] = ()
    causes: Mapping[str, str] = field(default_factory=dict)
    survivors: Mapping[str, Position] = field(default_factory=dict)

    def _in_state(self, state: State) -> str:
        return ", ".join(node for node, report in self.reports.items() if report is state)

    @property
    def positions(self) -> dict[str, Position]:
        """Return the positions of the waiting nodes, by ip:port."""
        return {node: each for node, each in self.reports.items() if isinstance(each, Position)}

    @property
    def listed(self) -> set[str]:
        """Return the data nodes that are in the ``--peers`` of any waiting node."""
        return set().union(*(position.peers for position in self.positions.values()))

    @property
    def knows_the_group(self) -> bool:
        """Return whether the data nodes are listed, by a waiting node's --peers or a Sentinel."""
        return bool(self.listed) or not self.views or any(v.replicas_count for v in self.views)

    @property
    def looks_new(self) -> bool:
        """Return whether the Sentinels know of no replica and no failover."""
        return bool(self.views) and remember_nothing(self.views)

    @property
    def _elected(self) -> bool:
        return not self.views or any(v.config_epoch for v in self.views if v.master == self.master)

    @property
    def _min_replicas_count(self) -> int:
        return max((each.min_replicas_count for each in self.positions.values()), default=0)

    def newest(self) -> str | None:
        """Return the waiting node with the newest data; None if that cannot be determined."""
        return newest(self.positions, master=self.master, elected=self._elected)

    def choice(self) -> Elect | Wait:
        """Return the node that restarts the store without an operator, or why there is none."""
        choice = decide_cold_start(
            self.reports,
            master=self.master,
            min_replicas_count=self._min_replicas_count,
            peers=self.listed,
            elected=self._elected,
        )
        if isinstance(choice, Elect) and self._may_be_incomplete():
            return Wait("the Sentinels know no replica, and not all data nodes may have reported")
        return choice

    def _may_be_incomplete(self) -> bool:
        return not self.knows_the_group and len(self.reports) <= max(
            1, 2 * self._min_replicas_count
        )

    def _obstacle(self) -> str | None:
        """Return why no node can be elected now, or None."""
        if self.running:
            return self._about_running()
        if denied := self._in_state(State.DENIED):
            return f"Set DDQ_NODE_PASSWORD to the password of {denied}."
        if loading := self._in_state(State.LOADING):
            return f"Wait until the data of {loading} is loaded."
        return None

    @property
    def running(self) -> set[str]:
        """Return the nodes whose servers have opened their ports."""
        return {node for node, report in self.reports.items() if report is State.RUNNING}

    @property
    def strays(self) -> set[str]:
        """Return the running nodes that no Sentinel knows."""
        known = {node for view in self.views for node in view.replicas or ()}
        return self.running - known - {self.master} if self.views else set()

    def _exclusions(self, node: str) -> set[Exclusion | None]:
        return {view.excluded.get(node) for view in self.views if node in (view.replicas or ())}

    @property
    def stranded(self) -> set[str]:
        """Return the running nodes if all of them lost the master too long ago to be promoted."""
        # A Sentinel that did not respond may have seen the master fail early enough.
        if self.silent or any(view.master != self.master for view in self.views):
            return set()
        is_final = all(self._exclusions(node) == {Exclusion.LINK_DOWN} for node in self.running)
        return self.running if is_final else set()

    def with_survivors(self) -> Survey:
        """Return the survey in which the survivors count as waiting nodes."""
        return replace(self, reports={**self.reports, **self.survivors}, survivors={})

    def why_no_election(self) -> str | None:
        """Return why the Sentinels promote none of the running replicas that they know, or None."""
        found = {node: self._exclusions(node) for node in sorted(self.running - self.strays)}
        if not found or not self.views or self.master in found:
            return None
        if not any(view.has_quorum for view in self.views):
            return f"{', '.join(found)}, because too few of them reach each other for a quorum"
        if any(None in reasons for reasons in found.values()):
            return None
        return "; nor ".join(
            f"{node}, because {' or '.join(each.value for each in Exclusion if each in reasons)}"
            for node, reasons in found.items()
        )

    def _about_unelectable(self, patience: str) -> str:
        if problem := self._problem():
            return problem
        if isinstance(choice := self.with_survivors().choice(), Elect):
            return (
                f"{choice.node} has the newest data. If the store has not restarted from it "
                f"{patience}"
            )
        missing = [self._in_state(State.UNREACHABLE), "every Sentinel" if self.silent else ""]
        start = f"Start {' and '.join(filter(None, missing))}. " if any(missing) else ""
        return f"{start}If the store stays down, {COMPARE_HINT}."

    def _about_running(self) -> str:
        patience = f"after twice their failover-timeout, {COMPARE_HINT}."
        shortcut = " If one node runs as master, new Sentinel files that monitor it are enough."
        if why := self.why_no_election():
            return f"The Sentinels cannot elect {why}. {self._about_unelectable(patience)}"
        if self.master not in self.running and (electable := self.running - self.strays):
            return (
                f"The Sentinels can elect {', '.join(sorted(electable))}. If they have not "
                f"{patience}"
            )
        if self.master in self.running and name_a_replica(self.views, self.master):
            problem = f"{self.master} runs as a replica. If the Sentinels still name it"
            return f"{problem} {patience}{shortcut}"
        if reported := self._problem() or self._password_mismatch():
            return reported
        if self.strays:
            strays = ", ".join(sorted(self.strays))
            return (
                f"The Sentinels do not know the running {strays}. If they still do not {patience}"
            )
        return (
            "The master is running; waiting nodes open their ports once they are in sync."
            f"{'' if self.peers else _PEERS_HINT}"
        )

    def _password_mismatch(self) -> str | None:
        if denied := self._in_state(State.DENIED):
            return (
                f"The password is rejected by {denied}. Give every node and `ddq cold-start` the "
                "master's DDQ_NODE_PASSWORD, and restart the nodes that had another."
            )
        return None

    def _problem(self) -> str | None:
        problems = (f"{node}: {at.problem}." for node, at in self.positions.items() if at.problem)
        return next(problems, None)

    def advice(self) -> str:
        """Return the known faults, followed by the next step for an operator."""
        return " ".join([*(f"{fault}." for fault in self.faults()), self._next_step()])

    def faults(self) -> list[str]:
        """Describe the failed connections, and the entries of --peers that may be out of date."""
        faults = [f"{node} {cause}" for node, cause in sorted(self.causes.items())]
        known = {node for view in self.views for node in view.replicas or ()}
        for node, report in self.reports.items():
            if not known or report is not State.UNREACHABLE or node in {*known, self.master}:
                continue
            listing = ", ".join(name for name, at in self.positions.items() if node in at.peers)
            if listing or node in self.peers:
                where = f"of {listing}, followed by a restart" if listing else "of every node"
                faults.append(
                    f"{node} is unreachable and unknown to the Sentinels, but a cold start waits "
                    f"for it; if it was replaced, correct the --peers {where}"
                )
        return faults

    def _next_step(self) -> str:
        if obstacle := self._obstacle() or self._problem():
            return obstacle
        missing, positions = self._in_state(State.UNREACHABLE), self.positions
        has_data = not all(position.empty for position in positions.values())
        if not positions:
            return f"Start {missing}.{'' if self.peers else _PEERS_HINT}"
        if self.looks_new and not has_data and not missing:
            return (
                f"No known data node has data. For a new store, start {self.master} with "
                "--bootstrap. Otherwise start the nodes that have the data, all with --peers."
            )
        choice = self.choice()
        if isinstance(choice, Elect):
            return f"{choice.node} has the newest data; the store restarts from it automatically."
        return self._how_to_elect(choice, has_data=has_data)

    def _how_to_elect(self, choice: Wait, *, has_data: bool) -> str:
        best = self.newest() if has_data else None
        command = f"`ddq cold-start elect {best or 'IP:PORT'}`"
        pick = ""
        if not has_data:
            pick = " No waiting node has data, so the store would be empty."
        elif not best:
            pick = " ddq cannot tell which waiting node has the newest data."
        if missing := self._in_state(State.UNREACHABLE):
            return (
                f"Start {missing}. If a node exits again, its log says why. If it cannot be "
                f"started, run {command}; writes that only unreachable nodes have are lost.{pick}"
            )
        if self._may_be_incomplete():
            return (
                "The Sentinels know no replica. Start every data node with --peers. If there is no "
                f"other node, run {command}; writes that only other nodes have are lost.{pick}"
            )
        return (
            f"The store stays down: {choice.why}. Copy the data folders, then run {command}; "
            "writes that only other nodes have are lost."
        )

    def objection(self, node: str) -> str | None:
        """Return why an operator may not elect this node, or None."""
        if obstacle := self._obstacle():
            return f"no node was elected. {obstacle}"
        positions = self.positions
        if node not in positions:
            return f"{node} is not a waiting data node; waiting: {', '.join(positions) or 'none'}"
        best = self.newest()
        if best and not (
            positions[node].covers(positions[best]) and positions[best].covers(positions[node])
        ):
            return (
                f"{best} has newer data than {node}; elect {best}, or stop it to discard its data"
            )
        if positions[node].empty and not all(each.empty for each in positions.values()):
            return f"{node} is empty; elect a node that has data, or stop those to discard it"
        return None


def unqueried(
    views: Sequence[SentinelAnswer], peers: Collection[str], reports: Mapping[str, Report]
) -> set[str]:
    """Return the data nodes that a Sentinel, ``peers`` or a report lists, but have no report."""
    nodes = set(peers)
    for view in views:
        nodes.update([view.master, *(view.replicas or ())])
    for report in reports.values():
        if isinstance(report, Position):
            nodes.update(report.peers, report.heard)
    return nodes - reports.keys()


async def collect(
    sentinels: Sentinels,
    query_all: Callable[[set[str], dict[str, str]], Awaitable[Mapping[str, Report]]],
    peers: Collection[str],
    logins: Sequence[Login],
    tls: Tls | None,
) -> Survey:
    """Query the Sentinels, and then every data node that they, ``peers`` or other nodes list.

    Args:
        query_all: returns the reports of some nodes, and adds to ``Survey.causes``.
        logins, tls: the means to read a running node's data.

    Raises:
        Unavailable: no majority of the Sentinels agrees on a master.
    """
    views, silent = await sentinels.views(detailed=True)
    master = named_master(views, sentinels_count=len(sentinels.addresses))
    if master is None:
        problem = "no majority of the Sentinels names a master and its replicas"
        parts = [problem, *silent]
        if not silent:
            parts.append("give them new files that all monitor the same data node")
        elif any(REFUSED in each or SILENT in each for each in silent):
            parts.append("start the Sentinels first")
        raise Unavailable("; ".join(parts))
    causes: dict[str, str] = {}
    reports: dict[str, Report] = {}
    while nodes := unqueried(views, peers, reports):
        reports |= await query_all(nodes, causes)
    survey = Survey(master, dict(sorted(reports.items())), views, peers, silent)
    survivors = {}
    for node in survey.stranded:
        if isinstance(found := await read_survivor(node, logins, tls), Position):
            survivors[node] = found
        else:
            causes[node] = f"is not compared: {found}"
    return replace(survey, causes=causes, survivors=survivors)


async def take_survey(
    sentinels: Sentinels,
    password: str | None,
    *,
    peers: Collection[str] = (),
    tls: Tls | None = None,
    logins: Sequence[Login] | None = None,
) -> Survey:
    """Query the Sentinels and all data nodes, for the ``ddq cold-start`` commands.

    Args:
        logins: the users that may read a running node's data; by default the default user.

    Raises:
        Unavailable: no majority of the Sentinels agrees on a master.
    """
    return await collect(
        sentinels,
        lambda nodes, causes: protocol.query_all(nodes, password, tls, causes),
        peers,
        logins or [(None, password)],
        tls,
    )
