"""Lists every scenario with the claim that it tests, its faults and its gates.

A scenario's modes are the durability levels that promise to survive all of its faults, according to
the fault catalogue. Unless the user chooses a mode, it runs in QUORUM if that is one of them, or
else in ALL. Faults that no mode promises to survive run only in the durability matrix.
"""

from __future__ import annotations

from collections.abc import Mapping

from chaos.clusters import NotAvailableError
from chaos.plan.scenarios.connections import CONNECTIONS
from chaos.plan.scenarios.generated import GeneratedScenario
from chaos.plan.scenarios.hosts import HOSTS
from chaos.plan.scenarios.scenario import Scenario, ScriptedScenario, step, times
from chaos.workloads import WORKLOADS

REGRESSION: tuple[ScriptedScenario, ...] = (
    ScriptedScenario(
        "master-killed",
        "a killed master takes nothing with it that was confirmed",
        lambda rng: [
            [step("kill", "master", hold) for hold in times(rng, 2, 0.2, 4.0)],
        ],
        failovers=2,
    ),
    ScriptedScenario(
        "cancel-race-master-killed",
        "a cancel that races with a promotion stays final when the master is killed",
        lambda rng: [[step("kill", "master", rng.uniform(2.0, 3.0), wait=2.0)]],
        workload="cancel-race",
        duration_s=15.0,
        failovers=1,
        gates={"cancels that beat the promotion": 5, "cancels that the promotion beat": 5},
        core=True,
    ),
    ScriptedScenario(
        "reminders-master-killed",
        "deadlines and cancels by key hold when the master is killed",
        # The waits make the run long enough for the schedulers' periodic sweep, which purges dead
        # tasks whose retention has passed.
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
        },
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
        "a master that is paused for about as long as Sentinel waits confirms nothing that its "
        "successor lacks",
        lambda rng: [
            # The wait lets Sentinel finish its failover, which outlasts the first pause.
            [step("pause", "master", hold, wait=2.0) for hold in times(rng, 2, 1.0, 3.0)],
        ],
        failovers=1,
        workload="libraries",
        gates={"leases extended and acked": 3},
    ),
    ScriptedScenario(
        "old-master-believed",
        "an old master that continues right after its replacement, with clients that know "
        "nothing of it, confirms nothing",
        lambda _: [
            [step("pause-until-replaced", "master", 3.0, wait=3.0, settle=False)],
            [step("partition-clients", "sentinels", 8.0, direction="both")],
        ],
        duration_s=20.0,
        failovers=0,
    ),
    ScriptedScenario(
        "pause-then-isolate",
        "an election that outlives the pause behind it, and completes behind a cut, takes nothing "
        "with it that was confirmed meanwhile",
        lambda _: [[step("pause-then-isolate", "master-host", 8.0, second="isolate")]],
        duration_s=30.0,
    ),
    ScriptedScenario(
        "pause-then-pause",
        "a replica that is paused between its selection and its promotion takes nothing with it "
        "that was confirmed meanwhile",
        lambda _: [
            # After the master was silent, QUORUM delays writes for 17.8 s in any case. The last
            # pause is longer, so that this delay alone cannot prevent a loss.
            [
                step("pause-then-pause", "master-host", hold, second="pause")
                for hold in (2.0, 3.5, 15.0)
            ]
        ],
        duration_s=30.0,
    ),
    ScriptedScenario(
        "master-cut-off",
        "a master's host that is cut off, for a moment or for long, with clients on its side, "
        "confirms nothing that the others lack",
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
        "a master that grew its log while it was isolated is not chosen after its return",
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
        "a failover that Sentinel makes without waiting for the replica loses nothing in ALL",
        lambda _: [[step("failover-plain", "master", 0.5, coordinated=False) for _ in range(2)]],
        failovers=2,
    ),
    ScriptedScenario(
        "endpoint-moves",
        "behind a redis:// primary endpoint that follows each failover late, ALL loses nothing",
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
        "a master and its replica on the wrong side of a partition confirm nothing in ALL",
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
        "a master that comes back at once without its disk, or the end of it, is not followed",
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
        "a scheduler that was stopped for longer than its lease moves nothing when it goes on",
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
        "scheduler-leader-killed",
        "another scheduler takes over, and nothing is promoted twice",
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
        "a scheduler whose clock is off by more than max_clock_skew moves nothing, and another one "
        "takes over",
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
        "schedulers that lose the store, or whose connections hang, do no harm and come back",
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
        "connections over which nothing arrives any more end in unknown outcomes, never wrong ones",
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
        "an API process that dies in the middle of requests leaves each of them done or not done",
        lambda rng: [[step("kill", "api", hold, settle=False) for hold in times(rng, 4, 0.5, 3.0)]],
    ),
    ScriptedScenario(
        "sentinel-lost",
        "the queue works while a Sentinel is away",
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
        "one replica may be away, and come back without its disk",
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
        "a node whose disk is full refuses writes, and nothing is half done",
        lambda rng: [
            [
                step("full-disk", "replica", rng.uniform(2, 4)),
                step("full-disk", "master", rng.uniform(2, 4)),
            ]
        ],
    ),
    ScriptedScenario(
        "slow-disk",
        "a node whose disk is slow makes all requests slow, and nothing is half done",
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
        "a store's clock that is wrong makes calls end with CLOCK_UNSAFE, not too early",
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
        "the store forgets scripts and closes connections, and clients notice only its latency",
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
        "a Sentinel that dies in the middle of its failover costs time, and nothing else",
        lambda _: [[step("sentinel-crash", "master", 0.5, moment="crash-after-election")]],
        duration_s=45.0,
        failovers=1,
    ),
    ScriptedScenario(
        "unequal-replicas",
        "whichever replica Sentinel prefers, and whichever other is attached, ALL loses nothing",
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
        "everything",
        "processes of ddq die and hang while the store fails over",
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

FAILOVER = ScriptedScenario(
    "failover",
    "what a failover may take with it, by mode",
    lambda _: [[step("kill", "master", 2.5) for _ in range(5)]],
    duration_s=10.0,
    failovers=1,
)

SMOKE = ("master-killed", "scheduler-leader-stopped")
SCENARIOS: Mapping[str, Scenario] = {
    each.name: each for each in (*REGRESSION, EXPLORATORY, FAILOVER)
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
