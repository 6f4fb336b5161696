"""Starts real or simulated programs, and talks to both with the same client."""

import asyncio
import contextlib
import resource
import shlex
import signal
import subprocess
import time

import hiredis
import pytest

from chaos.clusters.process.launch import launch
from chaos.clusters.process.loopback import LoopbackNet
from chaos.clusters.resp import as_info, encode
from chaos.eventually import NotYetError, eventually, within
from chaos.simulation.machine.disk import Disk
from chaos.simulation.machine.loop import Loop
from chaos.simulation.machine.network import Network
from chaos.simulation.store import sentinel, valkey
from ddq.node.local.config import DEFAULTS
from ddq.store.runtime.binary import wheel_server
from tests.node.terms.bare import PATIENCE_S, PORT

CLOSED = "the connection is closed"
KEYS_COUNT = 20
"""A real copy of this many large keys takes ``copy_s``."""
STALLING_DISK = """
#include <unistd.h>
int sync_file_range() { while (access("stalled", F_OK) == 0) usleep(10000); return 0; }
int fdatasync(int file) { return sync_file_range(); }
"""
"""Holds back the syncs of the append-only file, and the writing out of each 8 MB of a copy."""


def now_s():
    return asyncio.get_running_loop().time()


async def until(ask, wanted):
    """Poll until the reply is the wanted one."""

    async def holds():
        if (reply := await ask()) != wanted:
            raise NotYetError(f"{reply!r} is not {wanted!r}")
        return True

    await eventually(holds, PATIENCE_S, ignoring=(OSError,), poll_s=0.02)


class Link:
    """A connection. An error is returned as its code."""

    def __init__(self, reader, writer):
        self._reader, self._writer = reader, writer
        self._parser = hiredis.Reader(encoding="utf-8", replyError=lambda text: text.split()[0])

    def send(self, commands):
        """Send commands that are separated by semicolons."""
        self._writer.write(b"".join(encode(shlex.split(each)) for each in commands.split(";")))

    async def read(self):
        async with within(PATIENCE_S, "no reply"):
            while (reply := self._parser.gets()) is False:
                try:
                    self._parser.feed(await self._reader.readexactly(1))
                except (asyncio.IncompleteReadError, ConnectionError):
                    return CLOSED
        return reply

    async def __call__(self, commands):
        self.send(commands)
        replies = [await self.read() for _ in commands.split(";")]
        return replies if ";" in commands else replies[0]


class Program:
    """A node or a Sentinel. Formatting it gives its IP address and its port."""

    def __init__(self, stage, number, port):
        self.stage, self.ip, self.port, self.id = stage, stage.ip(number), port, f"{number:040}"

    def __str__(self):
        return f"{self.ip} {self.port}"

    async def link(self, *commands):
        """Return a connection on which these commands have run."""
        reader, writer = await asyncio.open_connection(self.ip, self.port)
        # A writer that is collected before it is closed causes a warning.
        self.stage.stack.callback(writer.close)
        self.stage.stack.callback(writer.transport.abort)
        link = Link(reader, writer)
        for each in commands:
            await link(each)
        return link

    async def __call__(self, commands):
        reader, writer = await asyncio.open_connection(self.ip, self.port)
        with contextlib.closing(writer):
            return await Link(reader, writer)(commands)

    async def info(self, name):
        return as_info(await self("INFO")).get(name)

    async def until(self, name, value):
        await until(lambda: self.info(name), str(value))

    async def start(self):
        await self.launch()
        await until(lambda: self("PING"), "PONG")
        return self


class RealProgram(Program):
    def configure(self, lines, *options):
        self._folder, self._options = self.stage.folder / self.ip, options
        self._folder.mkdir()
        (self._folder / "users.acl").touch()
        own = [f"port {self.port}", f"bind {self.ip}", f"bind-source-addr {self.ip}"]
        (self._folder / "conf").write_text("\n".join([*own, "protected-mode no", *lines, ""]))

    async def launch(self):
        command = [str(wheel_server()), "./conf", *self._options]
        log, env = self._folder / "log", self.stage.env
        self._child = await launch(command, log=log, cwd=self._folder, env=env)
        self.stage.stack.push_async_callback(self._child.kill)

    async def kill(self):
        await self._child.kill()

    async def pause(self):
        self._child.signal(signal.SIGSTOP)
        await eventually(lambda: self._child.stopped, PATIENCE_S, poll_s=0.005)

    def resume(self):
        self._child.signal(signal.SIGCONT)

    def set_full(self, is_full):
        size_bytes = 0 if is_full else resource.RLIM_INFINITY
        resource.prlimit(self._child.pid, resource.RLIMIT_CORE, (0, 0))
        resource.prlimit(
            self._child.pid, resource.RLIMIT_FSIZE, (size_bytes, resource.RLIM_INFINITY)
        )

    def stall_for(self, duration_s):
        (flag := self._folder / "stalled").touch()
        asyncio.get_running_loop().call_later(duration_s, flag.unlink)

    def is_alive(self):
        return self._child.alive


