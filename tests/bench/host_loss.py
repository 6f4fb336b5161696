"""How soon QUORUM acknowledges a write after the master's whole host is lost.

    make bench-host-loss
    make bench-host-loss SEED=7 ARGS='--losses 3 --only idle --json losses.json'

Each loss kills the master and its Sentinel, or freezes both, at a random moment. The server is
busy or idle. An idle server gets its first request at a random time during or after the failover.
Server and client have their default settings.

The delay runs from the moment at which the new master has its replica, or from the first request
if that comes later, to the first acknowledgement. The exit status is 1 if an acknowledged task is
lost or writes do not resume; with --strict also if a delay is over the target of 3 s.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import os
import random
import statistics
import sys
import time
from collections import deque
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import asdict, dataclass, field
from datetime import timedelta
from pathlib import Path

from chaos.clusters import ClusterError, StoreNode
from chaos.clusters.process import SentinelCluster
from chaos.clusters.process.sentinel import MASTER_NAME
from chaos.clusters.resp import ReplyError, as_list, as_pairs
from chaos.eventually import eventually
from chaos.faults import FaultContext, Mode, kind
from chaos.runner.errors import leaves
from chaos.runner.topics import create_topic
from chaos.systems.ddq.options import SystemOptions
from chaos.systems.ddq.processes import ProcessSystem
from ddq.client import Client
from ddq.config import Settings
from ddq.errors import DdqError

TARGET_S = 3.0
TOPIC = "host-loss"
FAULTS = {"silent": "silent-host", "killed": "kill"}
ACTIVITIES = ("busy", "idle")
MOMENT_MAX_S = 6.0
"""Longer than the period of ddq's routine query of the Sentinels, so that every phase is hit."""
FIRST_REQUEST_MAX_S = 10.0
WRITERS = 4
WRITER_PAUSE_S = 0.05
TIMEOUT_S = 90.0


@dataclass(frozen=True, slots=True)
class Loss:
    """The plan of one loss.

    Attributes:
        host: a key of FAULTS.
        before_s: the time from an acknowledged write to the loss.
        request_s: the time from the loss to the first request; 0 for a busy server.
    """

    number: int
    host: str
    activity: str
    before_s: float
    request_s: float


@dataclass(frozen=True, slots=True)
class Outcome:
    """The measurements of one loss; times are seconds since the loss.

    Attributes:
        replica_s: when the new master first listed its replica as online.
        acked_s: the new master's first acknowledgement.
        failed_calls: calls that failed after the client's own retries.
        acked, lost: tasks acknowledged around this loss, and how many of all tasks acknowledged by
            this store went missing in it.
    """

    loss: Loss
    replica_s: float
    acked_s: float
    failed_calls: int
    acked: int
    lost: int

    @property
    def delay_s(self) -> float:
        """The time for which a request waited although the store could confirm it."""
        return max(0.0, self.acked_s - max(self.replica_s, self.loss.request_s))


def draw(seed: int, count: int, activities: Sequence[str] = ACTIVITIES) -> list[Loss]:
    """Plan the losses; every combination of host and activity comes before any comes again."""
    rng = random.Random(seed)
    deck: list[tuple[str, str]] = []
    losses = []
    for number in range(1, count + 1):
        if not deck:
            deck = [*itertools.product(FAULTS, activities)]
            rng.shuffle(deck)
        host, activity = deck.pop()
        before_s = rng.uniform(0, MOMENT_MAX_S)
        request_s = 0.0 if activity == "busy" else rng.uniform(0, FIRST_REQUEST_MAX_S)
        losses.append(Loss(number, host, activity, round(before_s, 2), round(request_s, 2)))
    return losses


@dataclass(slots=True)
class Writes:
    """The calls around one loss.

    Attributes:
        acked: for each acknowledged id, when its call began and when it returned.
    """

    client: Client
    acked: dict[str, tuple[float, float]] = field(default_factory=dict)
    failed_calls: int = 0

    async def write(self) -> None:
        """Enqueue new tasks until one is acknowledged."""
        while True:
            began_s = time.monotonic()
            try:
                task_id = os.urandom(8).hex()
                await self.client.enqueue(TOPIC, task_id=task_id, delay=timedelta(days=1))
            except DdqError:
                self.failed_calls += 1
                await asyncio.sleep(WRITER_PAUSE_S)
            else:
                self.acked[task_id] = began_s, time.monotonic()
                return

    async def keep_writing(self) -> None:
        """Write until cancelled."""
        while True:
            await self.write()
            await asyncio.sleep(WRITER_PAUSE_S)

    async def write_after(self, wait_s: float) -> None:
        """Write one task after a wait."""
        await asyncio.sleep(wait_s)
        await self.write()

    def first_ack_s(self, lost_s: float, promoted_s: float) -> float | None:
        """Return the first acknowledgement that cannot be a reply of the old master in flight."""
        calls = self.acked.values()
        return min((end for at, end in calls if at >= lost_s or end >= promoted_s), default=None)


