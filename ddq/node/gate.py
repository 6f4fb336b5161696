"""Keeps a restarted data node unelectable until it has every acknowledged write.

The gate is a child process of the server. It holds the data port, where it reports the node's
position, while the server listens on a Unix socket only. It hands the port to the server and exits
when the server has synchronized with a master, or when a cold start chooses this node.
"""

from __future__ import annotations

import asyncio
import errno
import functools
import logging
import os
import signal
import socket
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import NoReturn

import redis.exceptions

from ddq.node import peers
from ddq.node.cold_start import STATUS_HINT, Elect, Position, Report, State, decide_cold_start
from ddq.node.config import Directives
from ddq.node.decision import Follow, Lead, Wait, decide, named_master
from ddq.node.hidden import HiddenServer, databases, has_synchronized
from ddq.node.reasons import ASK_INTERVAL_S, WaitLog
from ddq.node.sentinels import Sentinels

# A replica acknowledges writes as soon as it is in sync, so it has to become electable at once.
_POLL_INTERVAL_S = 0.02
_DAEMON_START_S = 10.0

_log = logging.getLogger(__name__)


def listen(directives: Directives, port: int) -> list[socket.socket]:
    """Listen on the addresses that the server will bind.

    Raises:
        OSError: the port is in use, or a required address does not exist.
    """
    listeners = []
    for word in (directives.every("bind") or [["*", "-::*"]])[-1]:
        address = word.removeprefix("-")
        host = {"*": "0.0.0.0", "::*": "::"}.get(address, address)  # noqa: S104 - as configured
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            listeners.append(socket.create_server((host, port), family=family))
        except OSError as error:
            if error.errno == errno.EADDRINUSE or not word.startswith("-"):
                raise
    return listeners


