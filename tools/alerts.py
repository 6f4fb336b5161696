"""What to alert on: a table, and the rules and their tests for Prometheus that are made from it.

`make gen` writes docs/reference/ and deploy/prometheus/ddq.rules.yaml from here, and from the
examples of each alert deploy/prometheus/ddq.rules.test.yaml for `promtool test rules`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

import yaml

STEP_S = 15
"""Between two samples of an example."""
EVAL_MINUTES = 15
"""When an example is looked at: every rate is known by then, and every alert has been held."""
SAMPLES_COUNT = EVAL_MINUTES * 60 // STEP_S
HEAD = "# Generated from tools/alerts.py by `make gen`. Do not edit.\n"


@dataclass(frozen=True, slots=True)
class Alert:
    """A condition that needs a person.

    Attributes:
        severity: "critical": now; "warning": today.
        hold_minutes: how long it has to be true.
        when: PromQL.
        means: what has happened.
        do: what to do.
        fires: series, in the notation of promtool, of which it is true.
        quiet: series of which it is not, as close to it as they come.
        labels: of the alert that fires, beside its severity.
        also_fires: further examples like ``fires``, by their descriptions.
    """

    name: str
    severity: str
    hold_minutes: int
    when: str
    means: str
    do: str
    fires: Mapping[str, str]
    quiet: Mapping[str, str]
    labels: Mapping[str, str] = field(default_factory=dict)
    also_fires: Mapping[str, Mapping[str, str]] = field(default_factory=dict)


def constant(value: float) -> str:
    """A gauge that stays as it is."""
    return f"{value}x{SAMPLES_COUNT}"


def growing(by: float) -> str:
    """A counter that grows by so much from each sample to the next."""
    return f"0+{by}x{SAMPLES_COUNT}"


def once(by: float = 1) -> str:
    """A counter that grows once, two minutes before the example is looked at."""
    late = 120 // STEP_S
    return f"0x{SAMPLES_COUNT - late} {by}x{late}"


def _histogram(name: str, below: str, above: str) -> dict[str, str]:
    """A histogram of which 99 % of the values lie in the bucket below, 1 % in that above."""
    return {
        f'{name}_bucket{{le="{below}"}}': growing(99),
        f'{name}_bucket{{le="{above}"}}': growing(100),
        f'{name}_bucket{{le="+Inf"}}': growing(100),
    }


def _errors(*reasons: str) -> str:
    return f'sum(increase(ddq_store_errors_total{{reason=~"{"|".join(reasons)}"}}[5m])) > 0'


def _error(reason: str) -> dict[str, str]:
    return {f'ddq_store_errors_total{{reason="{reason}"}}': once()}


def _unreachable(errors: str, *, serving: int, instance: str = "a") -> dict[str, str]:
    return {
        f'ddq_store_errors_total{{reason="STORE_UNREACHABLE", instance="{instance}"}}': errors,
        f'ddq_serving{{instance="{instance}"}}': constant(serving),
    }


def _ready(topic: str, *, ready: int, waiting: int, without_worker: int) -> dict[str, str]:
    return {
        f'ddq_topic_tasks{{topic="{topic}", state="ready"}}': constant(ready),
        f'ddq_topic_tasks_waiting_for_key{{topic="{topic}"}}': constant(waiting),
        f'ddq_topic_ready_tasks_without_worker{{topic="{topic}"}}': constant(without_worker),
    }


def _recent(outcome: str) -> str:
    return f'max by (topic) (increase(ddq_topic_outcomes_total{{outcome="{outcome}"}}[5m]))'


def _outcomes(topic: str, promoted: float = 0, **growth: float) -> dict[str, str]:
    """Return a topic's counters, which grow by these amounts from each sample to the next."""
    return {f'ddq_topic_promoted_total{{topic="{topic}"}}': growing(promoted)} | {
        f'ddq_topic_outcomes_total{{topic="{topic}", outcome="{outcome}"}}': growing(by)
        for outcome, by in ({"succeeded": 0} | growth).items()
    }


