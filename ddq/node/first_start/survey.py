"""Collects the reports of all data nodes, and decides from whose data the store starts."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field

from ddq.node.first_start.comparison import newest
from ddq.node.guard.choice import Choice
from ddq.node.guard.observer import Observer
from ddq.node.peers import Gates
from ddq.node.position import Position, Report, State

_UNLISTED = "is not in --peers; list it, or stop it, or make the Sentinels forget it"


@dataclass(frozen=True, slots=True)
class Survey:
    """A store in which no node with terms is running, as a waiting node or an operator sees it.

    Attributes:
        master: the node that the Sentinels report as master; None unless most of them respond.
        reports: the report of each data node, by ip:port.
        elected: see ``newest``.
        causes: what is wrong with a node or a Sentinel, as the rest of a sentence about it.
        problem: why the running nodes allow no first term, and what to do, if that is known.
    """

    master: str | None
    reports: Mapping[str, Report]
    elected: bool = True
    causes: Mapping[str, str] = field(default_factory=dict)
    problem: str | None = None

    @property
    def positions(self) -> dict[str, Position]:
        """Return the positions of the waiting nodes, by ip:port."""
        return {node: each for node, each in self.reports.items() if isinstance(each, Position)}

    def _in_state(self, state: State) -> str:
        return ", ".join(node for node, report in self.reports.items() if report is state)

    def _newest(self) -> str | None:
        return newest(self.positions, master=self.master or "", elected=self.elected)

    @property
    def obstacle(self) -> str | None:
        """Return why not even an operator can start the store now, or None."""
        if running := self._in_state(State.RUNNING):
            return f"No first term can start, because {self.problem or f'{running} is running'}."
        if denied := self._in_state(State.DENIED):
            return f"Give all nodes and this command the DDQ_NODE_PASSWORD of {denied}."
        if loading := self._in_state(State.LOADING):
            return f"Wait until the data of {loading} is loaded."
        return None

    @property
    def winner(self) -> str | None:
        """Return the node whose data starts the store without an operator, or None."""
        return None if self.obstacle or self._doubt() else self._newest()

    def _doubt(self) -> str | None:
        """Return why the newest waiting node may lack confirmed writes, and what to do; or None."""
        positions, best = self.positions, self._newest()
        missing = self._in_state(State.UNREACHABLE)
        empty_count = sum(position.empty for position in positions.values())
        elect = f"run `ddq cold-start elect {best or 'IP:PORT'}`"
        loss = "writes that only other nodes have are lost"
        if not positions:
            doubt = f"Start {missing or 'the data nodes'}."
        elif self.master is None:
            doubt = "Most Sentinels cannot be queried; start them, or correct their settings."
        elif missing:
            # A majority is not enough: a truncated file looks like that of a stale node.
            if empty_count == len(positions):
                loss = "no waiting node has data, so the store would be empty"
            doubt = (
                f"The newest data may be on {missing}. Start {missing}. If a node exits again, its "
                f"log says why. If it cannot be started, {elect}; {loss}."
            )
        elif others := [at for at, each in positions.items() if {*each.peers} != {*positions}]:
            doubt = (
                f"The --peers of {', '.join(others)} are not {','.join(positions)}. Restart the "
                "nodes with the same --peers, and stop any other replica."
            )
        elif best is None:
            doubt = f"The nodes' data has diverged. Copy the data folders, then {elect}; {loss}."
        elif empty_count == len(positions) and not any(at.bootstrap for at in positions.values()):
            doubt = (
                "All data nodes are empty. Check that their disks are mounted. For a new store, "
                f"restart {best} with --bootstrap."
            )
        elif best != self.master and len(positions) // 2 < empty_count < len(positions):
            doubt = (
                "Most data nodes are empty. Check that their disks are mounted. If that data is "
                f"lost, {elect}; {loss}."
            )
        else:
            doubt = None
        return doubt

    def advice(self) -> str:
        """Return the known faults, followed by the next step for an operator."""
        faults = [f"{name} {cause}." for name, cause in sorted(self.causes.items())]
        step = self.obstacle or self._doubt()
        automatic = f"{self._newest()} has the newest data; the store starts from it automatically."
        return " ".join([*faults, step or automatic])

    def objection(self, node: str) -> str | None:
        """Return why an operator may not elect this node, or None."""
        if self.obstacle:
            return f"no node was elected. {self.advice()}"
        positions, best = self.positions, self._newest()
        if node not in positions:
            return f"{node} is not a waiting data node; waiting: {', '.join(positions) or 'none'}"
        if best and not (
            positions[node].covers(positions[best]) and positions[best].covers(positions[node])
        ):
            return (
                f"{best} has newer data than {node}; elect {best}, or stop it to discard its data"
            )
        if positions[node].empty and not all(each.empty for each in positions.values()):
            return f"{node} is empty; elect a node that has data, or stop those to discard it"
        return None


def named_master(observer: Observer, choice: Choice) -> str | None:
    """Return the master of the observer's last observation, if most Sentinels have responded."""
    is_known = 2 * len(observer.sentinels.failures) < len(observer.access.sentinels.addresses)
    return choice.named if is_known else None


async def take_survey(
    gates: Gates, observer: Observer, choice: Choice, own: Mapping[str, Position] | None = None
) -> Survey:
    """Query every data node that the Sentinels or any node's ``--peers`` list.

    Args:
        choice: from the observer's last observation.
        own: the position of the querying node, by its address.
    """
    reports: dict[str, Report] = dict(own or {})
    causes: dict[str, str | None] = {
        f"Sentinel {at}": why for at, why in observer.sentinels.failures.items()
    }
    listed, remembered = set(observer.peers), {*choice.replicas, *filter(None, [choice.named])}
    while nodes := sorted((listed | remembered) - reports.keys()):
        replies = await asyncio.gather(*map(gates.query, nodes))
        for node, (report, cause) in zip(nodes, replies, strict=True):
            reports[node] = report
            if isinstance(report, Position):
                listed.update(report.peers)
            if report is State.RUNNING:
                unlisted = _UNLISTED if listed and node not in listed else None
                causes[node] = observer.nodes.failures.get(node) or unlisted
            else:
                causes[node] = cause
    # The Sentinels remember a replaced node or a temporary replica until SENTINEL RESET.
    gone = {at for at in remembered - listed if listed and reports[at] is State.UNREACHABLE}
    return Survey(
        master=named_master(observer, choice),
        reports={at: reports[at] for at in sorted(reports.keys() - gone)},
        elected=bool(choice.epoch),
        causes={name: cause for name, cause in causes.items() if cause and name not in gone},
    )
