"""Lists every scenario with the claim that it tests, its faults and its gates.

A scenario's modes are the durability levels that promise to survive all of its faults, according to
the fault catalogue. Unless the user chooses a mode, it runs in QUORUM. Faults that no mode promises
to survive run only in the durability matrix.
"""

from __future__ import annotations

from collections.abc import Mapping

from chaos.checker.gates import DEPOSED, INSPECTIONS, RECOVERIES, STRANDED
from chaos.checker.race_counts import STORM_GATES
from chaos.checker.tenant_counts import FULL_AT_FAILOVER, TENANT_GATES
from chaos.clusters import NotAvailableError
from chaos.plan.scenarios.connections import CONNECTIONS
from chaos.plan.scenarios.decks import STRANDINGS_COUNT
from chaos.plan.scenarios.generated import GeneratedScenario
from chaos.plan.scenarios.hosts import HOSTS
from chaos.plan.scenarios.scenario import Scenario, ScriptedScenario, step, times
from chaos.plan.scenarios.storm import StormScenario
from chaos.workloads import WORKLOADS

REGRESSION: tuple[ScriptedScenario, ...] = (
    ScriptedScenario(
        "master-killed",
        "no confirmed write is lost when the master is killed",
        lambda rng: [
            [step("kill", "master", hold) for hold in times(rng, 2, 0.2, 4.0)],
        ],
        failovers=2,
    ),
    ScriptedScenario(
        "cancel-race-master-killed",
        "a cancel confirmed just as its task becomes due stays final when the master is killed",
        lambda rng: [[step("kill", "master", rng.uniform(2.0, 3.0), wait=2.0)]],
        workload="cancel-race",
        duration_s=15.0,
        failovers=1,
        gates={"cancels that beat the promotion": 5, "cancels that the promotion beat": 5},
        core=True,
    ),
    ScriptedScenario(
        "reminders-master-killed",
        "deadlines, successors and cancels by key are still honored when the master is killed",
        # The wait before each kill makes the run long enough for the schedulers' periodic sweep,
        # which purges dead tasks whose retention has passed.
        lambda rng: [[step("kill", "master", hold, wait=3.0) for hold in times(rng, 2, 2.0, 3.0)]],
        workload="reminders",
        failovers=1,
        gates={
            "tasks expired": 50,
            "tasks cancelled by key": 200,
            "tasks running at a cancel by key": 1,
            "cancels by key of several steps": 1,
            "cancels by key retried": 1,
            "dead tasks deleted in bulk": 10,
            "dead tasks purged by retention": 1,
            "successors of settled leases": 5,
            "successors of expired leases": 1,
            "successors replaced": 1,
            "successors cancelled": 1,
        },
    ),
    ScriptedScenario(
        "tenants-master-killed",
        "key limits hold and results stay the same when the master is killed",
        lambda rng: [[step("kill", "master", rng.uniform(2.0, 3.0), wait=5.0)]],
        workload="tenants",
        duration_s=15.0,
        failovers=1,
        # A single failover can fall between two bursts.
        gates={name: 1 for name in TENANT_GATES if name != FULL_AT_FAILOVER},
    ),
    ScriptedScenario(
        "workers-killed",
        "the tasks of a worker that is killed in the middle of its handlers run again",
        lambda rng: [
            [step("kill", "worker", hold, settle=False) for hold in times(rng, 2, 0.2, 1.0)]
        ],
        workload="libraries",
        duration_s=10.0,
        gates={"handlers interrupted": 1},
    ),
    ScriptedScenario(
        "master-paused",
        "no confirmed write is lost when the master is paused for about Sentinel's down-after time",
        lambda rng: [
            # ``wait`` delays the second pause, so that Sentinel can finish the failover that the
            # first pause started.
            [step("pause", "master", hold, wait=2.0) for hold in times(rng, 2, 1.0, 3.0)],
        ],
        failovers=1,
        workload="libraries",
        gates={"leases extended and acked": 3},
    ),
    ScriptedScenario(
        "old-master-believed",
        "a paused master that resumes just after it was replaced confirms no write, even if ddq "
        "cannot reach the Sentinels to learn of the failover",
        lambda _: [
            [step("pause-until-replaced", "master", 3.0, wait=3.0, settle=False)],
            [step("partition-clients", "sentinels", 8.0, direction="both")],
        ],
        duration_s=20.0,
        failovers=0,
    ),
    ScriptedScenario(
        "master-cut-off",
        "no confirmed write is lost when the master's host is cut off from the other hosts, "
        "briefly or for long, while clients still reach it",
        lambda rng: [
            [
                *(
                    step("partition-short", "master-host", hold, clients="both")
                    for hold in times(rng, 1, 1.2, 2.6)
                ),
                step(
                    "partition-host",
                    "master-host",
                    5.0,
                    wait=2.0,
                    direction="both",
                    clients="both",
                ),
            ],
        ],
        duration_s=40.0,
        failovers=1,
        core=True,
    ),
    ScriptedScenario(
        "isolate-heal-crash",
        "no confirmed write is lost when an isolated old master returns with unconfirmed writes in "
        "its log, and the new master is then killed",
        lambda rng: [
            [
                step(
                    "partition-host",
                    "master-host",
                    rng.uniform(4.0, 6.0),
                    settle=False,
                    direction="both",
                    clients="both",
                ),
                step("kill", "master", rng.uniform(1.0, 3.0), wait=rng.uniform(0.2, 0.6)),
            ]
        ],
        failovers=2,
        workload="lease-race",
        gates={"late acks accepted": 10, "stale tokens refused": 10},
    ),
    ScriptedScenario(
        "planned-failover",
        "a coordinated failover loses nothing",
        lambda _: [[step("failover", "master", 0.5, coordinated=True) for _ in range(2)]],
        failovers=2,
        workload="operators",
        gates={
            "pauses that held tasks back": 1,
            "tasks purged": 20,
            "tasks redriven and delivered": 5,
            "dead tasks deleted": 2,
            "tasks listed": 50,
            "topics deleted": 1,
        },
    ),
    ScriptedScenario(
        "plain-failover",
        "a failover that Sentinel makes without waiting for the replica loses nothing",
        lambda _: [[step("failover-plain", "master", 0.5, coordinated=False) for _ in range(2)]],
        failovers=2,
    ),
    ScriptedScenario(
        "forced-promotions",
        "no confirmed write is lost when an operator promotes a lagging replica, or promotes a "
        "replica without the Sentinels",
        lambda _: [
            [
                step("failover-lagging", "replica", 2.5),
                step("promote", "replica", 1.0, wait=2.0, followed=True),
            ]
        ],
        failovers=1,
    ),
    ScriptedScenario(
        "endpoint-moves",
        "no confirmed write is lost behind a redis:// primary endpoint that switches to each new "
        "master after a delay",
        lambda rng: [
            [
                step("failover-plain", "master", 0.5, coordinated=False),
                step("kill", "master", rng.uniform(2, 4), wait=3.0),
                step("pause", "master", rng.uniform(2, 4), wait=3.0),
            ]
        ],
        failovers=2,
        endpoint=True,
    ),
    ScriptedScenario(
        "cut-through-a-host",
        "no confirmed write is lost when a master and one replica are cut off from the rest",
        lambda rng: [
            [
                step(
                    "partition-through",
                    "master",
                    rng.uniform(4.5, 7.0),
                    sentinels=sentinels,
                    clients="both",
                )
                for sentinels in (0, 1)
            ]
        ],
        duration_s=40.0,
        failovers=1,
    ),
    ScriptedScenario(
        "returning-master",
        "replicas do not copy a master that restarts at once with an empty disk or a truncated "
        "append-only file",
        lambda _: [
            [
                step("empty-disk", "master", 0.5),
                step("truncated-log", "master", 0.5, tail_bytes=100_000),
            ]
        ],
        failovers=2,
        workload="few-ids",
        gates={
            "tasks replaced": 10,
            "ids delivered again": 10,
            "contents refused for their id": 20,
            "changes at their revision": 10,
            "changes refused for their revision": 5,
            "batches with mixed results": 10,
        },
    ),
    ScriptedScenario(
        "scheduler-leader-stopped",
        "a scheduler that was paused for longer than its leader lease promotes no task under that "
        "lease when it resumes",
        lambda rng: [
            [
                step("pause", "scheduler-leader", hold, settle=False)
                for hold in times(rng, 3, 2.5, 5.0)
            ]
        ],
        workload="cancel-race",
        gates={"cancels that beat the promotion": 20, "cancels that the promotion beat": 20},
    ),
    ScriptedScenario(
        "scheduler-leader-cut-off",
        "a promote that reaches the store after a standby has taken over moves no task",
        lambda rng: [
            [
                step("depose", "leader-store", hold, wait=2.0, settle=False)
                for hold in times(rng, 3, 0.0, 0.3)
            ]
        ],
        workload="cancel-race",
        duration_s=20.0,
    ),
    ScriptedScenario(
        "scheduler-leader-killed",
        "when the leading scheduler is killed, another takes over and no task is promoted twice",
        lambda rng: [
            [
                step("kill", "scheduler-leader", hold, settle=False)
                for hold in times(rng, 3, 0.5, 4.0)
            ]
        ],
        workload="cancel-race",
    ),
    ScriptedScenario(
        "scheduler-leader-skewed",
        "a scheduler whose clock is off by more than max_clock_skew_ms promotes no task, and "
        "another one takes over",
        lambda rng: [
            [
                step(
                    "clock-jump",
                    "scheduler-leader",
                    rng.uniform(2, 4),
                    settle=False,
                    offset_ms=offset_ms,
                )
                for offset_ms in (3_600_000, -60_000, 500)
            ]
        ],
        workload="cancel-race",
    ),
    ScriptedScenario(
        "scheduler-cut-off",
        "schedulers whose connections to the store hang or are cut break no promise, and reconnect",
        lambda rng: [
            [
                step(
                    "stalled",
                    "scheduler-store",
                    rng.uniform(3, 6),
                    settle=False,
                    stream="downstream",
                ),
                step("cut", "scheduler-store", rng.uniform(2, 4), settle=False),
            ]
        ],
        core=True,
    ),
    ScriptedScenario(
        "half-open",
        "a request over a half-open or reset connection may have an unknown outcome, but never "
        "gets a wrong reply",
        lambda rng: [
            [
                step("stalled", "api-store", rng.uniform(2, 5), settle=False, stream="downstream"),
                step("stalled", "client-api", rng.uniform(2, 5), settle=False, stream="downstream"),
                step("reset", "api-store", rng.uniform(1, 3), settle=False, stream="downstream"),
            ]
        ],
    ),
    ScriptedScenario(
        "api-killed",
        "when an API server is killed, each request in flight takes effect fully or not at all",
        lambda rng: [[step("kill", "api", hold, settle=False) for hold in times(rng, 4, 0.5, 3.0)]],
    ),
    ScriptedScenario(
        "sentinel-lost",
        "the queue keeps working while one Sentinel is killed, paused or cut off",
        lambda rng: [
            [
                step("kill", "sentinel", rng.uniform(2, 4)),
                step("pause", "sentinel", rng.uniform(1, 3)),
                step(
                    "partition-node",
                    "sentinel",
                    rng.uniform(2, 4),
                    direction="both",
                    clients="both",
                ),
            ]
        ],
    ),
    ScriptedScenario(
        "replica-lost",
        "no promise is broken when one replica is killed, paused or restarted with an empty disk",
        lambda rng: [
            [
                step("kill", "replica", rng.uniform(1, 4)),
                step("pause", "replica", rng.uniform(1, 3)),
                step("empty-disk", "replica", 1.0),
            ]
        ],
    ),
    ScriptedScenario(
        "full-disk",
        "a node whose disk is full confirms no write, and no request is partly applied",
        lambda rng: [
            [
                step("full-disk", "replica", rng.uniform(2, 4)),
                step("full-disk", "master", rng.uniform(2, 4)),
            ]
        ],
    ),
    ScriptedScenario(
        "slow-disk",
        "a node's slow disk delays requests, but no request is partly applied",
        lambda _: [
            [
                step("slow-disk", "replica", 3.0, sleep_ms=400),
                step("slow-disk", "master", 3.0, sleep_ms=20),
                step("slow-disk", "master", 3.0, sleep_ms=400),
            ]
        ],
    ),
    ScriptedScenario(
        "clock-jump",
        "when the master's clock jumps, calls may fail with CLOCK_UNSAFE, but no task is delivered "
        "early",
        lambda rng: [
            [
                step("clock-jump", "master", rng.uniform(2, 4), offset_ms=3_600_000),
                step("clock-jump", "master", rng.uniform(2, 4), offset_ms=-60_000),
                step("clock-jump", "master", rng.uniform(2, 4), offset_ms=500),
            ]
        ],
    ),
    ScriptedScenario(
        "connections-killed",
        "clients see only added latency when the master flushes its scripts, closes its "
        "connections or is briefly unreachable",
        lambda _: [
            [
                step("script-flush", "master", 0.0),
                step("client-kill", "master", 0.0),
                step("partition-clients", "master", 3.0, direction="both"),
            ]
        ],
        # Killing the connections also drops the servers' subscriptions to wake-ups, the store's
        # notifications that a task is ready. This workload depends on them, because its single
        # worker waits for nearly every task.
        workload="one-worker",
    ),
    ScriptedScenario(
        "sentinel-leader-dies",
        "a Sentinel that crashes while leading a failover delays recovery, but breaks no promise",
        lambda _: [[step("sentinel-crash", "master", 0.5, moment="crash-after-election")]],
        duration_s=45.0,
        failovers=1,
    ),
    ScriptedScenario(
        "unequal-replicas",
        "no confirmed write is lost with unequal replica priorities, or with an extra replica "
        "that is not listed in data_nodes",
        lambda rng: [
            [
                step("priorities", "replica", 6.0, priority=1, settle=False),
                step("stray-replica", "master", rng.uniform(1.5, 3.0)),
            ],
            [step("kill", "master", rng.uniform(0.5, 1.5), wait=3.0, settle=False)],
        ],
        failovers=1,
        workload="bursts",
        gates={"tasks due together": 200},
    ),
    ScriptedScenario(
        "writes-rejected",
        "schedulers and servers resume by their own retries after an outage without a failover",
        lambda rng: [[step("writes-rejected", "master", rng.uniform(6.0, 8.0))]],
    ),
    ScriptedScenario(
        "everything",
        "no promise is broken when ddq's processes are killed and paused while the store fails "
        "over",
        lambda rng: [
            [
                step("kill", "master", rng.uniform(0.5, 3)),
                step("pause", "master", rng.uniform(1, 3)),
                step(
                    "partition-host",
                    "master-host",
                    rng.uniform(3, 6),
                    direction="both",
                    clients="both",
                ),
            ],
            [
                step("pause", "scheduler-leader", rng.uniform(2, 4), settle=False, wait=4),
                step("kill", "api", rng.uniform(1, 3), settle=False),
                step("kill", "scheduler-leader", rng.uniform(1, 3), settle=False),
                step("pause", "api", rng.uniform(1, 3), settle=False),
            ],
        ],
        workload="bank",
        duration_s=45.0,
        failovers=1,
    ),
    *HOSTS,
    *CONNECTIONS,
)