async def sentinels_are_ready(cluster: SentinelCluster, master: StoreNode) -> bool:
    """Return whether every Sentinel names the master and reaches all other nodes."""
    for sentinel in cluster.sentinels:
        replies = [await cluster.command(sentinel, "SENTINEL", "MASTER", MASTER_NAME)]
        for group in ("REPLICAS", "SENTINELS"):
            replies += as_list(await cluster.command(sentinel, "SENTINEL", group, MASTER_NAME))
        seen = [as_pairs(reply) for reply in replies]
        # A Sentinel can keep a peer's vote from the last failover, `master_down`, indefinitely.
        flags = {flag for each in seen for flag in each["flags"].split(",")} - {"master_down"}
        if seen[0]["ip"] != master.ip or flags != {"master", "slave", "sentinel"}:
            return False
    return True


async def watch_failover(cluster: SentinelCluster, old: StoreNode) -> tuple[float, float]:
    """Return when another node became master, and when that node had a replica online."""
    others = [node for node in cluster.data if node != old]
    promoted_s: list[float] = []

    async def has_replica() -> bool:
        for info in await asyncio.gather(*map(cluster.replication, others)):
            if info["role"] == "master":
                promoted_s.append(time.monotonic())
                return "state=online" in info.get("slave0", "")
        return False

    problem = "no new master had a replica"
    await eventually(
        has_replica, TIMEOUT_S, problem, error=ClusterError, ignoring=(OSError, ReplyError)
    )
    return promoted_s[0], promoted_s[-1]


async def lose_host(
    loss: Loss, cluster: SentinelCluster, system: ProcessSystem, client: Client, kept: set[str]
) -> Outcome:
    """Measure one loss, and reboot the host.

    Args:
        kept: the acknowledged ids that the store held so far; this loss updates the set.
    """
    await cluster.wait_until_in_sync(TIMEOUT_S)
    old, writes = await cluster.wait_for_master(), Writes(client)
    await cluster.until(
        lambda: sentinels_are_ready(cluster, old), TIMEOUT_S, "a Sentinel is behind"
    )
    async with asyncio.timeout(TIMEOUT_S):
        await writes.write()
    fault = kind(FAULTS[loss.host]).make(FaultContext(cluster), "master-host", {})
    async with asyncio.TaskGroup() as group:
        busy_count = WRITERS if loss.activity == "busy" else 0
        writers = [group.create_task(writes.keep_writing()) for _ in range(busy_count)]
        await asyncio.sleep(loss.before_s)
        await fault.inject()
        lost_s = time.monotonic()
        if not writers:
            group.create_task(writes.write_after(loss.request_s))
        promoted_s, replica_s = await watch_failover(cluster, old)
        problem = f"loss {loss.number}: no write was acknowledged"
        acked_s = await eventually(
            lambda: writes.first_ack_s(lost_s, promoted_s), TIMEOUT_S, problem, error=ClusterError
        )
        for writer in writers:
            writer.cancel()
    await fault.verify()
    kept.update(writes.acked)
    lost = kept - await system.stored_ids(TOPIC)
    kept -= lost
    await fault.heal()
    times_s = round(replica_s - lost_s, 3), round(acked_s - lost_s, 3)
    return Outcome(loss, *times_s, writes.failed_calls, len(writes.acked), len(lost))


async def run_store(
    losses: deque[Loss], outcomes: list[Outcome], folder: Path, starting: asyncio.Lock
) -> None:
    """Start a store with a server and a scheduler, and take losses until none is left."""
    cluster = SentinelCluster(
        folder=folder / "store", down_after_ms=2_000, as_shipped=True, terms=True
    )
    options = SystemOptions(apis=1, schedulers=1, leader_lease_ms=Settings().leader_lease_ms)
    system = ProcessSystem(cluster, folder / "ddq", options)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(cluster.stop)
        stack.push_async_callback(system.stop)
        async with starting:
            await cluster.start()
            await system.start()
        (client,) = await stack.enter_async_context(system.connect())
        await create_topic(client, TOPIC, Mode.QUORUM, timeout_s=TIMEOUT_S)
        # Until the other stores have started, which takes the CPU.
        async with starting:
            kept: set[str] = set()
        while losses:
            outcomes.append(await lose_host(losses.popleft(), cluster, system, client, kept))
            say(line(outcomes[-1]))


