"""Starts and stops the tours' Valkey servers. You can follow the tours without this file."""

import asyncio
import shutil
import signal
import socket
import sys
from collections.abc import AsyncIterator, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir

from ddq.base.child import launched, send_signal
from ddq.config import Settings
from ddq.node.guard.link import Link, SocketLink, checked
from ddq.node.guard.state import NodeState, read_state
from ddq.store import topology
from ddq.store.connection import Command, Connection, Reply
from ddq.store.runtime.binary import StoreStartError, wheel_server
from ddq.store.runtime.embedded import EmbeddedStore
from ddq.store.runtime.open import Store, open_store
from ddq.store.schema.keys import TERM
from ddq.store.topology.info import info_fields

TIMEOUT_S = 300
"""The limit of a whole tour. It replaces ddq's timeouts, so a busy machine prints the same text."""
HOUR_MS = 3_600_000
_POLL_S = 0.02
_NEEDED_MIB = 1
_CONFIG = f"""
bind 127.0.0.1
save ""
repl-diskless-sync-delay 0
repl-timeout {TIMEOUT_S}
shutdown-timeout 0
"""


def run(tour: Coroutine[None, None, None]) -> None:
    """Run a tour. On a signal, stop its servers and delete their folders."""
    received: list[int] = []

    async def main() -> None:
        task = asyncio.create_task(tour)

        def stop(number: int) -> None:
            if not received:  # A second signal must not interrupt the cleanup.
                task.cancel()
            received.append(number)

        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) != signal.SIG_IGN:
                asyncio.get_running_loop().add_signal_handler(number, stop, number)
        await asyncio.wait_for(task, TIMEOUT_S)

    try:
        asyncio.run(main())
    except asyncio.CancelledError:
        sys.exit(128 + received[0])
    except StoreStartError as error:
        sys.exit(str(error))


def _new_folder(stack: AsyncExitStack) -> Path:
    """Return a temporary folder. Check for space, because a full disk makes a tour hang."""
    if shutil.disk_usage(gettempdir()).free < _NEEDED_MIB * 2**20:
        raise StoreStartError(
            f"the tour needs {_NEEDED_MIB} MiB in {gettempdir()}; free some space, or set TMPDIR "
            "to another folder"
        )
    return Path(stack.enter_context(TemporaryDirectory(prefix="ddq-tour-")))


class _PatientTopology(topology.SingleTopology):
    def connect(self, node: topology.Node) -> Connection:
        """Skip the check that the only node is a master, because that check has a fixed timeout."""
        return self.look_at(node)


@asynccontextmanager
async def embedded_store() -> AsyncIterator[Store]:
    """Yield ddq's store layer on an empty Valkey, without a gRPC server or a scheduler's loop."""
    async with AsyncExitStack() as stack:
        folder = _new_folder(stack)
        valkey = EmbeddedStore(folder, ready_timeout_s=TIMEOUT_S)
        await valkey.start()
        stack.push_async_callback(valkey.stop)
        settings = Settings(store_timeout_ms=TIMEOUT_S * 1000, max_clock_skew_ms=TIMEOUT_S * 1000)
        url = topology.parse_store_url(f"unix://{valkey.socket_path}")
        store = open_store(_PatientTopology(url.node, url.connector()), settings)
        stack.push_async_callback(store.close)
        yield store


class _PatientLink(SocketLink):
    async def send(self, *commands: Command, timeout_s: float = TIMEOUT_S) -> list[Reply]:
        return await super().send(*commands, timeout_s=max(timeout_s, TIMEOUT_S))


class Node:
    """A plain Valkey server. Each call connects anew, because a term change closes connections."""

    def __init__(self, port: int, stack: AsyncExitStack) -> None:
        self.port, self.address, self._stack = port, f"127.0.0.1:{port}", stack

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[Link]:
        """Yield a new connection."""
        loop = asyncio.get_running_loop()
        transport, _ = await loop.create_connection(asyncio.Protocol, "127.0.0.1", self.port)
        with closing(_PatientLink(transport, {})) as link:
            yield link

    async def send(self, *words: str | int) -> Reply:
        """Run one command, and return its reply."""
        async with self.connect() as link:
            return checked(await link.send(words))[0]

    async def state(self) -> NodeState:
        """Return the node as a guard sees it, with a connection that stays open."""
        link = await self._stack.enter_async_context(self.connect())
        return await read_state(self.address, link, replication_user="default")

    async def contents(self) -> list[str]:
        """Return the keys that the tour has written."""
        return sorted({key.decode() for key in await self.send("KEYS", "*")} - {TERM})

    async def has_replicas(self) -> bool:
        """Return whether any replica is attached."""
        return info_fields(await self.send("INFO"))["connected_slaves"] != "0"

    async def until_synced(self) -> None:
        """Wait until this replica has copied the start of the term that it has promised."""
        while info_fields(await self.send("INFO"))["master_link_status"] != "up":
            await asyncio.sleep(_POLL_S)
        # After a partial resync, the link is up before the missing writes have arrived.
        while (state := await self.state()).stamp.term != state.promise:
            state.link.close()
            await asyncio.sleep(_POLL_S)

    async def rejected_user(self) -> str:
        """Wait until a login to this node has failed, and return the name of its user."""
        while not (entries := await self.send("ACL", "LOG")):
            await asyncio.sleep(_POLL_S)
        oldest: list[bytes] = entries[-1]
        return oldest[oldest.index(b"username") + 1].decode()


def _reserve_port(stack: AsyncExitStack) -> int:
    """Return a free port. Linux lets Valkey share it, and assigns it to no other program."""
    holder = stack.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    port: int = holder.getsockname()[1]
    if sys.platform != "linux":
        holder.close()
    return port


@asynccontextmanager
async def data_node() -> AsyncIterator[Node]:
    """Yield an empty Valkey server on a free local port."""
    async with AsyncExitStack() as stack:
        folder = _new_folder(stack)
        node, config, log = Node(_reserve_port(stack), stack), folder / "conf", folder / "log"
        config.write_text(f"port {node.port}{_CONFIG}")
        command = launched([str(wheel_server()), str(config)])
        with log.open("wb") as output:
            process = await asyncio.create_subprocess_exec(
                *command, cwd=folder, stdout=output, stderr=output
            )
        stack.push_async_callback(process.wait)
        stack.callback(send_signal, process, signal.SIGTERM)
        while "Ready to accept connections" not in log.read_text():
            if process.returncode is not None:
                raise StoreStartError(f"Valkey exited during startup:\n{log.read_text()}")
            await asyncio.sleep(_POLL_S)
        yield node