EXPLORATORY = GeneratedScenario(
    "exploratory",
    "ddq keeps its promises in whatever application, faults and maintenance the seed generates",
)

STORM = StormScenario(
    "storm",
    "ddq keeps its promises under overlapping faults, and recovers in time while one fault stays",
    workload="storm",
    duration_s=90.0,
    failovers=12,
    gates={
        "faults verified": 50,
        DEPOSED: 5,
        STRANDED: STRANDINGS_COUNT,
        RECOVERIES: 6,
        INSPECTIONS: 200,
        "batches with mixed results": 30,
        **STORM_GATES,
        **TENANT_GATES,
    },
)

FAILOVER = ScriptedScenario(
    "failover",
    "repeated kills of the master lose no more than the durability mode allows",
    lambda _: [[step("kill", "master", 2.5) for _ in range(5)]],
    duration_s=10.0,
    failovers=1,
)

SMOKE = ("master-killed", "scheduler-leader-stopped")
ON_PLAIN_SENTINEL = (
    "master-killed",
    "master-paused",
    "old-master-believed",
    "master-cut-off",
    "forced-promotions",
    "cut-through-a-host",
    "unequal-replicas",
    "hosts-silent",
    "power-lost-everywhere",
    "hosts-replaced",
)
"""The nightly campaign also runs these scenarios on bare servers, which have no terms."""
SCENARIOS: Mapping[str, Scenario] = {
    each.name: each for each in (*REGRESSION, EXPLORATORY, STORM, FAILOVER)
}
CORE = tuple(each.name for each in REGRESSION if each.core)


def scenario(name: str) -> Scenario:
    """Return the scenario with this name; raise NotAvailableError if there is none."""
    try:
        return SCENARIOS[name]
    except KeyError:
        raise NotAvailableError(
            f"no scenario is called {name!r}; there are {', '.join(SCENARIOS)}"
        ) from None


assert all(each.workload in WORKLOADS for each in SCENARIOS.values())

__all__ = ["CORE", "REGRESSION", "SCENARIOS", "SMOKE", "scenario"]
