"""Level 3's small deployment on chaos/simulation: one topic, short leases, and recorded clients.

Only the loops that a race needs are started, and the Sentinels act only in a store with terms.
"""

from __future__ import annotations

import asyncio
import itertools
import tempfile
from collections import Counter
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from unittest import mock

from redis.asyncio import Redis

from chaos.history.journal import read_journal
from chaos.history.notes import RunNote, TopicSettings
from chaos.history.reader import read_history
from chaos.history.recorder import Recorder
from chaos.history.run_folder import Run
from chaos.history.writer import HistoryWriter
from chaos.simulation import rpc
from chaos.simulation.store.engine import script_of
from chaos.simulation.store.protocol import parse
from chaos.simulation.store.valkey import Valkey
from chaos.simulation.world import EPOCH_S, simulated
from chaos.systems.ddq.journal import write_journal
from ddq import client as ddq
from ddq.errors import DdqError
from ddq.scheduler import Scheduler
from ddq.server.delivery.notifier import ReadyNotifier
from ddq.server.services.queue import QueueService
from ddq.store.schema.keys import HINTS, ShardId
from ddq.store.schema.scripts import default_scripts

TOPIC = "t"
SHARD = ShardId(TOPIC, 0)
START_MS = 1_000 * EPOCH_S
LEASE_MS = 100
TIMEOUT_S = 2.0
BALANCER = "balancer"
SETTINGS = {
    "store_timeout_ms": 400,
    "promote_batch_count": 1,
    "leader_lease_ms": 60,
    "sweep_interval_ms": 300,
    "max_request_age_ms": 10_000,
    "default_request_timeout_ms": 3_000,
}
_SOCKET = "/valkey.sock"


def ms(count):
    return timedelta(milliseconds=count)


async def attempt(call):
    """Return the result of a client's call, or its error."""
    try:
        return await call
    except DdqError as error:
        return error


def is_hint(message):
    return type(message) is bytes and f"message\r\n${len(HINTS)}\r\n{HINTS}".encode() in message


class Deployment:
    """Use ``deployed`` to get a Deployment.

    Attributes:
        sent: how often each process has sent each script.
        key_limit: if not 0, all tasks share a key with this limit, and all acks carry a result.
    """

    def __init__(self, world, run, writer):
        self.world, self.loop, self.network = world, world.loop, world.network
        self._run, self.writer = run, writer
        self.stores, self.services, self.schedulers = {}, {}, {}
        self.sent, self.key_limit = Counter(), 0
        scripts = world.scripts.values()
        self._names = {key: each.name for each in scripts for key in (each.sha1, each.source)}
        self.network.interceptors.append(self._count)

    def _start_store(self):
        world, first = self.world, self.world.hosts[0]
        first.node.scripts |= {s.sha1: script_of(s.source) for s in world.scripts.values()}
        for host in world.hosts if not world.setup.has_terms else ():
            host.sentinel.timer.cancel()
            # Valkey's default, with which only the barrier stops a master without replicas.
            host.node.config["min-replicas-to-write"] = "0"
        if len(world.hosts) == 1:
            # As with the embedded store, no subscription is pinged.
            self.network.listeners[_SOCKET, 0] = self.network.listeners[first.address]
            world.url = f"unix://{_SOCKET}"
        self.finish(self.until(lambda: world.is_whole, 0.0001 if len(world.hosts) == 1 else 0.02))

    async def _close(self):
        """Close the stores of the killed processes, because redis-py warns of open connections."""
        self.kill_all()
        for store in self.stores.values():
            await store.close()

    def scripts_in(self, end, message):
        """Return the names of the scripts that a server or a scheduler sends in a message."""
        if end.process.name not in self.stores or type(message) is not bytes:
            return []
        calls = [words[1] for words in parse(message) if words[0] in {"EVAL", "EVALSHA"}]
        return [self._names[each] for each in calls if each in self._names]

    def _count(self, end, message):
        self.sent.update((end.process.name, name) for name in self.scripts_in(end, message))

    # Time

    def finish(self, work):
        """Run a coroutine to its end, and return its result."""
        return self.loop.finish(work)

    async def until(self, holds, interval_s=0.02, limit_s=30.0):
        """Wait for a condition, and return whether it holds."""
        end_s = self.loop.now_s + limit_s
        while not holds() and self.loop.now_s < end_s:  # noqa: ASYNC110 - no event reports it
            await asyncio.sleep(interval_s)
        return bool(holds())

    # Processes

    def spawn(self, name, work):
        """Run a coroutine in the process of this name, and return its task."""
        processes = self.world.processes
        processes[name] = processes.get(name) or self.network.add(name, name)
        return processes[name].start(work)

    def kill_all(self):
        """Kill the servers, the schedulers and the clients."""
        for process in self.world.processes.values():
            process.kill()

    def _open_store(self, name, **changes):
        store = self.stores[name] = self.world.open_store(**changes)
        self.spawn(name, store.hints.run())
        return store

    def start_server(self, name, **changes):
        """Start a server, to which the balancer leads from now on."""

        async def start():
            store = self._open_store(name, **changes)
            self.services[name] = QueueService(store, ReadyNotifier(store.hints))
            rpc.serve(self.network, store, self.services[name])

        self.loop.run(is_done=self.spawn(name, start()).done)
        self.balance_to(name)

    def balance_to(self, server):
        listeners = self.network.listeners
        listeners[BALANCER, rpc.PORT] = listeners[server, rpc.PORT]

    def start_scheduler(self, number=1, **changes):
        """Start a scheduler with these settings, and return the event that stops it."""
        name, stop = f"scheduler{number}", asyncio.Event()

        async def run():
            self.schedulers[number] = Scheduler(self._open_store(name, **changes))
            await self.schedulers[number].run(stop)

        self.spawn(name, run())
        return stop

    def shards(self, number=1):
        """Return what a scheduler knows of the shards."""
        return list(self.schedulers[number]._table.shards.values())

    def client(self, name, server=BALANCER):
        entropy = self.world.entropy
        client = rpc.SimulatedClient(self.network, [server], timeout_s=TIMEOUT_S, entropy=entropy)
        return Client(self, client, name)

    # The topic

    def _create_topic(self, limits):
        setup, topic = self.world.setup, TopicSettings(lease_ms=LEASE_MS, journal=True)
        topic.durability = setup.durability.upper()
        topic.max_leased, topic.max_leases_per_second = limits
        note = RunNote(START_MS, {TOPIC: topic}, "simulation", durability=topic.durability)
        self.writer.note("simulation", "run", note)
        settings = ddq.TopicSettings(
            default_lease_duration=ms(LEASE_MS),
            journal=True,
            max_leased=limits[0],
            max_leases_per_second=limits[1],
        )
        operator = self.client("operator").unrecorded
        self.finish(operator.create_topic(TOPIC, shards=1, settings=settings))

    def command(self, name, root, *words):
        """Run a command on one of the shard's keys, on the master."""
        return self.world.leader.command(name, SHARD.key(root), *words)

    def history(self):
        self.writer.flush()
        return read_history(self._run.history)

    def journal(self):
        """Return the master's journal."""

        async def read():
            async with Redis(host=self.world.leader.ip, protocol=2) as store:
                await write_journal(self._run.journal, store, {TOPIC: 1})

        self.finish(read())
        return read_journal(self._run.journal)


