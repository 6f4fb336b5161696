"""Keeps Sentinel from promoting a restarted data node until it has every acknowledged write.

The *gate* is a child process of the server. While the server listens only on a Unix socket, the
gate occupies the data port, where it tells other nodes how recent this node's data is. It hands the
port to the server once the server has synchronized with a master, or the store restarts from this
node's data. In a store with terms it waits only until the data is loaded (terms/joining.py). The
process then keeps the node's guard running.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import os
import signal
import socket
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any, NoReturn

import redis.exceptions

from ddq.node import peers as protocol
from ddq.node.decision import Follow, Lead
from ddq.node.local.config import Directives
from ddq.node.local.hidden import HiddenServer
from ddq.node.local.tls import Tls
from ddq.node.position import Position, Report, State
from ddq.node.reasons import ASK_INTERVAL_S
from ddq.node.sentinels import Sentinels
from ddq.node.terms.joining import Joining
from ddq.node.terms.keeper import keep
from ddq.node.without_terms.startup import POLL_INTERVAL_S, Startup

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
    """Occupies a starting data node's port until the node may serve.

    Attributes:
        own: this node's ip:port.
        origin: the node's role before this start, as a Position without data.
        listeners: the listening sockets on the data port.
        record: writes the node's final role into ``node.conf``, just before the port opens.
        peers: the ip:port of all data nodes, if they are configured.
        tls: the TLS settings; None if the port is plaintext.
        bootstrap: whether this node may start a new store.
        forced: if set, the node starts as master without consulting the other nodes.
        terms: the node's promise and guard; None starts the node without a guard.
    """

    own: str
    origin: Position
    sentinels: Sentinels
    directives: Directives
    server: HiddenServer
    listeners: Sequence[socket.socket]
    record: Callable[[Follow | Lead], object]
    peers: Sequence[str] = ()
    tls: Tls | None = None
    bootstrap: bool = False
    forced: Lead | None = None
    terms: Joining | None = None

    def run(self, server_pid: int) -> NoReturn:
        """Run in the forked child until the server has exited, or is open and needs no guard."""
        # Ignore signals to the process group. They stop the server, and the gate then exits by
        # itself.
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, signal.SIG_IGN)
        status = 1
        try:
            needs_guard = asyncio.run(self._run(server_pid))
            status = 0
            if needs_guard and self.terms:
                keep(server_pid, self.terms.guard)
        except (OSError, redis.exceptions.RedisError) as error:
            _log.error(
                "stopping the data node, because its port cannot be opened: %(error)s. The node "
                "needs a writable data folder, and the commands CONFIG, INFO and REPLICAOF",
                {"error": error},
            )
        except Exception:  # noqa: BLE001 - logged, and the server is stopped
            _log.exception("stopping the data node: its port cannot be opened")
        finally:
            # Stop the server if the gate failed. With its port closed, the server would still
            # acknowledge writes as a replica, but the Sentinels could never promote it.
            if status and os.getppid() == server_pid:
                os.kill(server_pid, signal.SIGTERM)
            os._exit(status)

    async def _run(self, server_pid: int) -> bool:
        """Open the port when that is safe, and return whether the node needs a guard."""
        startup = Startup(
            own=self.own,
            origin=self.origin,
            sentinels=self.sentinels,
            directives=self.directives,
            server=self.server,
            peers=self.peers,
            tls=self.tls,
            bootstrap=self.bootstrap,
            forced=self.forced,
        )

        async def handle(verb: bytes) -> Report:
            # A node that stays closed is as good as lost, and nobody should wait for its data.
            is_closed = self.terms and self.terms.problem
            return State.UNREACHABLE if is_closed else await startup.handle(verb)

        async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            # Python 3.11 logs a traceback for a handler that the end of the loop cancels.
            with contextlib.suppress(asyncio.CancelledError):
                await protocol.respond(
                    reader,
                    writer,
                    password=self.directives.password,
                    handle=handle,
                    hear=startup.hear if startup.is_listening else None,
                    problem=(self.terms.problem if self.terms else None) or startup.problem,
                )

        context = self.tls.server_context() if self.tls else None
        responders = [
            await asyncio.start_server(respond, sock=each, ssl=context) for each in self.listeners
        ]
        waits: list[Coroutine[Any, Any, Follow | Lead | None]] = [self._until_exited(server_pid)]
        if self.terms:
            waits.append(self.terms.until_joinable(self.server, startup.may_discard))
        if not self.terms or self.terms.promise is None:
            waits += [startup.until_synchronized(), startup.until_chosen()]
            waits.append(startup.announce_while_loading())
        tasks = [asyncio.create_task(each) for each in waits]
        done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        # Free the port first: a DNS lookup can delay the exit, and the next start needs the port.
        for responder in responders:
            responder.close()
        while pending:
            # Cancel repeatedly: a client library can swallow a cancellation that coincides with its
            # own timeout.
            for task in pending:
                task.cancel()
            _, pending = await asyncio.wait(pending, timeout=POLL_INTERVAL_S)
        role = done.pop().result()
        if role is None:
            return False
        await self._open(role, startup)
        return self.terms is not None and await self.terms.check()

    async def _open(self, role: Follow | Lead, startup: Startup) -> None:
        has_terms = self.terms is not None and self.terms.promise is not None
        if self.terms and has_terms:
            await startup.verify_settings()
            await self.terms.prepare(self.server)
        elif self.terms and self.bootstrap and isinstance(role, Lead) and startup.is_empty:
            await self.terms.request_terms(self.server)
        self.record(role)
        await self.server.open(int(self.own.rpartition(":")[2]))
        if not has_terms:
            await startup.finish_checks()

    async def _until_exited(self, server_pid: int) -> Follow | Lead | None:
        while os.getppid() == server_pid:  # noqa: ASYNC110 - no portable event reports it
            await asyncio.sleep(POLL_INTERVAL_S)
        if self.directives.is_on("daemonize"):
            await asyncio.sleep(_DAEMON_START_S)
            while await self.server.listens():  # noqa: ASYNC110
                await asyncio.sleep(ASK_INTERVAL_S)
        return None
