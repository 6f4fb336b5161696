"""Finds the leader of the highest term, by asking the data nodes themselves.

The Sentinels may name a node that is stale or cut off. This only finds the node: the tick keeps any
other node from confirming a write.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import partial

from ddq.store.connection import Connection, NotSentError, ReplyLostError
from ddq.store.reply_errors import error_code
from ddq.store.schema.keys import TERM
from ddq.store.term import Stamp, awaited, describe_wait, is_majority
from ddq.store.topology.info import info_fields
from ddq.store.topology.node import Node
from ddq.store.topology.query_connection import QueryConnection
from ddq.store.topology.refresh import ANSWER_TIMEOUT_S, GAP_S, ask_all


@dataclass(frozen=True, slots=True)
class TermReport:
    """One data node's stamp and process."""

    stamp: Stamp
    run_id: str
    is_master: bool


async def ask_term(connection: Connection) -> TermReport:
    """Query one node. The connection is left on database 0.

    Raises:
        NotSentError: the node did not respond, or cannot be read now.
    """
    try:
        _, stamp, reply = await QueryConnection(connection).send(
            [("SELECT", 0), ("HGETALL", TERM), ("INFO", "server", "replication")], ANSWER_TIMEOUT_S
        )
    except ReplyLostError as error:
        raise NotSentError(str(error)) from error
    if "BUSY" in {error_code(stamp), error_code(reply)}:
        raise NotSentError("the node is busy with a script")
    info = info_fields(reply)
    # A user that may not run INFO cannot tick either, so the store counts as one without terms.
    found = Stamp.parse(stamp) if info else Stamp()
    return TermReport(found, info.get("run_id", ""), info.get("role") == "master")


@dataclass(slots=True)
class TermSurvey:
    """The reports of the data nodes that responded, and the failures of the other nodes."""

    reports: dict[Node, TermReport] = field(default_factory=dict)
    failures: dict[Node, str] = field(default_factory=dict)

    @property
    def stamp(self) -> Stamp:
        """Return the latest stamp of the store that most nodes belong to."""
        stamps = [report.stamp for report in self.reports.values()]
        stores = [stamp.store for stamp in stamps if stamp.store]
        return max(stamps, key=lambda s: (stores.count(s.store), s.term, s.count), default=Stamp())

    @property
    def leader(self) -> Node | None:
        """Return the leader of that stamp's term, if it responded as a master."""
        run_id = self.stamp.leader
        found = (
            at for at, each in self.reports.items() if each.is_master and each.run_id == run_id
        )
        return next(found, None) if run_id else None

    @property
    def has_majority(self) -> bool:
        """Return whether enough nodes responded to reveal any term that has confirmed a write."""
        return is_majority(self._of_this_store(), self.stamp.members)

    @property
    def awaited(self) -> list[str]:
        """Return the nodes without which no term can start."""
        own = self._of_this_store()
        intact = [at for at, each in own.items() if each.stamp.lists(each.run_id)]
        return awaited(self.stamp.members, own, intact)

    @property
    def newest(self) -> str:
        """Return the responding node that has the most recent data."""
        own = self._of_this_store()

        def recency(at: str) -> tuple[int, int, bool]:
            stamp = own[at].stamp
            return stamp.term, stamp.count, stamp.lists(own[at].run_id)

        return max(own, key=recency, default="IP:PORT")

    def _of_this_store(self) -> dict[str, TermReport]:
        ids = {self.stamp.store, ""}
        return {_address(at): each for at, each in self.reports.items() if each.stamp.store in ids}

    def why_no_leader(self) -> str:
        """Return the message for a survey without a leader."""
        failures = "; ".join(f"{node}: {why}" for node, why in sorted(self.failures.items()))
        cause = "a failover is in progress; if that lasts, `ddq terms status` names the next step"
        if self.awaited:
            cause = describe_wait(self.awaited, self.newest)
        elif not self.reports:
            cause = "no data node responds"
        return f"the store has no leader: {cause}{f' ({failures})' if failures else ''}"


class Terms:
    """What one process knows of a store's terms.

    Attributes:
        stamp: the stamp that was last read; None before the first.
        awaited: the nodes that the store waited for when that was last known.
        newest: the node with the most recent data at that time.
    """

    def __init__(self, connect: Callable[[Node], Connection]) -> None:
        self._connect = connect
        self.stamp: Stamp | None = None
        self.awaited: list[str] = []
        self.newest = "IP:PORT"

    @property
    def wait(self) -> str:
        """Return a message that names the awaited nodes, or an empty string."""
        return describe_wait(self.awaited, self.newest) if self.awaited else ""

    def with_wait(self, message: str) -> str:
        """Return an error's message, extended by the awaited nodes if it lacks them."""
        return message if self.wait in message else f"{message}; {self.wait}"

    @property
    def is_on(self) -> bool:
        """Return whether the store uses terms."""
        return self.stamp is not None and self.stamp.has_terms

    @property
    def members(self) -> set[Node]:
        """Return the data nodes of the last known term."""
        addresses = (each.rpartition(":") for each in (self.stamp.members if self.stamp else ()))
        return {Node(host, int(port)) for host, _, port in addresses if port.isdecimal()}

    async def survey(self, nodes: Collection[Node], enough_count: int) -> TermSurvey:
        """Query each node once; see ``ask_all``."""
        answers = await ask_all({node: partial(self._ask, node) for node in nodes}, enough_count)
        return TermSurvey(answers.given, answers.failures)

    async def find_awaited(self) -> list[str]:
        """Query all members, and return the nodes without which no term can start."""
        members = self.members
        survey = await self.survey(members, len(members))
        self._note_wait(survey)
        return survey.awaited

    def _note_wait(self, survey: TermSurvey) -> None:
        self.awaited, self.newest = survey.awaited if self.is_on else [], survey.newest

    async def _ask(self, node: Node) -> TermReport:
        connection = self._connect(node)
        try:
            return await ask_term(connection)
        finally:
            await connection.close()

    async def find_leader(self, named: Collection[Node]) -> TermSurvey:
        """Query the members and these nodes until a majority shows the leader, or a timeout."""
        nodes = {*self.members, *named}
        survey = TermSurvey(failures=dict.fromkeys(nodes, "no answer in time"))
        is_found = asyncio.Event()

        async def poll(node: Node) -> None:
            connection = self._connect(node)
            try:
                while not is_found.is_set():
                    try:
                        survey.reports[node] = await ask_term(connection)
                        survey.failures.pop(node, None)
                    except NotSentError as error:
                        survey.failures[node] = str(error)
                        survey.reports.pop(node, None)
                    if survey.leader and survey.has_majority:
                        is_found.set()
                    await asyncio.sleep(GAP_S)
            finally:
                await connection.close()

        polls = [asyncio.create_task(poll(node), name=f"ddq term of {node}") for node in nodes]
        try:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(is_found.wait(), ANSWER_TIMEOUT_S)
        finally:
            is_found.set()
            for task in polls:
                task.cancel()
            await asyncio.gather(*polls, return_exceptions=True)
        # An empty replica says nothing about the store.
        if any(each.stamp.store or each.is_master for each in survey.reports.values()):
            self.stamp = survey.stamp
        # A leader ends the survey early, so a node that it lacks may only have responded late.
        if not (self.is_on and survey.leader and survey.awaited):
            self._note_wait(survey)
        return survey


def _address(node: Node) -> str:
    return f"{node.host}:{node.port}"