class Client(Recorder):
    """A recorded client. The methods defined here return an error instead of raising it."""

    def __init__(self, deployment, client, name):
        super().__init__(deployment.writer, client, name)
        self._key_limit = deployment.key_limit

    async def add(self, task_id, delay_ms, max_attempts=3, payload="payload", **options):
        """Enqueue a task."""
        if self._key_limit:
            options |= {"key": "k", "key_limit": self._key_limit}
        options["retry_policy"] = ddq.RetryPolicy(max_attempts, ms(20), jitter=0.0)
        data = f"{payload} of {task_id}".encode()
        return await attempt(
            self.enqueue(TOPIC, data, task_id=task_id, delay=ms(delay_ms), **options)
        )

    async def look(self, task_id):
        return await attempt(self.get_task(TOPIC, task_id))

    async def remove(self, task_id, *, revoke=False):
        return await attempt(self.cancel(TOPIC, task_id, revoke_lease=revoke))

    async def lease(self, lease_ms=LEASE_MS, wait_ms=0):
        """Return up to two leases; none after an error."""
        call = self.retrieve(TOPIC, max_tasks=2, lease=ms(lease_ms), wait=ms(wait_ms))
        return [] if isinstance(leases := await attempt(call), DdqError) else leases

    async def settle(self, lease, how):
        """End a lease in one of these ways. Any other way leaves it to expire."""
        match how:
            case "ack" if self._key_limit:
                await attempt(self.ack(lease, result=b"result of " + lease.token))
                await self.look(lease.id)
            case "ack":
                await attempt(self.ack(lease))
            case "nack":
                await attempt(self.nack(lease, error="failed"))
            case "release":
                await attempt(self.release(lease))
            case "again":
                await attempt(self.run_again(lease, delay=ms(20)))
            case "snooze":
                await attempt(self.snooze(lease, ms(30)))
            case "extend":
                await attempt(self.extend(lease, ms(LEASE_MS)))
                await self.settle(lease, "ack")


def _role_without_offsets(node, session, role=Valkey.do_role):
    """Serve ROLE as some managed stores do, in which only WAIT protects a write."""
    reply = role(node, session)
    return reply if node.source else [*reply[:2], [[ip, port, "0"] for ip, port, _ in reply[2]]]


@contextmanager
def deployed(engine, setup, seed=0, scripts=None, limits=(0, 0)):
    """Yield a whole store with the topic and the server api1.

    Args:
        limits: the topic's max_leased and max_leases_per_second.
    """
    with ExitStack() as stack:
        run = Run(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        # The writer outlasts the world, whose cancelled calls are recorded too.
        writer = stack.enter_context(HistoryWriter(run.history, start_ns=0))
        if not setup.has_terms:
            stack.enter_context(mock.patch.object(Valkey, "do_role", _role_without_offsets))
        world = stack.enter_context(simulated(engine, setup, seed))
        world.settings = replace(world.settings, **SETTINGS)
        world.scripts = scripts or default_scripts()
        loop, events = world.loop, itertools.count()
        stand_ins = {
            # To the checker, a call that begins at the very time of a reply is concurrent with it.
            "time.monotonic_ns": lambda: round(loop.now_s * 1e9) + next(events),
            "time.clock_gettime": lambda _: loop.now_s,
        }
        for name, stand_in in stand_ins.items():
            stack.enter_context(mock.patch(name, stand_in))
        deployment = Deployment(world, run, writer)
        stack.callback(lambda: loop.finish(deployment._close()))
        deployment._start_store()
        deployment.start_server("api1")
        deployment._create_topic(limits)
        yield deployment
