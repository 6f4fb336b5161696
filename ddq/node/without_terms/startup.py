"""Brings a starting data node to its role while its port is still closed.

This module queries the Sentinels and the other nodes, and carries out the decisions of step.py. The
*named master* is the node that a majority of the Sentinels reports as master.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import shutil
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NoReturn

import redis.exceptions

from ddq.errors import Unavailable
from ddq.node import peers as protocol
from ddq.node.decision import (
    Follow,
    Lead,
    SentinelAnswer,
    Wait,
    decide,
    name_a_replica,
    named_master,
)
from ddq.node.local.config import Directives
from ddq.node.local.contents import databases, read_master
from ddq.node.local.hidden import HiddenServer, has_synchronized, is_rewriting
from ddq.node.local.sync_watch import DiskWatch, login_problem
from ddq.node.local.tls import Tls
from ddq.node.position import Position, Report, State
from ddq.node.reasons import ASK_INTERVAL_S, WaitLog
from ddq.node.sentinels import Sentinels
from ddq.node.verify import verify_addresses, verify_server
from ddq.node.without_terms.cold_start import STATUS_HINT
from ddq.node.without_terms.step import (
    MakeElectable,
    Restart,
    Route,
    next_step,
    objection_to_master,
)
from ddq.node.without_terms.survey import Survey, collect
from ddq.node.without_terms.survivors import make_electable

POLL_INTERVAL_S = 0.02
LISTEN_S = 3.0
"""How long to wait for other nodes, or Sentinels, to make contact.