HEADING = (
    "loss  host    server     request s  replica s    ack s  delay s  failed calls  acked  lost"
)


def line(outcome: Outcome) -> str:
    """Format one loss under HEADING."""
    loss = outcome.loss
    return (
        f"{loss.number:>4}  {loss.host:<7} {loss.activity:<10} {loss.request_s:>9.2f} "
        f"{outcome.replica_s:>10.2f} {outcome.acked_s:>8.2f} {outcome.delay_s:>8.2f} "
        f"{outcome.failed_calls:>13} {outcome.acked:>6} {outcome.lost:>5}"
        f"{'  OVER' if outcome.delay_s > TARGET_S else ''}"
    )


def summary(outcomes: Sequence[Outcome]) -> str:
    """Return the median and maximum delay, and the count of lost tasks."""
    delays_s = [outcome.delay_s for outcome in outcomes]
    return (
        f"{len(outcomes)} losses: median {statistics.median(delays_s):.2f} s, maximum "
        f"{max(delays_s):.2f} s, {sum(each > TARGET_S for each in delays_s)} over {TARGET_S:g} s; "
        f"{sum(o.lost for o in outcomes)} of {sum(o.acked for o in outcomes):,} acknowledged "
        "tasks lost"
    )


def exit_code(outcomes: Sequence[Outcome], *, strict: bool) -> int:
    """Return 1 for a lost task, and with ``strict`` for a delay over the target."""
    return int(any(each.lost or (strict and each.delay_s > TARGET_S) for each in outcomes))


def say(text: str) -> None:
    """Print a line at once."""
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


async def bench(options: argparse.Namespace, outcomes: list[Outcome]) -> None:
    """Run the losses on ``--jobs`` stores side by side, and add each outcome as it is known."""
    losses = deque(draw(options.seed, options.losses, options.only or ACTIVITIES))
    folder = options.out / f"{time.strftime('%Y-%m-%d-%H-%M-%S')}-{options.seed}"
    say(f"seed {options.seed}; {os.cpu_count()} cores, load {os.getloadavg()[0]:.1f}")
    say(f"logs: {folder}\ntimes are seconds since the loss; down-after is 2 s\n\n{HEADING}")
    starting = asyncio.Lock()
    async with asyncio.TaskGroup() as group:
        for number in range(min(options.jobs, len(losses))):
            group.create_task(run_store(losses, outcomes, folder / str(number + 1), starting))


def positive(text: str) -> int:
    """Parse a count of at least 1."""
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"expected a whole number of at least 1, got {text!r}")
    return int(text)


def arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="host_loss", description=__doc__.partition("\n")[0])
    parser.add_argument("--seed", type=int, default=int(time.time()), help="default: a new one")
    parser.add_argument("--losses", type=positive, default=20, help="default: 20")
    parser.add_argument("--jobs", type=positive, default=3, help="stores side by side; default: 3")
    parser.add_argument("--only", action="append", choices=ACTIVITIES, help="may be repeated")
    parser.add_argument("--out", type=Path, default=Path("artifacts/host-loss"), help="for logs")
    parser.add_argument("--json", type=Path, help="file to write the measurements to as well")
    parser.add_argument("--strict", action="store_true", help="exit 1 if a delay is over 3 s")
    return parser.parse_args()


def main() -> int:
    """Run the benchmark and return its exit status."""
    options, failed = arguments(), False
    outcomes: list[Outcome] = []
    try:
        asyncio.run(bench(options, outcomes))
    except* (ClusterError, DdqError, OSError) as errors:
        failed = True
        for error in leaves(errors):
            say(f"failed: {str(error) or type(error).__name__}")
    if outcomes:
        say(f"\n{summary(outcomes)}")
    if options.json is not None:
        found = [asdict(each) | {"delay_s": round(each.delay_s, 3)} for each in outcomes]
        report = {"seed": options.seed, "target_s": TARGET_S, "losses": found}
        options.json.write_text(json.dumps(report, indent=1) + "\n")
    return int(failed) or exit_code(outcomes, strict=options.strict)


if __name__ == "__main__":
    sys.exit(main())
