"""Scenarios of whole hosts: their power, disks, clocks and network, and their operator's work.

These run in the nightly campaign, not in `make chaos-full`.
"""

from __future__ import annotations

from chaos.plan.scenarios.scenario import ScriptedScenario, step, times

HOSTS: tuple[ScriptedScenario, ...] = (
    ScriptedScenario(
        "power-lost",
        "no confirmed write is lost when one host loses power",
        lambda rng: [
            [
                step("power-loss", "master-host", rng.uniform(0.5, 3)),
                step("power-loss", "replica-host", rng.uniform(0.5, 3)),
            ]
        ],
        failovers=1,
    ),
    ScriptedScenario(
        "power-lost-everywhere",
        "no confirmed write is lost when all hosts lose power at once",
        lambda rng: [
            [
                *(step("power-loss-everywhere", "all-hosts", t) for t in times(rng, 2, 0.2, 1.5)),
                # The same node is master again after a cold start. Force a failover, so that the
                # data on a replica's disk is checked too.
                step("power-loss", "master-host", rng.uniform(0.5, 3)),
            ]
        ],
        duration_s=45.0,
        # Require fewer operations than usual: no write is confirmed during a cold start.
        gates={"operations": 400.0},
        failovers=1,
    ),
    ScriptedScenario(
        "log-damaged",
        "a node that is killed while rewriting its append-only file, or whose file is corrupted, "
        "recovers its data from the current master",
        lambda rng: [
            [
                step("kill-in-rewrite", "replica", rng.uniform(0.2, 1)),
                step("spoilt-log", "replica", 0.2),
                step("kill-in-rewrite", "master", rng.uniform(1.5, 3)),
                step("spoilt-log", "master", 0.2),
            ]
        ],
        duration_s=60.0,
        failovers=2,
    ),
    ScriptedScenario(
        "slow-and-alive",
        "slow processes and packet loss delay requests, but no request is partly applied",
        lambda rng: [
            [
                step("stutter", "master", rng.uniform(2, 4), pause_ms=300, run_ms=50),
                step("packet-loss", "replica-host", rng.uniform(2, 4), share=0.2),
                step("packet-loss", "master-host", rng.uniform(2, 4), share=0.2),
                step("stutter", "replica", rng.uniform(1, 3), pause_ms=300, run_ms=20),
            ],
            [
                step("stutter", "api", rng.uniform(2, 4), pause_ms=100, run_ms=20, settle=False),
                step(
                    "stutter",
                    "scheduler-leader",
                    rng.uniform(2, 4),
                    pause_ms=300,
                    run_ms=20,
                    settle=False,
                ),
                step(
                    "stutter",
                    "scheduler",
                    rng.uniform(1, 2),
                    pause_ms=300,
                    run_ms=100,
                    settle=False,
                ),
            ],
        ],
        duration_s=45.0,
    ),
    ScriptedScenario(
        "hosts-lost",
        "no confirmed write is lost when one host at a time is killed, paused, cut off or slowed "
        "down, even the master's",
        lambda rng: [
            [
                step("kill", "master-host", rng.uniform(0.5, 3)),
                step("pause", "replica-host", rng.uniform(1, 3)),
                step("kill", "replica-host", rng.uniform(0.5, 3)),
                step("pause", "master-host", rng.uniform(1, 3)),
                step("partition-host", "replica-host", 3.0, direction="in", clients="both"),
                step("stutter", "master-host", 2.0, pause_ms=300, run_ms=50),
                step("stutter", "replica-host", 2.0, pause_ms=300, run_ms=50),
            ]
        ],
        duration_s=70.0,
        failovers=1,
    ),
    ScriptedScenario(
        "guards-lost",
        "one paused or killed guard does not prevent a failover",
        lambda _: [
            [
                step("stop-guard", "guard", 6.0, of="replica", signal="SIGSTOP"),
                step("stop-guard", "guard", 1.0, of="master", signal="SIGKILL"),
            ],
            [step("kill", "master", 4.0, wait=2.0)],
        ],
        duration_s=20.0,
        failovers=1,
    ),
    ScriptedScenario(
        "hosts-silent",
        "no confirmed write is lost when a host stops responding and stays down",
        lambda rng: [
            [
                step("silent-host", "replica-host", rng.uniform(10, 13), wait=rng.uniform(1, 3)),
                step("silent-host", "master-host", 1.0, wait=rng.uniform(1, 3), stays=True),
            ]
        ],
        duration_s=60.0,
        failovers=1,
    ),
    ScriptedScenario(
        "cold-start",
        "a store that was shut down while a replica was behind comes back with every "
        "confirmed write, whichever host boots first",
        lambda rng: [
            [
                step(
                    "cold-start",
                    "all-hosts",
                    1.0,
                    wait=3.0,
                    order=rng.choice(("master,stale,current", "stale,master,current")),
                    gap_ms=rng.randrange(3_000),
                )
            ]
        ],
        duration_s=45.0,
        # Require fewer operations than usual: no write is confirmed for most of the run.
        gates={"operations": 400.0},
    ),
    ScriptedScenario(
        "sentinels-forget",
        "a node that missed writes does not become master when the Sentinels lose their files, "
        "even if it starts with --bootstrap",
        lambda _: [
            [
                step(
                    "cold-start",
                    "all-hosts",
                    1.0,
                    order="stale,master,current",
                    gap_ms=1_500,
                    sentinel_files="lost",
                )
            ]
        ],
        duration_s=45.0,
        gates={"operations": 400.0},
    ),
    ScriptedScenario(
        "host-lost-after-cold-start",
        "QUORUM keeps confirming writes with one host down, during a cold start and after it",
        lambda _: [
            [
                step("cold-start", "all-hosts", 1.0, sentinels_last=True, elect=True),
                step("kill", "replica-host", 1.0, wait=3.0, stays=True),
            ]
        ],
        duration_s=45.0,
        gates={"operations": 400.0},
    ),
    ScriptedScenario(
        "disks-older",
        "no confirmed write is lost when a node restarts from an older image or a truncated log, "
        "even beside a replica that lags",
        lambda _: [
            [
                step("older-disk", "replica", 1.0),
                step("older-disk", "master", 1.0),
                step("restart-then-isolate", "replica", 3.0),
                step("restart-then-isolate", "master", 3.0),
            ]
        ],
        duration_s=60.0,
    ),
    ScriptedScenario(
        "disk-restored",
        "a host that starts from an older image of its disk does not revive a deposed leader",
        lambda _: [[step("disk-image", "master-host", 5.0)]],
        duration_s=45.0,
        gates={"operations": 400.0},
    ),
    ScriptedScenario(
        "hosts-replaced",
        "no confirmed write is lost when hosts are replaced by the runbook, or an extra replica is "
        "added and removed",
        lambda rng: [
            [
                step("replace-host", "replica-host", 0.0),
                step("extra-replica", "master", rng.uniform(1, 2)),
                step("replace-host", "master-host", 0.0, hand_over=rng.random() < 0.5),
            ]
        ],
        duration_s=45.0,
        failovers=1,
    ),
    ScriptedScenario(
        "rolling-restart",
        "a restart of every process in turn loses nothing, and delays only writes that wait for a "
        "node",
        lambda _: [[step("rolling-restart", "all-hosts", 0.0)]],
        failovers=1,
    ),
    ScriptedScenario(
        "old-primary-lives",
        "ddq follows a redis:// endpoint that moves while its old primary keeps running",
        lambda _: [[step("endpoint-moved", "master", 0.0)]],
        duration_s=20.0,
        failovers=1,
        endpoint=True,
    ),
    ScriptedScenario(
        "data-lost",
        "a store that lost confirmed writes is rejected until an operator has restored a backup "
        "and accepted the loss",
        lambda rng: [[step("data-loss", "all-hosts", 2.0, disks=rng.choice(("older", "empty")))]],
        duration_s=10.0,
        # The history contains no fault: the only one is injected after recording has stopped.
        gates={"faults verified": 0, "operations during faults": 0},
    ),
    ScriptedScenario(
        "hosts-unplugged",
        "a host that is temporarily disconnected from the network confirms no write meanwhile",
        lambda rng: [
            [
                step("cable", "master-host", rng.uniform(2, 5)),
                step("cable", "replica-host", rng.uniform(2, 5)),
            ]
        ],
        duration_s=40.0,
        failovers=1,
    ),
    ScriptedScenario(
        "replica-cut-off",
        "no promise is broken when a replica is cut off, has a wrong clock, or restarts with a "
        "truncated append-only file",
        lambda rng: [
            [
                step(
                    "partition-node", "replica", rng.uniform(1, 4), direction="out", clients="both"
                ),
                step("truncated-log", "replica", 0.5, tail_bytes=1_000),
                step("clock-jump", "replica", rng.uniform(1, 3), offset_ms=-60_000),
                step("partition-clients", "sentinel", rng.uniform(1, 3), direction="both"),
                step("stutter", "sentinel", rng.uniform(1, 3), pause_ms=300, run_ms=20),
            ]
        ],
        duration_s=60.0,
    ),
    ScriptedScenario(
        "master-alone",
        "no confirmed write is lost when the master is cut off from all other nodes, its host "
        "from one other host, or the nodes are split at random",
        lambda rng: [
            [
                step(
                    "partition-node", "master", rng.uniform(3, 6), direction="both", clients="both"
                ),
                step("partition-ring", "master", rng.uniform(3, 6)),
                step("partition-any", "all-hosts", 3.0, clients="both", seed=rng.randrange(1_000)),
            ]
        ],
        duration_s=45.0,
    ),
    ScriptedScenario(
        "clock-drift",
        "when a store node's clock runs at the wrong speed, calls may fail with CLOCK_UNSAFE, but "
        "no task is delivered early",
        lambda rng: [
            [
                step("clock-drift", "master", rng.uniform(3, 5), rate_ppm=50_000),
                step("clock-drift", "replica", rng.uniform(2, 4), rate_ppm=-50_000),
                step("clock-drift", "master-host", rng.uniform(3, 5), rate_ppm=-5_000),
            ]
        ],
        duration_s=40.0,
    ),
)

__all__ = ["HOSTS"]