@dataclass(slots=True)
class Gate:
    """The gate of one start of a data node.

    Attributes:
        own: this node's ip:port.
        origin: a position that says only what the node was before this start.
        listeners: the sockets on the data port.
        record: writes the role with which the node opens into ``node.conf``.
    """

    own: str
    origin: Position
    sentinels: Sentinels
    directives: Directives
    server: HiddenServer
    listeners: Sequence[socket.socket]
    record: Callable[[Follow | Lead], object]
    _position: Position | None = None
    _following: str | None = None
    _elected_by_operator: bool = False

    def run(self, server_pid: int) -> NoReturn:
        """Run in the forked child until the port is open or the server has exited."""
        # A signal to the whole group stops the server, and the gate follows it.
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, signal.SIG_IGN)
        status = 1
        try:
            asyncio.run(self._run(server_pid))
            status = 0
        except Exception:  # noqa: BLE001 - logged, and the server is stopped
            _log.exception("stopping the data node: its port cannot be opened")
        finally:
            # A hidden server would acknowledge writes that no election can count.
            if status and os.getppid() == server_pid:
                os.kill(server_pid, signal.SIGTERM)
            os._exit(status)

    async def _run(self, server_pid: int) -> None:
        respond = functools.partial(
            peers.respond, password=self.directives.password, handle=self._handle
        )
        responders = [await asyncio.start_server(respond, sock=each) for each in self.listeners]
        tasks = [
            asyncio.create_task(self._until_exited(server_pid)),
            asyncio.create_task(self._until_synchronized()),
            asyncio.create_task(self._until_chosen()),
        ]
        done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        # First, because a name lookup can delay the exit, and the next start needs the port.
        for responder in responders:
            responder.close()
        while pending:
            # Repeated, because a cancellation that meets a timeout in a client library can be lost.
            for task in pending:
                task.cancel()
            _, pending = await asyncio.wait(pending, timeout=_POLL_INTERVAL_S)
        role = done.pop().result()
        if role is None:
            return
        await self._follow(role.master if isinstance(role, Follow) else None)
        self.record(role)
        await self.server.open(int(self.own.rpartition(":")[2]))

    async def _until_exited(self, server_pid: int) -> Follow | Lead | None:
        while os.getppid() == server_pid:  # noqa: ASYNC110 - no portable event reports it
            await asyncio.sleep(_POLL_INTERVAL_S)
        if (self.directives.value("daemonize") or "").lower() == "yes":
            await asyncio.sleep(_DAEMON_START_S)
            while await self.server.listens():  # noqa: ASYNC110
                await asyncio.sleep(ASK_INTERVAL_S)
        return None

    async def _until_synchronized(self) -> Follow | Lead | None:
        while True:
            info = await self.server.info() if self._following else None
            if info and has_synchronized(info) and self._following:
                _log.info(
                    "this data node is in sync with %(master)s; opening the port to clients and "
                    "Sentinels",
                    {"master": self._following},
                )
                return Follow(self._following)
            await asyncio.sleep(_POLL_INTERVAL_S)

    async def _until_chosen(self) -> Follow | Lead | None:
        """Follow the master that the Sentinels name, until a cold start chooses this node."""
        log = WaitLog()
        while True:
            try:
                step = await self._step() if await self._read_position() else None
            except redis.exceptions.AuthenticationError:
                raise
            except redis.exceptions.ConnectionError:
                # The server loads a master's data, or exits.
                step = None
            if isinstance(step, Follow | Lead):
                return step
            if step is not None:
                log.waiting(step.why)
            await asyncio.sleep(ASK_INTERVAL_S if self._position else _POLL_INTERVAL_S)

    async def _read_position(self) -> bool:
        """Read the position once the server has loaded its data; return whether it is known."""
        if self._position is None and (info := await self.server.info()):
            shards = await self.server.shards(info)
            self._position = replace(self.origin, shards=shards, empty=not databases(info))
        return self._position is not None

    async def _step(self) -> Follow | Lead | Wait | None:
        views, silent = await self.sentinels.views()
        count = len(self.sentinels.addresses)
        master = named_master(views, sentinels_count=count)
        decision = decide(views, sentinels_count=count, own=self.own)
        if master is None:
            assert isinstance(decision, Wait)
            return Wait("; ".join([decision.why, *silent]))
        password = self.directives.password
        if master != self.own:
            await self._follow(master)
            if await peers.query(master, password) is State.RUNNING:
                self._elected_by_operator = False
                return None
        replicas = await self.sentinels.replicas()
        if replicas is None:
            return Wait("could not get the list of replicas from a majority of the Sentinels")
        reports = await peers.query_all({master, *replicas} - {self.own}, password)
        reports[self.own] = own = await self._report()
        choice = decide_cold_start(
            reports, master=master, min_replicas_count=self.directives.min_replicas_count
        )
        if State.RUNNING in reports.values():
            self._elected_by_operator = False
        if isinstance(own, Position) and (self._elected_by_operator or choice == Elect(self.own)):
            why = "an operator chose it" if self._elected_by_operator else "it has the newest data"
            _log.warning(
                "cold start: the store restarts from this node's data, because %(why)s",
                {"why": why},
            )
            return Lead(why) if master == self.own else Follow(master)
        why = f"{choice.node} has the newest data" if isinstance(choice, Elect) else choice.why
        named = "still name this node" if master == self.own else f"name {master}, which is down,"
        alone = "; if this node has the only data, start it once with --force-master"
        return Wait(
            f"the Sentinels {named} as master; {why}; {STATUS_HINT}"
            f"{alone if len(reports) == 1 else ''}"
        )

    async def _follow(self, master: str | None) -> None:
        if master != self._following:
            if master:
                _log.info(
                    "starting as a replica of %(master)s, which the Sentinels name as master",
                    {"master": master},
                )
            await self.server.follow(master)
            self._following = master

    async def _handle(self, verb: bytes) -> Report:
        report = await self._report()
        if verb == peers.ELECT and isinstance(report, Position):
            self._elected_by_operator = True
        return report

    async def _report(self) -> Report:
        """Return the position, unless a synchronization has replaced the data since it was read."""
        info = await self.server.info() if self._position else None
        if self._position is None or info is None:
            return State.LOADING
        if has_synchronized(info):
            return State.RUNNING
        return self._position if databases(info) else replace(self.origin, empty=True)
