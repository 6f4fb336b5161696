"""Level 3: clients race for two tasks while messages are lost and the store fails over.

The driver's choices determine the whole run. The checkers of `make chaos` judge its history.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass

from chaos.checker.bounds import Bounds
from chaos.checker.judge import judge_history
from chaos.checker.promises import CHECKERS, Checker
from chaos.checker.promises.g02_no_loss import served_after_loss
from chaos.checker.verdict import Found
from chaos.history.final import collect_final
from chaos.history.notes import FaultNote
from chaos.simulation.setup import Setup
from ddq.client import OnConflict
from ddq.config import UNLIMITED_ATTEMPTS
from ddq.errors import RollbackDetected
from ddq.store.pipeline.runner import Call
from tests.stateful import faults
from tests.stateful.deployment import TOPIC, attempt, deployed, ms

IDS = ("x", "y")
FAULTS_S = 0.8
"""Messages have faults for this long, and until the last failover is over."""
DRAIN_S = 8.0
BOUNDS = Bounds(clock_error_ms=1, lateness_ms=250, recovery_ms=3_000, takeover_ms=3_000)
"""All clocks of a simulation are one, to the millisecond that the store rounds to."""
STILL_WAITING = "G6 bounded lateness: a task is still waiting long after everything healed"
_SILENCE = Checker("G2", lambda view: Found(served_after_loss(view)))


class ClientsHangError(AssertionError):
    """Clients were not served after everything had healed, although no promise was broken."""


class PromiseBrokenError(AssertionError):
    """A simulation broke promises; the message is the summary of the first one.

    Attributes:
        summaries: of the first anomaly of each broken promise, by the promise's id.
    """

    def __init__(self, summaries):
        super().__init__(next(iter(summaries.values())))
        self.summaries = summaries


@dataclass(frozen=True)
class Scenario:
    """The kind of a simulation.

    Attributes:
        failovers_max_count: how often the store may fork; 0: it is one node. Any replica is
            promoted at any time.
        rollback: whether all nodes come back without the end of what they had confirmed: a fault
            that no durability claims to survive, and that must not go unnoticed.
        key_limit: see Deployment.
    """

    durability: str = "quorum"
    failovers_max_count: int = 0
    has_terms: bool = False
    rollback: bool = False
    key_limit: int = 0

    @property
    def setup(self):
        hosts_count = 3 if self.failovers_max_count else 1
        delays_s = (0.0001, 0.003 if self.failovers_max_count else 0.008)
        return Setup(hosts_count, self.has_terms, self.durability, copy_s=0.02, delays_s=delays_s)


ONE_NODE = Scenario()
PLAIN_FAILOVERS = Scenario("quorum", failovers_max_count=2)
TERM_FAILOVERS = Scenario("quorum", failovers_max_count=2, has_terms=True)
ROLLBACK = Scenario("all", failovers_max_count=1, rollback=True)
WITHOUT_BARRIER = Scenario("fast", failovers_max_count=1)
SAFE_SCENARIOS = (ONE_NODE, PLAIN_FAILOVERS, TERM_FAILOVERS)


@dataclass(frozen=True)
class SimulationResult:
    """A simulation that broke no promise: a digest of its events, and the races it reached."""

    trace: str
    races: Counter[str]


def simulate(engine, scripts, scenario, choose):
    """Run a simulation by the choices of ``choose``; see faults.Driver.

    Raises:
        PromiseBrokenError: the simulation broke a promise. ``error.__notes__`` has its log.
    """
    with deployed(engine, scenario.setup, choose(256), scripts) as it:
        race = _Race(it, scenario, faults.Driver(choose))
        try:
            (race.run_to_a_loss if scenario.rollback else race.run_to_the_drain)()
        except AssertionError as error:
            error.add_note(_log(it))
            raise
        history = it.history()
        trace = hashlib.sha256(repr((history, it.world.timeline)).encode()).hexdigest()
        return SimulationResult(trace, _sides(history) + Counter(race.reached))


class _Race:
    def __init__(self, it, scenario, driver):
        self._it, self._scenario, self._driver = it, scenario, driver
        self.reached = set()
        self._ids = {"due": asyncio.Queue(), "leased": asyncio.Queue()}
        it.key_limit = scenario.key_limit
        if not scenario.rollback:
            # A second server may not have confirmed a lost write, and cannot know of its loss.
            it.start_server("api2")
        for number in (1, 2):
            it.start_scheduler(number)
        self._message_faults = faults.MessageFaults(it, driver)
        it.network.interceptors += [self._watch_leaders, self._message_faults]
        actors = {"producer": self._produce, "canceller": self._interfere, "reader": self._read}
        actors |= {"worker1": self._work, "worker2": self._work}
        self._clients = [it.spawn(name, act(it.client(name))) for name, act in actors.items()]

    def _have_returned(self):
        return all(client.done() for client in self._clients)

    def run_to_a_loss(self):
        """Judge only whether the server goes on as if nothing were lost."""
        it, offset = self._it, self._it.world.leader.node.data.offset
        it.finish(self._driver.pause(0.05, 0.1, 0.2, 0.3))
        faults.lose_tail(it, self._driver, offset)
        it.finish(it.until(self._have_returned, limit_s=0.4))
        _require_promises(it.history(), None, None, [_SILENCE])

    def run_to_the_drain(self):
        """After the faults everything heals, and a worker acks what is left."""
        it = self._it
        it.writer.note("driver", "fault", FaultNote("interleaving"))
        it.finish(self._disturb())
        it.network.interceptors.remove(self._message_faults)
        it.world.tell("everything", "heals")
        it.writer.note("driver", "fault", FaultNote("interleaving", phase="heal"))
        have_returned = it.finish(it.until(self._have_returned))
        it.spawn("finisher", self._ack_all(it.client("finisher")))
        is_drained = it.finish(it.until(self._is_drained, limit_s=DRAIN_S))
        it.kill_all()
        it.start_server("api3")
        is_stopped = it.finish(self._accept_a_loss())
        final = it.finish(self._read_final(is_drained))
        _require_promises(it.history(), it.journal(), final, CHECKERS)
        # Last: clients also fail after a detected loss, which a promise names better.
        if is_stopped or not have_returned:
            raise ClientsHangError("the store reports a loss" if is_stopped else "clients hang")

    async def _disturb(self):
        it, scenario, end_s = self._it, self._scenario, self._it.loop.now_s + FAULTS_S
        for number in range(scenario.failovers_max_count):
            if number and (self._have_returned() or not self._driver.once_in(2)):
                break
            await self._driver.pause(0.0, 0.02, 0.05, 0.1, 0.15, 0.2)
            await faults.fail_over_at_will(it, self._driver)
            self.reached.add("failover")
            assert await it.until(lambda: it.world.is_whole), "the store did not become whole"
        await it.until(self._have_returned, limit_s=end_s - it.loop.now_s)

    def _is_drained(self):
        return not any(self._it.command("ZCARD", root) for root in ("tasks", "ready", "leases"))

    async def _accept_a_loss(self):
        """Return whether the topic has stopped after a loss, and make it readable again."""
        it = self._it
        probe = it.client("probe").unrecorded
        if not isinstance(await attempt(probe.get_task(TOPIC, "x")), RollbackDetected):
            return False
        store, call = it.stores["api3"], Call(it.loop.now_s + 5.0)
        await store.recovery_api.accept_rollback_of_registry(call)
        await store.recovery_api.accept_rollback(await store.topics.require(TOPIC, call), call)
        return True

    async def _read_final(self, is_drained):
        reader = self._it.client("final reader")
        for task_id in IDS:
            await reader.look(task_id)
        return await collect_final(
            reader.unrecorded, [TOPIC], drained=is_drained, trimmed={TOPIC: [0]}
        )

    def _watch_leaders(self, end, message):
        """Note which sides of the race between the two schedulers are reached."""
        it, name = self._it, end.peer.process.name if end.peer else ""
        if not name.startswith("scheduler"):
            return
        if sum(bool(shard.leadership) for number in (1, 2) for shard in it.shards(number)) > 1:
            self.reached.add("two schedulers assumed that they lead")
        if b"NOT_LEADER" in message:
            self.reached.add("a deposed leader was refused")
            if any(shard.more for shard in it.shards(int(name[-1]))):
                self.reached.add("leader deposed in the middle of a batch")

    # The clients

    async def _produce(self, client):
        driver = self._driver
        delay_ms, attempts = driver.pick(0, 20, 60), driver.pick(3, UNLIMITED_ATTEMPTS)
        await client.add("x", delay_ms, attempts)
        self._it.loop.call_later(delay_ms / 1_000, self._ids["due"].put_nowait, "x")
        await client.add("y", delay_ms, max_attempts=1)
        if driver.once_in(2):
            # The same once more: nothing happens, and that has to be true.
            await client.add("x", delay_ms, attempts)

    async def _read(self, client):
        for _ in range(2):
            await self._driver.pause(0.0, 0.03, 0.1)
            await client.look(self._driver.pick(*IDS))

    async def _interfere(self, client):
        task_id = self._driver.pick(*IDS)
        # At a random time, a request would seldom meet a Retrieve, a lease or an ack.
        if moment := self._driver.pick("", "due", "leased"):
            with suppress(TimeoutError):
                task_id = await asyncio.wait_for(self._ids[moment].get(), 0.4)
        await self._driver.pause(*((0.0, 0.01) if moment == "due" else (0.0, 0.05, 0.1, 0.2)))
        match what := self._driver.pick("cancel", "revoke", "move", "debounce", "enqueue"):
            case "cancel" | "revoke":
                await client.remove(task_id, revoke=what == "revoke")
            case "move":
                await attempt(client.reschedule(TOPIC, task_id, delay=ms(30)))
                await client.remove(task_id)
            case "debounce":
                await _debounce(client, task_id, OnConflict.DEBOUNCE)
                await _debounce(client, task_id, OnConflict.DEBOUNCE_OR_FOLLOW)
            case "enqueue":
                await client.add(task_id, 0)

    async def _work(self, client):
        driver = self._driver
        for _ in range(3):
            for lease in await client.lease(driver.pick(100, 250), driver.pick(0, 60, 150)):
                self._ids["leased"].put_nowait(lease.id)
                if driver.once_in(5):
                    # Other clients seldom hit a lease, so its holder adds most of the successors.
                    await _debounce(client, lease.id, OnConflict.DEBOUNCE_OR_FOLLOW)
                    if driver.once_in(2):
                        await client.remove(lease.id)
                await driver.pause(0.0, 0.0, 0.0, 0.09)
                ways = ("ack", "ack", "nack", "again", "release", "snooze", "extend", "die")
                await client.settle(lease, driver.pick(*ways))

    async def _ack_all(self, client):
        while True:
            for lease in await client.lease(5_000, 200):
                await client.settle(lease, "ack")
            await asyncio.sleep(0.01)


async def _debounce(client, task_id, mode):
    await client.add(task_id, 30, payload="event", on_conflict=mode, debounce_limit=ms(40))


def _require_promises(history, journal, final, checkers):
    """Raise PromiseBrokenError, or AssertionError if a promise could not be judged."""
    results = judge_history(history, journal, final, bounds=BOUNDS, checkers=checkers).results
    summaries = {e.id: e.anomalies[0]["summary"] for e in results.promises if e.anomalies}
    if final is not None and not final.drained:
        # A lease that expires and is never ended, for example: no entry of the journal shows it.
        summaries.setdefault("G6", STILL_WAITING)
    if summaries:
        raise PromiseBrokenError(summaries)
    # Unless some request is answered at once, nothing tells when, by the clients' time, a task was
    # ready. test_delivery.py judges G14 in simulations in which all are.
    unknown = [f"{e.id}: {why}" for e in results.promises if e.id != "G14" for why in e.unknown]
    assert not unknown, f"not judged: {unknown}"


def _log(it):
    lines = list(it.world.timeline)
    for op in it.history().ops:
        outcome = f"{op.op} {getattr(op.request, 'id', '')} -> {op.error or op.outcome}"
        leases = [lease.id for lease in getattr(op.reply, "leases", ())]
        if op.end >= 0:
            lines.append((op.closed_ns / 1e9, " ".join([f"{op.process}:", outcome, *leases])))
    lines.sort(key=lambda line: line[0])
    return "\n".join(f"{1_000 * at_s:>6.0f} ms  {text}" for at_s, text in lines)


def _sides(history):
    """Count the sides of the clients' races. Tests require that both sides are reached."""
    sides = Counter()
    granted = [op.reply.leases for op in history.ops if op.op == "retrieve" and op.ok]
    expiries_ms = {lease.token: lease.expire_ms for leases in granted for lease in leases}
    for op in history.ops:
        if op.outcome == "info":
            sides["outcome unknown"] += op.error == "OUTCOME_UNKNOWN"
        elif op.op == "enqueue" and op.ok and op.reply.is_successor:
            sides["successor stored"] += 1
        elif op.op == "cancel":
            sides["cancel came in time" if op.ok else f"cancel got {op.error}"] += 1
        elif op.op in {"ack", "extend", "nack"}:
            sides[f"{op.op} {'held' if op.ok else op.error}"] += 1
        if op.op == "ack" and op.ok:
            is_late = op.reply.store_ms >= expiries_ms[op.request.token]
            sides[f"ack accepted {'after' if is_late else 'before'} its expiry"] += 1
    return sides