A running replica contacts its master every second, and a Sentinel its peers every two seconds.
"""

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class Startup:
    """The state of one start of a data node. ``Gate`` describes the attributes."""

    own: str
    origin: Position
    sentinels: Sentinels
    directives: Directives
    server: HiddenServer
    peers: Sequence[str]
    tls: Tls | None
    bootstrap: bool
    forced: Lead | None
    _position: Position | None = None
    _following: str | None = None
    _elected_by_operator: bool = False
    _heard: set[str] = field(default_factory=set)
    # When this node began to listen for peers; None if --peers or a Sentinel lists the other nodes.
    _listening_since_s: float | None = None
    # Since when this node has been chosen to restart the store although the Sentinels cannot elect
    # it.
    _unelectable_since_s: float | None = None
    # A master that this node must not replicate from, and the reason. It is remembered because the
    # master's later writes would raise its counters without restoring the missing data.
    _rejected: tuple[str, str] | None = None
    _problem: str | None = None
    _is_verified: bool = False
    _address_check: asyncio.Task[None] | None = None
    _disk: DiskWatch = field(default_factory=DiskWatch)
    # When this node began to replicate, or last checked that the master accepts its login.
    _login_checked_s: float | None = None

    @property
    def problem(self) -> str | None:
        """Return why this node cannot continue without an operator, or None."""
        return (self._disk.problem if self._following else None) or self._problem

    @property
    def is_listening(self) -> bool:
        """Return whether this node discovers its peers from their incoming connections."""
        return self._listening_since_s is not None

    @property
    def is_empty(self) -> bool:
        """Return whether the server has loaded its data, and has found none."""
        return self._position is not None and self._position.empty

    def may_discard(self) -> bool:
        """Return whether this node has no data, or has found that the master's data replaces it."""
        return self.is_empty or self._following is not None

    def hear(self, node: str) -> None:
        """Record a node that has contacted this node."""
        self._heard.add(node)

    async def until_synchronized(self) -> Follow:
        """Wait until the server has synchronized with a master and written the data to disk."""
        while True:
            master = self._following
            info = await self.server.info() if master else None
            if info:
                self._disk.sample(info, shutil.disk_usage(".").free)
            in_sync = info and has_synchronized(info) and not is_rewriting(info)
            if master and in_sync and master == self._following:
                _log.info(
                    "this data node is in sync with %(master)s; opening the port to clients and "
                    "Sentinels",
                    {"master": master},
                )
                return Follow(master)
            await asyncio.sleep(POLL_INTERVAL_S)

    async def until_chosen(self) -> Follow | Lead:
        """Replicate from the named master. Return only if the store restarts from this node."""
        log = WaitLog()
        while True:
            try:
                step = await self._step() if await self._read_position() else None
            except redis.exceptions.AuthenticationError:
                raise
            except redis.exceptions.ConnectionError:
                # The server is loading a master's data, or is exiting.
                step = None
            if isinstance(step, Follow | Lead):
                return step
            if step is not None:
                log.waiting(step.why)
            await asyncio.sleep(ASK_INTERVAL_S if self._position else POLL_INTERVAL_S)

    async def announce_while_loading(self) -> NoReturn:
        """Announce this node while its data loads, so that the master does not start without it."""
        while True:
            await asyncio.sleep(ASK_INTERVAL_S)
            if self._position is None:
                await self._look_around()

    async def finish_checks(self) -> None:
        """Wait for the check of the configured addresses, which must not delay the port."""
        if self._address_check:
            await self._address_check

    async def _verify(self, info: Mapping[str, Any]) -> None:
        if info["role"] != "master":
            await self.server.follow(None)
            _log.warning(
                "this data node began to replicate before its data was compared; remove the "
                "replicaof line from the files that its configuration includes"
            )
        await self.verify_settings()

    async def verify_settings(self) -> None:
        """Log the server's unsafe settings, once."""
        if not self._is_verified:
            nodes_count = len({self.own, *self.peers}) if self.peers else 0
            await verify_server(self.server, self.directives, nodes_count)
            self._is_verified = True

    async def _read_position(self) -> bool:
        """Read the position once the server has loaded its data; return whether it is known."""
        if self._position is None and (info := await self.server.info()):
            if not self._is_verified:
                await self._verify(info)
            elif info["role"] != "master":
                # The server was loading a master's data, and rejected the order to stop following.
                # As a replica it would report RUNNING, and a cold start would wait for it forever.
                if has_synchronized(info):
                    self.origin = Position(followed=f"{info['master_host']}:{info['master_port']}")
                await self.server.follow(None)
                return False
            found = await self.server.position(info)
            self._position = replace(
                self.origin, shards=found.shards, empty=found.empty, starts=found.starts
            )
        return self._position is not None

    async def _look_around(self) -> tuple[str, Report | None, list[SentinelAnswer]] | Wait:
        """Return the named master and its report, and introduce this node to a waiting master."""
        views, silent = await self.sentinels.views()
        count = len(self.sentinels.addresses)
        master = named_master(views, sentinels_count=count)
        if master is None:
            decision = decide(views, sentinels_count=count, own=self.own)
            assert isinstance(decision, Wait)
            return Wait("; ".join([decision.why, *silent]))
        forgotten = not any(view.replicas_count for view in views)
        if self.peers or not forgotten:
            self._listening_since_s = None
        elif self._listening_since_s is None:
            self._listening_since_s = time.monotonic()
        if master == self.own:
            return master, None, views
        password = self.directives.password
        report = await protocol.query(master, password, tls=self.tls)
        if forgotten and report not in (State.RUNNING, State.UNREACHABLE):
            await protocol.introduce(self.own, master, password, self.tls)
        return master, report, views

    async def _step(self) -> Follow | Lead | Wait | None:
        if self.forced:
            return await self._restart(Restart(self.forced.why, by_operator=True), None)
        seen = await self._look_around()
        if isinstance(seen, Wait):
            return seen
        master, report, views = seen
        if master == self._following and await self.report() is State.RUNNING:
            self._problem = None
            return Wait(
                self.problem or "it is in sync, and is writing the master's data to its disk"
            )
        # Stop replicating if the master has changed or is itself waiting to start, since it may
        # then come back with different data.
        if self._following and (
            master != self._following or report not in (State.RUNNING, State.UNREACHABLE)
        ):
            await self._stop_following()
            return None
        if report is State.RUNNING:
            self._elected_by_operator, self._unelectable_since_s = False, None
            return await (
                self._watch_sync(master) if self._following else self._follow_if_safe(master, views)
            )
        self._rejected = None
        return await self._cold_step()

    async def _watch_sync(self, master: str) -> Wait | None:
        if _has_lasted(self._login_checked_s):
            self._problem = await login_problem(master, self.directives.logins[0], self.tls)
            self._login_checked_s = time.monotonic()
        return Wait(self.problem) if self.problem else None

    async def _stop_following(self) -> None:
        if await self.report() is State.RUNNING:
            self.origin = Position(followed=self._following)
        self._following = self._position = None
        await self.server.follow(None)

    async def _follow_if_safe(self, master: str, views: Sequence[SentinelAnswer]) -> Wait | None:
        assert self._position is not None
        self._problem = None
        if self._address_check is None:
            others = set(self.peers) - {self.own, master}
            self._address_check = asyncio.create_task(
                verify_addresses(others, self.sentinels, self.directives.password, self.tls)
            )
        if name_a_replica(views, master):
            return Wait(f"the Sentinels name {master}, which runs as a replica; {STATUS_HINT}")
        if self._rejected and self._rejected[0] == master:
            self._problem = self._rejected[1]
        elif not self._position.empty:
            theirs = await read_master(master, self._position, self.directives, self.tls)
            if isinstance(theirs, Position):
                elected = any(view.config_epoch for view in views if view.master == master)
                self._problem = objection_to_master(self._position, theirs, master, elected=elected)
                self._rejected = (master, self._problem) if self._problem else None
            elif theirs is not State.DENIED:
                return Wait(f"the master {master} does not answer yet")
            else:
                self._problem = _unreadable(master, views)
        if self._problem:
            return Wait(self._problem)
        _log.info(
            "starting as a replica of %(master)s, which the Sentinels name as master",
            {"master": master},
        )
        await self.server.follow(master)
        self._following, self._disk, self._login_checked_s = master, DiskWatch(), time.monotonic()
        return None

    async def _cold_step(self) -> Follow | Lead | Wait | None:
        try:
            survey = await collect(
                self.sentinels,
                self._query_all,
                [self.own, *self.peers],
                self.directives.logins,
                self.tls,
            )
        except Unavailable as error:
            return Wait(str(error))
        if survey.running:
            self._elected_by_operator = False
        step = next_step(
            survey,
            self.own,
            sentinels_count=len(self.sentinels.addresses),
            bootstrap=self.bootstrap,
            listened=_has_lasted(self._listening_since_s),
            elected_by_operator=self._elected_by_operator,
        )
        if isinstance(step, Wait):
            self._problem = self._unelectable_since_s = None
            return step
        if isinstance(step, MakeElectable):
            return await self._make_electable(step.node)
        if self._following:
            await self._stop_following()
            return None
        if step.route is Route.RECONFIGURE and (wait := await self._reconfigure(step, survey)):
            return wait
        return await self._restart(step, survey)

    async def _make_electable(self, node: str) -> Wait:
        newest = f"the running replica {node} has the newest data"
        error = await make_electable(node, self.directives.logins, self.tls, self.server.renamed)
        self._problem = error and (
            f"{newest}, but cannot be made electable ({error}). Stop that data node with SIGTERM, "
            "and start it again"
        )
        return Wait(self._problem or f"{newest}, and the Sentinels can now elect it")

    async def _query_all(self, nodes: set[str], causes: dict[str, str]) -> dict[str, Report]:
        password = self.directives.password
        reports = await protocol.query_all(nodes - {self.own}, password, self.tls, causes)
        return {**reports, self.own: await self.report()} if self.own in nodes else reports

    async def _reconfigure(self, step: Restart, survey: Survey) -> Wait | None:
        """Make the Sentinels monitor this node as master. Return a Wait until they do."""
        cannot = "the store restarts from this node, but the Sentinels cannot elect it"
        self._unelectable_since_s = self._unelectable_since_s or time.monotonic()
        if not _has_lasted(self._unelectable_since_s):
            return Wait(f"{cannot} yet")
        count = len(self.sentinels.addresses)
        if len(survey.views) < count and not step.by_operator:
            # Wait for all Sentinels: a missing Sentinel would come back with its old master.
            self._problem = (
                f"{cannot}. Start the missing Sentinel, or run `ddq cold-start elect {self.own}` "
                "and give that Sentinel a new file before it returns"
            )
            return Wait(self._problem)
        problem: str | None = "they need an ACL user whose password it does not know"
        for password in (self.directives.default_password, self.directives.password):
            if await self.server.admits_as_default_user(password):
                problem = await self.sentinels.monitor(self.own, password, self.server.renamed)
                break
        if problem:
            self._problem = (
                f"{cannot}, and it cannot reconfigure them: {problem}. Stop all Sentinels, give "
                f"them new files that monitor {self.own}, and start them"
            )
            return Wait(self._problem)
        _log.warning(
            "the Sentinels could not elect this data node, and now monitor it as its default user"
        )
        views, _ = await self.sentinels.views()
        return None if named_master(views, sentinels_count=count) == self.own else Wait(cannot)

    async def _restart(self, step: Restart, survey: Survey | None) -> Follow | Lead:
        """Add a Start record to the data, and return the role with which the port opens."""
        assert self._position is not None
        starts = self._position.restarted(
            secrets.token_hex(8),
            await self.server.now_ms(),
            survey.with_survivors().positions.values() if survey else (),
            by_operator=step.by_operator,
        )
        await self.server.write_starts(starts)
        if survey and step.route is Route.ELECTION:
            _log.warning(
                "cold start: the store restarts from this node's data, because %(why)s",
                {"why": step.why},
            )
            await self.server.follow(survey.master)
            return Follow(survey.master)
        _log.warning("this data node is starting as MASTER: %(reason)s", {"reason": step.why})
        return Lead(step.why)

    async def handle(self, verb: bytes) -> Report:
        """Handle a request from another node or from ``ddq cold-start``."""
        report = await self.report()
        if verb == protocol.ELECT and isinstance(report, Position):
            self._elected_by_operator, self._problem = True, None
        return report

    async def report(self) -> Report:
        """Return this node's position, or its State if it is loading or has synchronized."""
        info = await self.server.info() if self._position else None
        if self._position is None or info is None:
            return State.LOADING
        if has_synchronized(info):
            return State.RUNNING
        position = self._position if databases(info) else replace(self.origin, empty=True)
        return replace(
            position,
            peers=tuple(self.peers),
            heard=tuple(sorted(self._heard)) if self.is_listening else (),
            min_replicas_count=self.directives.min_replicas_count,
            problem=self.problem,
        )


def _has_lasted(since_s: float | None) -> bool:
    return since_s is not None and time.monotonic() - since_s >= LISTEN_S


def _unreadable(master: str, views: Sequence[SentinelAnswer]) -> str | None:
    """Return why this node must not replicate from a master that it may not read, or None."""
    remedy = "check its password, and allow its masteruser `+get +hmget +select ~ddq:*`"
    if not any(view.replicas_count or view.config_epoch for view in views):
        return (
            f"this node keeps its data, because it may not read the data of the master {master}, "
            f"and the Sentinels take the store for new; {remedy}"
        )
    _log.warning(
        "this data node may not read the data of %(master)s, so it relies on the Sentinels alone; "
        "%(remedy)s",
        {"master": master, "remedy": remedy},
    )
    return None