OTHER_ERROR = {'ddq_store_errors_total{reason="UNAVAILABLE"}': once()}

ALERTS = (
    Alert(
        "DdqNoScheduler", "critical", 1,
        "absent(ddq_scheduler_shards)",
        "no scheduler is reporting metrics. Without one, due tasks are not delivered and expired "
        "leases are not taken back",
        "start `ddq scheduler`, or check that Prometheus scrapes it",
        fires={"ddq_serving": constant(1)},
        quiet={"ddq_scheduler_shards": constant(0)},
    ),
    Alert(
        "DdqSchedulerStalled", "critical", 1,
        "ddq_scheduler_sweep_overdue_seconds > 15",
        "a scheduler is running, but hangs or cannot read some or all topics from the store. "
        "Unless another scheduler can, their due tasks are not delivered",
        "fix the error in that scheduler's log, such as a wrong password, an unreachable node or "
        "a damaged key; restart the scheduler if its `/livez` fails",
        fires={
            'ddq_scheduler_sweep_overdue_seconds{instance="a"}': growing(STEP_S),
            'ddq_scheduler_sweep_overdue_seconds{instance="b"}': constant(0),
        },
        # A failover is over within a minute.
        quiet={"ddq_scheduler_sweep_overdue_seconds": f"0x{SAMPLES_COUNT - 4} 15+15x3"},
        labels={"instance": "a"},
    ),
    Alert(
        "DdqTasksOverdue", "critical", 3,
        "max(ddq_scheduler_work_overdue_seconds) > 60",
        "due tasks or expired leases have been waiting for a scheduler for more than a minute: "
        "the schedulers' writes fail, or the schedulers are far behind",
        "find the topic with `ddq stats`, and fix the error in the schedulers' logs; if there is "
        "none, check the CPU usage of the schedulers and the store",
        fires={"ddq_scheduler_work_overdue_seconds": growing(STEP_S)},
        # A topic has just been resumed.
        quiet={"ddq_scheduler_work_overdue_seconds": once(3_600)},
    ),
    Alert(
        "DdqNoServer", "critical", 1,
        "absent(ddq_serving)",
        "no server is reporting metrics. Without one, tasks are neither enqueued nor delivered",
        "start `ddq serve`, or check that Prometheus scrapes it",
        fires={"ddq_scheduler_shards": constant(1)},
        quiet={"ddq_serving": constant(1)},
    ),
    Alert(
        "DdqConservationBroken", "critical", 0,
        "max(ddq_conservation_difference_tasks) > 0",
        "a shard's task counts do not add up (promise G11): tasks were lost or counted twice, "
        "because of a bug or because another program wrote to the store",
        "find the topic with `ddq stats`, keep a copy of the store's files, and report a bug",
        fires={"ddq_conservation_difference_tasks": constant(1)},
        quiet={"ddq_conservation_difference_tasks": constant(0)},
    ),
    Alert(
        "DdqRollback", "critical", 0, _errors("ROLLBACK_DETECTED"),
        "the store has lost writes that were confirmed at QUORUM or ALL, and requests for the "
        "affected shards are rejected",
        "if the alert persists, recover the writes from another node, or accept the loss with "
        "`ddq store accept-rollback`; see A detected rollback in docs/TROUBLESHOOTING.md",
        fires=_error("ROLLBACK_DETECTED"), quiet=OTHER_ERROR,
    ),
    Alert(
        "DdqClockUnsafe", "critical", 0, _errors("CLOCK_UNSAFE"),
        "the store's clock differs too much from that of a ddq process, or has jumped back, so "
        "requests are rejected",
        "synchronize the clocks of the store and ddq hosts; see Clocks in docs/TROUBLESHOOTING.md",
        fires=_error("CLOCK_UNSAFE"), quiet=OTHER_ERROR,
    ),
    Alert(
        "DdqStoreAway", "critical", 1,
        "ddq_serving == 0",
        "a server cannot reach the store, or the store has a setting that can lose writes, so "
        "requests fail with UNAVAILABLE",
        "read the reason at that server's `/readyz`, then check the store and the network",
        fires={'ddq_serving{instance="a"}': constant(0), 'ddq_serving{instance="b"}': constant(1)},
        quiet={'ddq_serving{instance="a"}': constant(1)},
        labels={"instance": "a"},
    ),
    Alert(
        "DdqStorePartlyAway", "critical", 5,
        'sum(increase(ddq_store_errors_total{reason="STORE_UNREACHABLE"}[2m])'
        " and on (instance) ddq_serving == 1) > 0",
        "the servers are ready, but some topics keep failing: a Cluster shard is down, or a data "
        "node has a setting that stops QUORUM and ALL",
        "run `ddq store check`, which names the node and the remedy",
        fires=_unreachable(growing(1), serving=1)
        | {'ddq_serving{instance="b"}': constant(0)},
        quiet=_unreachable(growing(1), serving=0)
        | _unreachable(once(), serving=1, instance="b"),
    ),
    Alert(
        "DdqDown", "critical", 1,
        'up{job=~"ddq.*"} == 0',
        "Prometheus cannot scrape a ddq process",
        "check that the process is running, and read the end of its log",
        fires={'up{job="ddq", instance="a"}': constant(0)},
        quiet={'up{job="ddq", instance="a"}': constant(1), 'up{job="node"}': constant(0)},
        labels={"job": "ddq", "instance": "a"},
    ),
    Alert(
        "DdqTooFewReplicas", "critical", 0, _errors("NOT_ENOUGH_REPLICAS"),
        "writes are rejected because too few replicas are in sync. On a store without terms, "
        "QUORUM needs every data node",
        "run `ddq store check` to find the node, and restart or reconnect it",
        fires=_error("NOT_ENOUGH_REPLICAS"), quiet=OTHER_ERROR,
    ),
    Alert(
        "DdqStoreFull", "critical", 0, _errors("STORE_FULL"),
        "the store has reached its `maxmemory` and rejects new tasks",
        "raise `maxmemory`, let tasks finish, or shorten `--tombstone-retention`: each finished "
        "task uses memory for that long, even after a purge. After an outage that outlasts the "
        "retention, an outbox row can take effect twice",
        fires=_error("STORE_FULL"), quiet=OTHER_ERROR,
    ),
    Alert(
        "DdqStoreNodeMissing", "warning", 2,
        "max by (kind) (ddq_store_nodes_missing) > 0",
        "a replica is out of sync or a Sentinel is down, so one more failure can stop the queue. "
        "Without terms, a missing replica already stops QUORUM",
        "run `ddq store check` to find the node; unless it is sick, restart or replace it",
        fires={
            'ddq_store_nodes_missing{kind="replica", instance="a"}': constant(1),
            'ddq_store_nodes_missing{kind="sentinel", instance="a"}': constant(0),
        },
        # A node that is restarted is back within a minute.
        quiet={'ddq_store_nodes_missing{kind="replica"}': f"0x{SAMPLES_COUNT - 4} 1x4"},
        labels={"kind": "replica"},
    ),
    Alert(
        "DdqStoreNodeSick", "warning", 2,
        "max by (node, cause) (max_over_time(ddq_store_node_sick[1m])) > 0",
        "a data node responds, but its disk fails or is slow, or it cannot copy its master",
        "run `ddq store check`, which gives the remedy for this node and cause",
        # A sick node does not respond to every query.
        fires={
            'ddq_store_node_sick{node="10.0.0.1:7000", cause="slow-disk"}':
                f"1x{SAMPLES_COUNT - 3} 0 1x2",
            'ddq_store_node_sick{node="10.0.0.1:7000", cause="no-writes"}': constant(0),
        },
        quiet={
            'ddq_store_node_sick{node="10.0.0.1:7000", cause="slow-disk"}':
                f"0x{SAMPLES_COUNT - 3} 1 0x2",
        },
        labels={"node": "10.0.0.1:7000", "cause": "slow-disk"},
    ),
    Alert(
        "DdqStoreWaitsForNode", "critical", 1,
        "max by (node) (ddq_store_node_awaited) > 0",
        "the store cannot choose a leader without this data node, which may have the only copy of "
        "a confirmed write",
        "bring the host back; if it is lost for good, `ddq terms status` names the override",
        fires={
            'ddq_store_node_awaited{node="10.0.0.1:7000", instance="a"}': constant(1),
            'ddq_store_node_awaited{node="10.0.0.2:7000", instance="a"}': constant(0),
        },
        quiet={'ddq_store_node_awaited{node="10.0.0.1:7000"}': f"0x{SAMPLES_COUNT - 2} 1x2"},
        labels={"node": "10.0.0.1:7000"},
    ),
    Alert(
        "DdqCertificateExpires", "warning", 0,
        "(ddq_certificate_expire_time_seconds > 0) - time() < 14 * 86400",
        "a server's TLS certificate expires within two weeks. After that, clients cannot connect",
        "replace the certificate files; servers reload them without a restart",
        fires={"ddq_certificate_expire_time_seconds": constant(13 * 86_400)},
        quiet={"ddq_certificate_expire_time_seconds": constant(15 * 86_400)},
    ),
    Alert(
        "DdqTasksReadyLate", "warning", 5,
        "histogram_quantile(0.999, sum by (le) (rate(ddq_scheduler_lateness_seconds_bucket[5m])))"
        " > 0.25",
        "tasks become ready more than 250 ms after their due time (promise G6): the schedulers "
        "cannot keep up, or the store is slow. A short spike after a failover or after resuming a "
        "topic is normal",
        "check `ddq_store_send_seconds` and the schedulers' CPU usage; give busy topics more "
        "shards",
        fires=_histogram("ddq_scheduler_lateness_seconds", "0.25", "0.5"),
        quiet=_histogram("ddq_scheduler_lateness_seconds", "0.1", "0.25"),
    ),
    Alert(
        "DdqTasksDying", "warning", 2,
        f"9 * {_recent('dead')} > {_recent('succeeded')}",
        "more than a tenth of this topic's tasks fail for good and become dead",
        "read the errors with `ddq dead summary`, fix their cause, and run `ddq dead redrive`",
        fires=_outcomes("mail", dead=1, succeeded=8) | _outcomes("busy", dead=0, succeeded=999),
        quiet=_outcomes("mail", dead=1, succeeded=10) | _outcomes("idle", dead=0),
        labels={"topic": "mail"},
    ),
    Alert(
        "DdqTasksExpiring", "warning", 2,
        f"9 * {_recent('expired')} > {_recent('succeeded')}",
        "more than a tenth of this topic's tasks miss their deadline and become dead",
        "find out why the tasks wait with `ddq stats` and `ddq workers`, or give them later "
        "deadlines",
        fires=_outcomes("mail", expired=1, succeeded=8),
        quiet=_outcomes("mail", expired=1, succeeded=10) | _outcomes("idle", expired=0),
        labels={"topic": "mail"},
    ),
    Alert(
        "DdqAttemptsFailing", "warning", 3,
        # A good run of a recurring task does not count as succeeded, but the task is promoted.
        f"{_recent('failed')} > 4 + 9 * {_recent('succeeded')} and 2 * {_recent('failed')}"
        " > sum by (topic) (increase(ddq_topic_promoted_total[5m]))",
        "nearly all attempts of this topic fail, because handlers fail or workers crash. The tasks "
        "become dead when they run out of attempts",
        "fix the error in the workers' logs; meanwhile `ddq topics pause` saves the tasks' "
        "remaining attempts",
        fires=_outcomes("mail", failed=1, promoted=1),
        quiet=_outcomes("retried", failed=2, succeeded=1, promoted=3)
        | _outcomes("recurring", failed=1, promoted=9)
        | _outcomes("rare", failed=0.1, promoted=0.1),
        labels={"topic": "mail"},
    ),
    Alert(
        "DdqLeasesAbandoned", "warning", 5,
        'max by (topic) (ddq_topic_tasks{state="leased"}) > 0'
        " and max by (topic) (ddq_topic_workers) == 0",
        "this topic has leased tasks and no live worker. The tasks are retried only when their "
        "leases expire",
        "start a worker. A shorter lease makes the next recovery faster",
        fires={
            'ddq_topic_tasks{topic="mail", state="leased"}': constant(3),
            'ddq_topic_workers{topic="mail"}': constant(0),
        },
        quiet={
            'ddq_topic_tasks{topic="mail", state="leased"}': constant(3),
            'ddq_topic_workers{topic="mail"}': constant(1),
            'ddq_topic_tasks{topic="idle", state="leased"}': constant(0),
            'ddq_topic_workers{topic="idle"}': constant(0),
        },
        labels={"topic": "mail"},
    ),
    Alert(
        "DdqNoWorker", "warning", 3,
        # With a subtraction, one topic's waiting tasks could hide another topic under the label
        # "other".
        "max by (topic) (ddq_topic_ready_tasks_without_worker unless "
        '(ddq_topic_tasks_waiting_for_key == ignoring (state) ddq_topic_tasks{state="ready"})) > 0',
        "this topic has ready tasks and no live worker, and is not paused. Tasks that wait for "
        "their key do not count",
        "start a worker; `ddq workers` shows those that are gone, and the topic if the label is "
        "`other`",
        fires={
            'ddq_topic_ready_tasks_without_worker{topic="mail", instance="a"}': constant(1),
            'ddq_topic_tasks{topic="mail", instance="a", state="ready"}': constant(1),
            'ddq_topic_ready_tasks_without_worker{topic="fast", instance="a"}': constant(0),
        },
        quiet={
            'ddq_topic_ready_tasks_without_worker{topic="paused"}': constant(0),
            'ddq_topic_tasks{topic="paused", state="ready"}': constant(5),
            'ddq_topic_workers{topic="paused"}': constant(0),
        } | _ready("limited", ready=9, waiting=9, without_worker=9),
        labels={"topic": "mail"},
        also_fires={
            "for a task that has its key's slot": _ready(
                "mail", ready=9, waiting=8, without_worker=9
            ),
            "beside another topic's full key under one label": _ready(
                "mail", ready=9, waiting=8, without_worker=1
            ),
        },
    ),
    Alert(
        "DdqTooFewWorkers", "warning", 5,
        "max by (topic) (ddq_topic_oldest_ready_age_seconds) > 60",
        "a task of this topic has been waiting for a worker for more than a minute",
        "run `ddq stats`, which says whether busy slots, a delivery limit or a pause holds the "
        "tasks back, and names the topic if the label is `other`",
        fires={
            'ddq_topic_oldest_ready_age_seconds{topic="mail", instance="a"}': constant(61),
            'ddq_topic_oldest_ready_age_seconds{topic="fast", instance="a"}': constant(1),
        },
        quiet={'ddq_topic_oldest_ready_age_seconds{topic="mail"}': constant(60)}
        | _ready("mail", ready=9_999, waiting=9_998, without_worker=0),
        labels={"topic": "mail"},
    ),
    Alert(
        "DdqKeyStuck", "warning", 5,
        "max by (topic) (ddq_topic_key_stalled_seconds) > 300",
        "tasks of this topic wait for a key whose running tasks have not finished for over five "
        "minutes",
        "run `ddq stats`, which names the full keys; see A key is full in docs/TROUBLESHOOTING.md",
        fires={'ddq_topic_key_stalled_seconds{topic="mail"}': constant(301)},
        quiet={
            'ddq_topic_key_stalled_seconds{topic="mail"}': constant(300),
            'ddq_topic_tasks_waiting_for_key{topic="mail"}': constant(9999),
        },
        labels={"topic": "mail"},
    ),
    Alert(
        "DdqResultsDropped", "warning", 0,
        "sum by (topic) (increase(ddq_results_dropped_total[5m])) > 0",
        "tasks of this topic succeed, but their results are not stored, so readers get an error",
        "return smaller values, or raise `result_budget_bytes`; see A result was dropped in "
        "docs/TROUBLESHOOTING.md",
        fires={'ddq_results_dropped_total{topic="mail"}': once()},
        quiet={'ddq_results_dropped_total{topic="mail"}': constant(5)},
        labels={"topic": "mail"},
    ),
    Alert(
        "DdqOutcomesUnknown", "warning", 2,
        'sum(rate(ddq_store_errors_total{reason="WRITE_OUTCOME_UNKNOWN"}[5m])) > 1',
        "writes fail with an unknown outcome, because the store's responses are lost or replicas "
        "do not confirm in time",
        "check the store, its replicas and the network",
        fires={'ddq_store_errors_total{reason="WRITE_OUTCOME_UNKNOWN"}': growing(2 * STEP_S)},
        quiet={'ddq_store_errors_total{reason="WRITE_OUTCOME_UNKNOWN"}': growing(STEP_S)},
    ),
    Alert(
        "DdqBarriersSlow", "warning", 5,
        "histogram_quantile(0.99, sum by (le) (rate(ddq_barrier_seconds_bucket[5m]))) > 1",
        "replicas take more than a second to confirm some writes, which delays requests at QUORUM "
        "and ALL",
        "check the replicas' disks, CPU usage and network; `ddq_barrier_held_seconds` shows the "
        "additional delay of replies that were not confirmed at the first try",
        fires=_histogram("ddq_barrier_seconds", "1", "2.5") | {
            'ddq_barrier_seconds_bucket{le="1"}': growing(98)
        },
        quiet=_histogram("ddq_barrier_seconds", "0.5", "1"),
    ),
    Alert(
        "DdqOverload", "warning", 0,
        'sum(increase(ddq_store_errors_total{reason="OVERLOADED"}[5m])) > 0'
        " or sum(increase(ddq_calls_refused_total[5m])) > 0",
        "calls are rejected with OVERLOADED because the servers or the store cannot keep up",
        "send fewer, larger batches. If `ddq_calls_refused_total` grows, add server processes. "
        "Otherwise the queue to the store is full (`store_queue_max_count`, "
        "`store_queue_max_bytes`): use a faster disk, or more shards on more nodes",
        fires={'ddq_calls_refused_total{bound="waiting"}': once()},
        quiet=OTHER_ERROR | {'ddq_calls_refused_total{bound="waiting"}': constant(7)},
    ),
    Alert(
        "DdqConnectionLimit", "warning", 0,
        "increase(ddq_connection_limit_seconds_total[5m]) > 0",
        "a server has reached its connection limit and closed new connections, so further "
        "producers and workers could not connect",
        "raise `--connections-max-count`, add server processes, or share one client in each "
        "program. Behind nginx, each call in flight takes a connection",
        fires={"ddq_connection_limit_seconds_total": once()},
        quiet={"ddq_connection_limit_seconds_total": constant(7)},
    ),
    Alert(
        "DdqLeasesLost", "warning", 10,
        'sum(rate(ddq_items_refused_total{reason="LEASE_LOST"}[5m])) > 1',
        "workers lose their leases before they finish, because they stall or lose their "
        "connection. Their results are rejected (promise G8), and the tasks may run again",
        "check the workers' CPU usage and network, or give the topic a longer lease",
        fires={'ddq_items_refused_total{reason="LEASE_LOST"}': growing(2 * STEP_S)},
        quiet={
            'ddq_items_refused_total{reason="LEASE_LOST"}': growing(STEP_S),
            'ddq_items_refused_total{reason="TASK_NOT_FOUND"}': growing(9 * STEP_S),
        },
    ),
    Alert(
        "DdqSchedulersDeposeEachOther", "warning", 5,
        "sum(rate(ddq_scheduler_deposed_total[10m])) > 0.1",
        "schedulers keep losing the leadership of shards, for example because they stall for "
        "longer than `leader_lease_ms`",
        "give the schedulers more CPU, or raise `leader_lease_ms`",
        fires={"ddq_scheduler_deposed_total": growing(0.2 * STEP_S)},
        quiet={"ddq_scheduler_deposed_total": growing(0.05 * STEP_S)},
    ),
    Alert(
        "DdqMalformedEntries", "warning", 0,
        "max(delta(ddq_malformed_entries[1h])) > 0 or " + _errors("STORE_MALFORMED"),
        "the store has corrupt entries: another program wrote to ddq's keys, or a data file is "
        "damaged",
        "find the cause and inspect the entries; see Malformed entries in docs/TROUBLESHOOTING.md",
        fires={'ddq_malformed_entries{kind="set_aside"}': once()},
        quiet=OTHER_ERROR | {'ddq_malformed_entries{kind="set_aside"}': constant(5)},
    ),
    Alert(
        "DdqProcessesEnd", "warning", 0,
        "sum(increase(ddq_process_ends_total[10m])) > 2",
        "child processes of a command started with `--processes` keep exiting and being restarted",
        "read the log for how each one exited. Add memory if they ran out of it; otherwise report "
        "a bug",
        fires={"ddq_process_ends_total": once(4)},
        quiet={"ddq_process_ends_total": once(1)},
    ),
    Alert(
        "DdqBugs", "warning", 0,
        'sum by (method) (increase(ddq_rpcs_total{code="INTERNAL"}[5m])) > 0',
        "an RPC failed with an unexpected internal error",
        "find the traceback in the server's log, and report a bug",
        fires={'ddq_rpcs_total{method="Ack", code="INTERNAL", reason=""}': once()},
        quiet={'ddq_rpcs_total{method="Ack", code="UNAVAILABLE", reason=""}': once()},
        labels={"method": "Ack"},
    ),
)  # fmt: skip
"""Worst first."""


