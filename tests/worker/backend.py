"""The real services and scheduler, on a real store whose scripts read the virtual clock."""

import asyncio
import functools

import redis

from chaos.simulation.world import Entropy
from ddq.config import Settings
from ddq.scheduler import Scheduler
from ddq.server.delivery.notifier import ReadyNotifier
from ddq.server.services.admin import AdminService
from ddq.server.services.queue import QueueService
from ddq.server.transport.handler import CallFactory, servicer
from ddq.store.hints import parse_hint
from ddq.store.runtime.open import open_store
from ddq.store.schema.keys import HINTS
from ddq.store.schema.scripts import load_scripts, script_texts
from ddq.store.topology import Node
from ddq.store.topology.single import SingleTopology
from ddq.v1.delay_queue_admin_service_pb2_grpc import DelayQueueAdminServiceServicer
from ddq.v1.delay_queue_service_pb2_grpc import DelayQueueServiceServicer
from tests.stateful.real import CLOCK_KEY, CLOCK_LUA
from tests.worker.processes import Loop

SETTINGS = Settings(durability="fast", leader_lease_ms=60_000, sweep_interval_ms=30_000)
"""No hint is lost and no scheduler fails here, so frequent visits would only cost real time."""


@functools.cache
def _scripts():
    """Return scripts that read the virtual clock, and push their hints to a list."""
    texts = {name: text.replace("'PUBLISH'", "'RPUSH'") for name, text in script_texts().items()}
    return load_scripts(texts | {"clock": CLOCK_LUA})


class Backend(SingleTopology):
    """One server with its scheduler. It is also their topology and their store connection."""

    def __init__(self, socket, clock):
        super().__init__(Node("the store"), None)
        self._clock = clock
        self._redis = redis.UnixDomainSocketConnection(path=socket, socket_timeout=None)
        self._execute([("FLUSHALL",)])
        self.loop = Loop(clock, self)
        self.loop.call_soon(self._open)
        clock.run(0)

    def _open(self):
        entropy = Entropy("server")
        store = open_store(self, SETTINGS, scripts=_scripts(), clock=self._clock, entropy=entropy)
        notifier, scheduler = ReadyNotifier(store.hints), Scheduler(store)
        self._listeners = notifier, scheduler
        calls = CallFactory(SETTINGS, self._clock)
        self.queue = servicer(QueueService(store, notifier), DelayQueueServiceServicer, calls)
        self.admin = servicer(AdminService(store), DelayQueueAdminServiceServicer, calls)
        self.scheduling = self.loop.create_task(scheduler.run(asyncio.Event()))

    def connect(self, node):
        return self

    async def send(self, commands, timeout_s):
        """See ddq.store.connection.Connection; a command takes no virtual time."""
        if commands[0][0] == "INFO":
            return [b"role:master\r\nrepl_backlog_active:0\r\n"]
        clock = ("SET", CLOCK_KEY, self._clock.now_ms())
        _, *replies, hints = self._execute([clock, *commands, ("LPOP", HINTS, 10_000)])
        for hint in filter(None, map(parse_hint, hints or ())):
            for listener in self._listeners:
                self.loop.call_soon(listener.on_hint, hint)
        return replies

    def _execute(self, commands):
        self._redis.send_packed_command(self._redis.pack_commands(commands))
        return [self._read() for _ in commands]

    def _read(self):
        try:
            return self._redis.read_response()
        except redis.ResponseError as error:
            return error

    def disconnect(self):
        self._redis.disconnect()
