"""Servers without `ddq node` and without Sentinels, of every version that is at hand."""

import contextlib
import os
import shutil
import tempfile
from pathlib import Path

from chaos.clusters.process.launch import launch
from chaos.clusters.process.loopback import LoopbackNet
from chaos.eventually import eventually
from ddq.node.guard.link import LinkError, SocketLink, checked
from ddq.node.local.config import NAME
from ddq.store.runtime.binary import wheel_server
from ddq.store.topology.info import info_fields

PATIENCE_S = 30
PORT = 7000
_FOUND = {
    "wheel": wheel_server(),
    "path": shutil.which("redis-server"),
    "named": os.environ.get("STORE_SERVER"),
}
PROGRAMS = {str(path): name for name, path in _FOUND.items() if path}
_SETTINGS = ('save ""', "protected-mode no", "repl-diskless-sync-delay 0", "hz 100")


class Bare:
    def __init__(self, folder, ip, stack):
        self.folder, self.ip, self.address, self._stack = folder, ip, f"{ip}:{PORT}", stack

    async def start(self, program, lines):
        self.folder.mkdir()
        own = [f"port {PORT}", f"bind {self.ip}", f"bind-source-addr {self.ip}", "unixsocket s"]
        config = self.folder / NAME
        config.write_text("\n".join([*own, *_SETTINGS, *lines, ""]))
        self.child = await launch([program, str(config)], log=self.folder / "log", cwd=self.folder)
        self._stack.push_async_callback(self.child.kill)
        await eventually(lambda: self("PING"), PATIENCE_S, ignoring=(LinkError,), poll_s=0.01)
        return self

    async def link(self):
        link = await SocketLink.open(self.address, None, None, {})
        self._stack.callback(link.close)
        return link

    async def send(self, *commands):
        """Return the replies on a new connection, with errors in place."""
        with contextlib.closing(await self.link()) as link:
            return await link.send(*commands, timeout_s=PATIENCE_S)

    async def __call__(self, *words):
        return checked(await self.send(words))[0]

    async def info(self, name):
        return info_fields(await self("INFO")).get(name)

    async def until(self, name, value):
        async def has_value():
            return await self.info(name) == str(value)

        await eventually(has_value, PATIENCE_S, f"{name} is not {value}", poll_s=0.02)

    async def follow(self, master):
        await self("REPLICAOF", master.ip, PORT)

    async def write(self, key, replicas_count, timeout_ms=0):
        """Set a key, and return how many replicas acknowledged it."""
        return checked(await self.send(("SET", key, 1), ("WAIT", replicas_count, timeout_ms)))[1]


@contextlib.asynccontextmanager
async def servers(program):
    """Yield a function that starts one more server, with the given configuration lines."""
    async with contextlib.AsyncExitStack() as stack:
        # Not pytest's tmp_path, because the path of a Unix socket is limited to about 100 bytes.
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ddq-test-")))
        net, numbers = LoopbackNet.take(folder), iter(range(11, 20))
        stack.callback(net.release)

        async def start(*lines):
            number = next(numbers)
            return await Bare(folder / str(number), net.ip(number), stack).start(program, lines)

        yield start
