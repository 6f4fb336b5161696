"""Keeps a starting data node out of reach until it can neither lead nor copy a wrong master.

The *gate* is a child process of the server. While the server listens only on a Unix socket, the
gate occupies the data port, where it tells other nodes how recent this node's data is. It hands the
port to the server once the data is loaded and the store has terms (first_start/). The process then
keeps the node's guard running.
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
from dataclasses import dataclass
from typing import NoReturn

import redis.exceptions

from ddq.node.first_start.startup import FirstStart
from ddq.node.guard.joining import Joining, read_stamp
from ddq.node.guard.keeper import keep
from ddq.node.local.config import Directives
from ddq.node.local.hidden import HiddenServer
from ddq.node.verify import OpenPortError, verify_server

_POLL_S = 0.02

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
        listeners: the listening sockets on the data port.
        record: writes the open node's settings into ``node.conf``, just before the port opens.
    """

    joining: Joining
    first_start: FirstStart
    server: HiddenServer
    listeners: Sequence[socket.socket]
    record: Callable[[], object]

    def run(self, server_pid: int) -> NoReturn:
        """Run in the forked child until the server has exited."""
        # Ignore signals to the process group. They stop the server, and the gate then exits by
        # itself.
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, signal.SIG_IGN)
        status = 1
        try:
            is_open = asyncio.run(self._run(server_pid))
            status = 0
            if is_open:
                keep(server_pid, self.joining.guard)
        except OpenPortError as error:
            _log.error("stopping the data node: %(error)s", {"error": error})
        except (OSError, redis.exceptions.RedisError) as error:
            _log.error(
                "stopping the data node, because its port cannot be opened: %(error)s. The node "
                "needs a writable data folder, and the commands CONFIG, INFO and REPLICAOF",
                {"error": error},
            )
        except Exception:  # noqa: BLE001 - logged, and the server is stopped
            _log.exception("stopping the data node: its port cannot be opened")
        finally:
            # Without its gate, the server would stay closed forever.
            if status and os.getppid() == server_pid:
                # SIGKILL gives a failing exit status, but process 1 of a container ignores it.
                os.kill(server_pid, signal.SIGTERM if server_pid == 1 else signal.SIGKILL)
            os._exit(status)

    async def _run(self, server_pid: int) -> bool:
        """Open the port when that is safe. Return False if the server has exited instead."""
        gates = self.first_start.gates
        respond = functools.partial(gates.respond, self.first_start.handle)
        context = gates.tls.server_context() if gates.tls else None
        responders = [
            await asyncio.start_server(respond, sock=each, ssl=context) for each in self.listeners
        ]
        waiting = asyncio.create_task(self._until_joinable())
        while not waiting.done() and os.getppid() == server_pid:
            await asyncio.wait([waiting], timeout=_POLL_S)
        # Free the port first: a DNS lookup can delay the exit, and the next start needs the port.
        for responder in responders:
            responder.close()
        if not waiting.done():
            # Cancel repeatedly: a client library can swallow a cancellation that coincides with its
            # own timeout.
            while waiting.cancel():
                await asyncio.wait([waiting], timeout=_POLL_S)
            return False
        waiting.result()
        await self.joining.prepare(self.server)
        self.record()
        await self.server.open(int(self.joining.own.rpartition(":")[2]))
        return True

    async def _until_joinable(self) -> None:
        server, joining = self.server, self.joining
        while not await server.info():  # noqa: ASYNC110 - no event reports it
            await asyncio.sleep(_POLL_S)
        await verify_server(server, joining.directives, joining.own.rpartition(":")[0])
        if not (stamp := await read_stamp(server)).has_terms:
            await self.first_start.until_admitted(server, stamp)
        await joining.until_joinable()