class SimulatedProgram(Program):
    def configure(self, create):
        self._create, self._disk = create, Disk()

    async def launch(self):
        self._process = self.stage.network.add(str(self), self.ip)
        self.stage.stack.callback(self._process.kill)
        self._create(self.stage.network, self._process, self._disk).listen()

    async def kill(self):
        self._process.kill()
        self._disk.is_full = False

    async def pause(self):
        self._process.hold(float("inf"))

    def resume(self):
        self._process.resume()

    def set_full(self, is_full):
        self._disk.is_full = is_full

    def stall_for(self, duration_s):
        self._disk.stalled_until_s = now_s() + duration_s

    def is_alive(self):
        return self._process.is_alive


class Stage:
    def __init__(self):
        self.stack, self._numbers = contextlib.AsyncExitStack(), iter(range(11, 99))

    def allow_stalls(self):
        """Make ``stall_for`` work for the nodes that start later."""

    async def node(self, copy_s=0.0, **settings):
        config = {name.replace("_", "-"): str(value) for name, value in settings.items()}
        return await self.new_node(next(self._numbers), config, copy_s).start()

    async def store(self, count=3, **settings):
        """Return a master, and its replicas once they acknowledge writes."""
        master, *replicas = [await self.node(**settings) for _ in range(count)]
        for replica in replicas:
            await replica(f"REPLICAOF {master}")
        await until(lambda: master(f"SET first 1; WAIT {count - 1} 100"), ["OK", count - 1])
        return master, *replicas

    async def sentinels(self, nodes, count=3, down_after_s=PATIENCE_S, failover_timeout_s=10):
        """Return Sentinels that have just read the INFO of each replica."""
        programs = [self.new_program(next(self._numbers), sentinel.PORT) for _ in range(count)]
        for each in programs:
            peers = [peer for peer in programs if peer is not each]
            self.monitor(each, nodes, peers, down_after_s, failover_timeout_s)
        await asyncio.gather(*(each.start() for each in programs))

        async def is_ready(each):
            replicas, peers = await each("SENTINEL REPLICAS main; SENTINEL SENTINELS main")
            # A replica's run id is empty until its first INFO.
            return all("" not in it and "disconnected" not in str(it) for it in replicas + peers)

        for each in programs:
            await until(lambda each=each: is_ready(each), True)
        return programs


class RealStage(Stage):
    def __init__(self, folder):
        super().__init__()
        self.folder, net = folder, LoopbackNet.take(folder)
        self.ip, self.env = net.ip, {}
        self.stack.callback(net.release)

    def allow_stalls(self):
        library = self.env["LD_PRELOAD"] = str(self.folder / "stall.so")
        command = ["cc", "-shared", "-fPIC", "-o", library, "-xc", "-"]
        subprocess.run(command, input=STALLING_DISK, text=True, check=True)

    def new_program(self, number, port):
        return RealProgram(self, number, port)

    def new_node(self, number, config, copy_s):
        node, key_us = self.new_program(number, PORT), round(1e6 * copy_s / KEYS_COUNT / 2)
        slow = {"rdb-key-save-delay": key_us, "key-load-delay": key_us, "rdbcompression": "no"}
        slow["loading-process-events-interval-bytes"] = 1024
        settings = {"min-replicas-to-write": 0, **slow, **config}
        node.configure([DEFAULTS, *(f"{name} {value}" for name, value in settings.items())])
        return node

    def monitor(self, program, nodes, peers, down_after_s, failover_timeout_s):
        lines = [
            f"myid {program.id}",
            f"monitor main {nodes[0]} {(len(peers) + 1) // 2 + 1}",
            f"down-after-milliseconds main {1_000 * down_after_s}",
            f"failover-timeout main {1_000 * failover_timeout_s}",
            *(f"known-replica main {node}" for node in nodes[1:]),
            *(f"known-sentinel main {peer} {peer.id}" for peer in peers),
        ]
        program.configure([f"sentinel {line}" for line in lines], "--sentinel")


class SimulatedStage(Stage):
    def __init__(self, engine, loop):
        super().__init__()
        self._engine, self.network = engine, Network(loop, 1, (0.0001, 0.002))
        self.ip = "10.0.0.{}".format
        engine.clear()

    def new_program(self, number, port):
        return SimulatedProgram(self, number, port)

    def new_node(self, number, config, copy_s):
        node = self.new_program(number, valkey.PORT)
        node.folder = valkey.Folder()
        setting = valkey.Setting(self._engine, node.folder, config, copy_s, time.time, print)
        node.configure(lambda *machine: valkey.Valkey(*machine, setting, f"{number}{node.id[2:]}"))
        return node

    def monitor(self, program, nodes, peers, *timeouts_s):
        addresses = [(node.ip, node.port) for node in nodes]
        ids = {(peer.ip, peer.port): peer.id for peer in peers}
        file = sentinel.SentinelFile(program.id, addresses[0], addresses, ids, *timeouts_s)
        program.configure(lambda *it: sentinel.Sentinel(*it, file, wall_s=now_s, tell=print))


def on_both(script):
    """Turn a coroutine function that takes a Stage into a real test and a simulated test."""

    async def play(stage):
        async with stage.stack:
            await script(stage)
        await asyncio.sleep(0.01)

    @pytest.mark.parametrize("side", [pytest.param("real", marks=pytest.mark.long), "simulated"])
    def test(side, request, tmp_path):
        if side == "real":
            with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
                runner.run(play(RealStage(tmp_path)))
        else:
            with contextlib.closing(Loop()) as loop:
                loop.finish(play(SimulatedStage(request.getfixturevalue("engine"), loop)))

    return test
