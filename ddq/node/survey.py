"""The reports of all data nodes, and what an operator can do about them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from ddq.errors import Unavailable
from ddq.node import peers
from ddq.node.cold_start import Elect, Position, Report, State, decide_cold_start, newest
from ddq.node.decision import named_master
from ddq.node.sentinels import Sentinels


@dataclass(frozen=True, slots=True)
class Survey:
    """The master that the Sentinels name, and the report of each data node, by ip:port."""

    master: str
    reports: Mapping[str, Report]

    def _in_state(self, state: State) -> str:
        return ", ".join(node for node, report in self.reports.items() if report is state)

    @property
    def _positions(self) -> dict[str, Position]:
        return {node: each for node, each in self.reports.items() if isinstance(each, Position)}

    def _obstacle(self) -> str | None:
        """Return why no node can be elected now, or None."""
        if self.reports[self.master] is State.RUNNING:
            return "The master is running; waiting nodes open their ports once they are in sync."
        if running := self._in_state(State.RUNNING):
            return (
                f"The Sentinels can elect {running}. If they do not within twice their "
                "failover-timeout, restart the running nodes, so that all nodes compare their data."
            )
        if denied := self._in_state(State.DENIED):
            return f"Set DDQ_NODE_PASSWORD to the password of {denied}."
        if loading := self._in_state(State.LOADING):
            return f"Wait until the data of {loading} is loaded."
        return None

    def advice(self) -> str:
        """Return the next step for an operator."""
        if obstacle := self._obstacle():
            return obstacle
        choice = decide_cold_start(self.reports, master=self.master)
        if isinstance(choice, Elect):
            return f"{choice.node} has the newest data; the store restarts from it automatically."
        missing = self._in_state(State.UNREACHABLE)
        if not self._positions:
            return f"Start {missing}."
        best = newest(self._positions, master=self.master)
        command = f"`ddq cold-start elect {best or 'IP:PORT'}`"
        pick = "" if best else " ddq cannot tell which waiting node has the newest data."
        if missing:
            return (
                f"Start {missing}. If that is impossible, run {command}; writes that only "
                f"unreachable nodes have are lost.{pick}"
            )
        return f"The store stays down: {choice.why}. Copy the data folders, then run {command}."

    def objection(self, node: str) -> str | None:
        """Return why an operator may not elect this node, or None."""
        if obstacle := self._obstacle():
            return f"no node was elected. {obstacle}"
        positions = self._positions
        if node not in positions:
            return f"{node} is not a waiting data node; waiting: {', '.join(positions) or 'none'}"
        best = newest(positions, master=self.master)
        if best and not (
            positions[node].covers(positions[best]) and positions[best].covers(positions[node])
        ):
            return (
                f"{best} has newer data than {node}; elect {best}, or stop it to discard its data"
            )
        return None


async def take_survey(sentinels: Sentinels, password: str | None) -> Survey:
    """Query the Sentinels, and then every data node that they know.

    Raises:
        Unavailable: no majority of the Sentinels names a master.
    """
    views, silent = await sentinels.views()
    master = named_master(views, sentinels_count=len(sentinels.addresses))
    replicas = await sentinels.replicas()
    if master is None or replicas is None:
        problem = "no majority of the Sentinels names a master and its replicas"
        raise Unavailable("; ".join([problem, *silent, "start the Sentinels first"]))
    return Survey(master, await peers.query_all({master, *replicas}, password))