def rules(alerts: Iterable[Alert] = ALERTS) -> str:
    """Return the rules for a Prometheus that watches one deployment."""
    return _yaml({"groups": [{"name": "ddq", "rules": [_rule(alert) for alert in alerts]}]})


def rule_tests() -> str:
    """deploy/prometheus/ddq.rules.test.yaml: of each alert one example, and one where it is off."""
    tests = [
        _test(alert, series, expected)
        for alert in ALERTS
        for series, expected in ((alert.fires, [_expected(alert)]), (alert.quiet, []))
    ]
    tests += [
        _test(alert, series, [_expected(alert)]) | {"name": f"{alert.name} fires {description}"}
        for alert in ALERTS
        for description, series in alert.also_fires.items()
    ]
    return _yaml(
        {
            "rule_files": ["ddq.rules.yaml"],
            "evaluation_interval": f"{STEP_S}s",
            "tests": tests,
        }
    )


def _rule(alert: Alert) -> dict[str, Any]:
    made: dict[str, Any] = {"alert": alert.name, "expr": alert.when}
    if alert.hold_minutes:
        made["for"] = f"{alert.hold_minutes}m"
    return made | {"labels": {"severity": alert.severity}, "annotations": _annotations(alert)}


def _annotations(alert: Alert) -> dict[str, str]:
    return {
        "summary": _sentence(alert.means),
        "action": _sentence(alert.do),
        "runbook": "docs/OPERATIONS.md#what-to-alert-on",
    }


def _test(alert: Alert, series: Mapping[str, str], expected: list[Any]) -> dict[str, Any]:
    return {
        "name": f"{alert.name} {'fires' if expected else 'does not fire'}",
        "interval": f"{STEP_S}s",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "alert_rule_test": [
            {"eval_time": f"{EVAL_MINUTES}m", "alertname": alert.name, "exp_alerts": expected}
        ],
    }


def _expected(alert: Alert) -> dict[str, Any]:
    return {
        "exp_labels": {**alert.labels, "severity": alert.severity},
        "exp_annotations": _annotations(alert),
    }


def _sentence(text: str) -> str:
    return f"{text[:1].upper()}{text[1:]}."


def _yaml(document: Any) -> str:
    return HEAD + yaml.safe_dump(document, sort_keys=False, width=100, allow_unicode=True)
