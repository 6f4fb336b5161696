"""Scenarios of ddq's processes, and of the connections between them and the store.

These run in the nightly campaign, not in `make chaos-full`.
"""

from __future__ import annotations

import random

from chaos.plan.scenarios.scenario import ScriptedScenario, Track, step

_FAILPOINTS = ("before-send", "after-send", "after-first-reply", "after-replies")


def _bad(link: str, rng: random.Random) -> Track:
    """Return steps that delay, fragment and then throttle a connection."""
    stream = "upstream" if link == "scheduler-store" else "downstream"
    return [
        step("slow", link, rng.uniform(1, 2), settle=False, stream=stream, latency_ms=200),
        step("sliced", link, rng.uniform(1, 2), settle=False, stream=stream),
        step("throttled", link, rng.uniform(1, 2), settle=False, stream=stream, rate_kib_s=8),
    ]


CONNECTIONS: tuple[ScriptedScenario, ...] = (
    ScriptedScenario(
        "processes-lost",
        "killing or pausing a standby scheduler makes no task late",
        lambda rng: [
            [
                step("kill", "scheduler", rng.uniform(0.5, 2), settle=False),
                step("pause", "scheduler", rng.uniform(1, 3), settle=False),
            ]
        ],
    ),
    ScriptedScenario(
        "replies-lost",
        "a request whose reply is lost after its effect is retried without a second effect",
        lambda rng: [
            [step("lost-replies", target, 12.0, settle=False, share=0.8, seed=rng.randrange(1_000))]
            for target in ("api", "scheduler")
        ],
    ),
    ScriptedScenario(
        "retries-under-resets",
        "a retried Retrieve leases no further tasks from the backlog of a Cluster, although the "
        "servers' connections to the store keep breaking",
        lambda rng: [
            [
                step(
                    "lost-replies",
                    "api",
                    6.0,
                    settle=False,
                    share=0.0,
                    reset_share=share,
                    seed=rng.randrange(1_000),
                )
                for share in (0.05, 0.15)
            ]
        ],
        workload="retries",
        sharded=True,
        gates={
            "store connections reset": 100,
            "declared retries with a backlog": 10,
            "undeclared retries with a backlog": 10,
            "retries through another server": 10,
        },
    ),
    ScriptedScenario(
        "failpoints",
        "when a ddq process crashes at any point of its exchange with the store, each request "
        "takes effect fully or not at all",
        lambda rng: [
            [
                step("failpoint", "api", rng.uniform(0.2, 1), settle=False, failpoint=failpoint)
                for failpoint in _FAILPOINTS
            ],
            [
                step(
                    "failpoint",
                    "scheduler-leader",
                    rng.uniform(0.2, 1),
                    wait=2.0,
                    settle=False,
                    failpoint=failpoint,
                )
                for failpoint in _FAILPOINTS
            ],
        ],
    ),
    ScriptedScenario(
        "processes-skewed",
        "no task is promoted early when the clock of a ddq process or of the master's host jumps",
        lambda rng: [
            [
                step("clock-jump", "api", rng.uniform(2, 4), settle=False, offset_ms=3_600_000),
                step("clock-jump", "scheduler", rng.uniform(2, 4), settle=False, offset_ms=-60_000),
                step("clock-jump", "master-host", rng.uniform(2, 4), offset_ms=2_500),
            ]
        ],
        duration_s=40.0,
    ),
    ScriptedScenario(
        "bad-connections",
        "delayed, fragmented or throttled connections slow requests down, but cause no wrong reply",
        lambda rng: [
            _bad("api-store", rng) + _bad("client-api", rng),
            _bad("scheduler-store", rng),
        ],
        duration_s=50.0,
    ),
    ScriptedScenario(
        "connections-lost",
        "ddq reconnects after connections are reset or refused, and no reply is wrong",
        lambda rng: [
            [
                step("cut", "api-store", rng.uniform(1, 3), settle=False),
                step("cut", "client-api", rng.uniform(1, 3), settle=False),
                step("reset", "client-api", rng.uniform(1, 3), settle=False, stream="upstream"),
            ],
            [step("reset", "scheduler-store", rng.uniform(2, 4), settle=False, stream="upstream")],
        ],
    ),
)

__all__ = ["CONNECTIONS"]
