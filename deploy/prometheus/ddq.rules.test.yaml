# Generated from tools/alerts.py by `make gen`. Do not edit.
rule_files:
- ddq.rules.yaml
evaluation_interval: 15s
tests:
- name: DdqNoScheduler fires
  interval: 15s
  input_series:
  - series: ddq_serving
    values: 1x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqNoScheduler
    exp_alerts:
    - exp_labels:
        severity: critical
      exp_annotations:
        summary: No scheduler is reporting metrics. Without one, due tasks are not delivered and expired
          leases are not taken back.
        action: Start `ddq scheduler`, or check that Prometheus scrapes it.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqNoScheduler does not fire
  interval: 15s
  input_series:
  - series: ddq_scheduler_shards
    values: '0x60'
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqNoScheduler
    exp_alerts: []
- name: DdqSchedulerStalled fires
  interval: 15s
  input_series:
  - series: ddq_scheduler_sweep_overdue_seconds{instance="a"}
    values: 0+15x60
  - series: ddq_scheduler_sweep_overdue_seconds{instance="b"}
    values: '0x60'
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqSchedulerStalled
    exp_alerts:
    - exp_labels:
        instance: a
        severity: critical
      exp_annotations:
        summary: A scheduler is running, but hangs or cannot read some or all topics from the store. Unless
          another scheduler can, their due tasks are not delivered.
        action: Fix the error in that scheduler's log, such as a wrong password, an unreachable node or
          a damaged key; restart the scheduler if its `/livez` fails.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqSchedulerStalled does not fire
  interval: 15s
  input_series:
  - series: ddq_scheduler_sweep_overdue_seconds
    values: 0x56 15+15x3
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqSchedulerStalled
    exp_alerts: []
- name: DdqTasksOverdue fires
  interval: 15s
  input_series:
  - series: ddq_scheduler_work_overdue_seconds
    values: 0+15x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqTasksOverdue
    exp_alerts:
    - exp_labels:
        severity: critical
      exp_annotations:
        summary: 'Due tasks or expired leases have been waiting for a scheduler for more than a minute:
          the schedulers'' writes fail, or the schedulers are far behind.'
        action: Find the topic with `ddq stats`, and fix the error in the schedulers' logs; if there is
          none, check the CPU usage of the schedulers and the store.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqTasksOverdue does not fire
  interval: 15s
  input_series:
  - series: ddq_scheduler_work_overdue_seconds
    values: 0x52 3600x8
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqTasksOverdue
    exp_alerts: []
- name: DdqNoServer fires
  interval: 15s
  input_series:
  - series: ddq_scheduler_shards
    values: 1x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqNoServer
    exp_alerts:
    - exp_labels:
        severity: critical
      exp_annotations:
        summary: No server is reporting metrics. Without one, tasks are neither enqueued nor delivered.
        action: Start `ddq serve`, or check that Prometheus scrapes it.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqNoServer does not fire
  interval: 15s
  input_series:
  - series: ddq_serving
    values: 1x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqNoServer
    exp_alerts: []
- name: DdqConservationBroken fires
  interval: 15s
  input_series:
  - series: ddq_conservation_difference_tasks
    values: 1x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqConservationBroken
    exp_alerts:
    - exp_labels:
        severity: critical
      exp_annotations:
        summary: 'A shard''s task counts do not add up (promise G11): tasks were lost or counted twice,
          because of a bug or because another program wrote to the store.'
        action: Find the topic with `ddq stats`, keep a copy of the store's files, and report a bug.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqConservationBroken does not fire
  interval: 15s
  input_series:
  - series: ddq_conservation_difference_tasks
    values: '0x60'
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqConservationBroken
    exp_alerts: []
- name: DdqRollback fires
  interval: 15s
  input_series:
  - series: ddq_store_errors_total{reason="ROLLBACK_DETECTED"}
    values: 0x52 1x8
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqRollback
    exp_alerts:
    - exp_labels:
        severity: critical
      exp_annotations:
        summary: The store has lost writes that were confirmed at QUORUM or ALL, and requests for the
          affected shards are rejected.
        action: If the alert persists, recover the writes from another node, or accept the loss with `ddq
          store accept-rollback`; see A detected rollback in docs/TROUBLESHOOTING.md.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqRollback does not fire
  interval: 15s
  input_series:
  - series: ddq_store_errors_total{reason="UNAVAILABLE"}
    values: 0x52 1x8
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqRollback
    exp_alerts: []
- name: DdqClockUnsafe fires
  interval: 15s
  input_series:
  - series: ddq_store_errors_total{reason="CLOCK_UNSAFE"}
    values: 0x52 1x8
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqClockUnsafe
    exp_alerts:
    - exp_labels:
        severity: critical
      exp_annotations:
        summary: The store's clock differs too much from that of a ddq process, or has jumped back, so
          requests are rejected.
        action: Synchronize the clocks of the store and ddq hosts; see Clocks in docs/TROUBLESHOOTING.md.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqClockUnsafe does not fire
  interval: 15s
  input_series:
  - series: ddq_store_errors_total{reason="UNAVAILABLE"}
    values: 0x52 1x8
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqClockUnsafe
    exp_alerts: []
- name: DdqStoreAway fires
  interval: 15s
  input_series:
  - series: ddq_serving{instance="a"}
    values: '0x60'
  - series: ddq_serving{instance="b"}
    values: 1x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqStoreAway
    exp_alerts:
    - exp_labels:
        instance: a
        severity: critical
      exp_annotations:
        summary: A server cannot reach the store, or the store has a setting that can lose writes, so
          requests fail with UNAVAILABLE.
        action: Read the reason at that server's `/readyz`, then check the store and the network.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqStoreAway does not fire
  interval: 15s
  input_series:
  - series: ddq_serving{instance="a"}
    values: 1x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqStoreAway
    exp_alerts: []
- name: DdqStorePartlyAway fires
  interval: 15s
  input_series:
  - series: ddq_store_errors_total{reason="STORE_UNREACHABLE", instance="a"}
    values: 0+1x60
  - series: ddq_serving{instance="a"}
    values: 1x60
  - series: ddq_serving{instance="b"}
    values: '0x60'
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqStorePartlyAway
    exp_alerts:
    - exp_labels:
        severity: critical
      exp_annotations:
        summary: 'The servers are ready, but some topics keep failing: a Cluster shard is down, or a data
          node has a setting that stops QUORUM and ALL.'
        action: Run `ddq store check`, which names the node and the remedy.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqStorePartlyAway does not fire
  interval: 15s
  input_series:
  - series: ddq_store_errors_total{reason="STORE_UNREACHABLE", instance="a"}
    values: 0+1x60
  - series: ddq_serving{instance="a"}
    values: '0x60'
  - series: ddq_store_errors_total{reason="STORE_UNREACHABLE", instance="b"}
    values: 0x52 1x8
  - series: ddq_serving{instance="b"}
    values: 1x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqStorePartlyAway
    exp_alerts: []
- name: DdqDown fires
  interval: 15s
  input_series:
  - series: up{job="ddq", instance="a"}
    values: '0x60'
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqDown
    exp_alerts:
    - exp_labels:
        job: ddq
        instance: a
        severity: critical
      exp_annotations:
        summary: Prometheus cannot scrape a ddq process.
        action: Check that the process is running, and read the end of its log.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqDown does not fire
  interval: 15s
  input_series:
  - series: up{job="ddq", instance="a"}
    values: 1x60
  - series: up{job="node"}
    values: '0x60'
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqDown
    exp_alerts: []
- name: DdqTooFewReplicas fires
  interval: 15s
  input_series:
  - series: ddq_store_errors_total{reason="NOT_ENOUGH_REPLICAS"}
    values: 0x52 1x8
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqTooFewReplicas
    exp_alerts:
    - exp_labels:
        severity: critical
      exp_annotations:
        summary: Writes are rejected because too few replicas are in sync. On a store without terms, QUORUM
          needs every data node.
        action: Run `ddq store check` to find the node, and restart or reconnect it.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqTooFewReplicas does not fire
  interval: 15s
  input_series:
  - series: ddq_store_errors_total{reason="UNAVAILABLE"}
    values: 0x52 1x8
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqTooFewReplicas
    exp_alerts: []
- name: DdqStoreFull fires
  interval: 15s
  input_series:
  - series: ddq_store_errors_total{reason="STORE_FULL"}
    values: 0x52 1x8
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqStoreFull
    exp_alerts:
    - exp_labels:
        severity: critical
      exp_annotations:
        summary: The store has reached its `maxmemory` and rejects new tasks.
        action: 'Raise `maxmemory`, let tasks finish, or shorten `--tombstone-retention`: each finished
          task uses memory for that long, even after a purge. After an outage that outlasts the retention,
          an outbox row can take effect twice.'
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqStoreFull does not fire
  interval: 15s
  input_series:
  - series: ddq_store_errors_total{reason="UNAVAILABLE"}
    values: 0x52 1x8
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqStoreFull
    exp_alerts: []
- name: DdqStoreNodeMissing fires
  interval: 15s
  input_series:
  - series: ddq_store_nodes_missing{kind="replica", instance="a"}
    values: 1x60
  - series: ddq_store_nodes_missing{kind="sentinel", instance="a"}
    values: '0x60'
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqStoreNodeMissing
    exp_alerts:
    - exp_labels:
        kind: replica
        severity: warning
      exp_annotations:
        summary: A replica is out of sync or a Sentinel is down, so one more failure can stop the queue.
          Without terms, a missing replica already stops QUORUM.
        action: Run `ddq store check` to find the node; unless it is sick, restart or replace it.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqStoreNodeMissing does not fire
  interval: 15s
  input_series:
  - series: ddq_store_nodes_missing{kind="replica"}
    values: 0x56 1x4
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqStoreNodeMissing
    exp_alerts: []
- name: DdqStoreNodeSick fires
  interval: 15s
  input_series:
  - series: ddq_store_node_sick{node="10.0.0.1:7000", cause="slow-disk"}
    values: 1x57 0 1x2
  - series: ddq_store_node_sick{node="10.0.0.1:7000", cause="no-writes"}
    values: '0x60'
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqStoreNodeSick
    exp_alerts:
    - exp_labels:
        node: 10.0.0.1:7000
        cause: slow-disk
        severity: warning
      exp_annotations:
        summary: A data node responds, but its disk fails or is slow, or it cannot copy its master.
        action: Run `ddq store check`, which gives the remedy for this node and cause.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqStoreNodeSick does not fire
  interval: 15s
  input_series:
  - series: ddq_store_node_sick{node="10.0.0.1:7000", cause="slow-disk"}
    values: 0x57 1 0x2
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqStoreNodeSick
    exp_alerts: []
- name: DdqStoreWaitsForNode fires
  interval: 15s
  input_series:
  - series: ddq_store_node_awaited{node="10.0.0.1:7000", instance="a"}
    values: 1x60
  - series: ddq_store_node_awaited{node="10.0.0.2:7000", instance="a"}
    values: '0x60'
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqStoreWaitsForNode
    exp_alerts:
    - exp_labels:
        node: 10.0.0.1:7000
        severity: critical
      exp_annotations:
        summary: The store cannot choose a leader without this data node, which may have the only copy
          of a confirmed write.
        action: Bring the host back; if it is lost for good, `ddq terms status` names the override.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqStoreWaitsForNode does not fire
  interval: 15s
  input_series:
  - series: ddq_store_node_awaited{node="10.0.0.1:7000"}
    values: 0x58 1x2
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqStoreWaitsForNode
    exp_alerts: []
- name: DdqCertificateExpires fires
  interval: 15s
  input_series:
  - series: ddq_certificate_expire_time_seconds
    values: 1123200x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqCertificateExpires
    exp_alerts:
    - exp_labels:
        severity: warning
      exp_annotations:
        summary: A server's TLS certificate expires within two weeks. After that, clients cannot connect.
        action: Replace the certificate files; servers reload them without a restart.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqCertificateExpires does not fire
  interval: 15s
  input_series:
  - series: ddq_certificate_expire_time_seconds
    values: 1296000x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqCertificateExpires
    exp_alerts: []
- name: DdqTasksReadyLate fires
  interval: 15s
  input_series:
  - series: ddq_scheduler_lateness_seconds_bucket{le="0.25"}
    values: 0+99x60
  - series: ddq_scheduler_lateness_seconds_bucket{le="0.5"}
    values: 0+100x60
  - series: ddq_scheduler_lateness_seconds_bucket{le="+Inf"}
    values: 0+100x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqTasksReadyLate
    exp_alerts:
    - exp_labels:
        severity: warning
      exp_annotations:
        summary: 'Tasks become ready more than 250 ms after their due time (promise G6): the schedulers
          cannot keep up, or the store is slow. A short spike after a failover or after resuming a topic
          is normal.'
        action: Check `ddq_store_send_seconds` and the schedulers' CPU usage; give busy topics more shards.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqTasksReadyLate does not fire
  interval: 15s
  input_series:
  - series: ddq_scheduler_lateness_seconds_bucket{le="0.1"}
    values: 0+99x60
  - series: ddq_scheduler_lateness_seconds_bucket{le="0.25"}
    values: 0+100x60
  - series: ddq_scheduler_lateness_seconds_bucket{le="+Inf"}
    values: 0+100x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqTasksReadyLate
    exp_alerts: []
- name: DdqTasksDying fires
  interval: 15s
  input_series:
  - series: ddq_topic_promoted_total{topic="mail"}
    values: 0+0x60
  - series: ddq_topic_outcomes_total{topic="mail", outcome="succeeded"}
    values: 0+8x60
  - series: ddq_topic_outcomes_total{topic="mail", outcome="dead"}
    values: 0+1x60
  - series: ddq_topic_promoted_total{topic="busy"}
    values: 0+0x60
  - series: ddq_topic_outcomes_total{topic="busy", outcome="succeeded"}
    values: 0+999x60
  - series: ddq_topic_outcomes_total{topic="busy", outcome="dead"}
    values: 0+0x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqTasksDying
    exp_alerts:
    - exp_labels:
        topic: mail
        severity: warning
      exp_annotations:
        summary: More than a tenth of this topic's tasks fail for good and become dead.
        action: Read the errors with `ddq dead summary`, fix their cause, and run `ddq dead redrive`.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqTasksDying does not fire
  interval: 15s
  input_series:
  - series: ddq_topic_promoted_total{topic="mail"}
    values: 0+0x60
  - series: ddq_topic_outcomes_total{topic="mail", outcome="succeeded"}
    values: 0+10x60
  - series: ddq_topic_outcomes_total{topic="mail", outcome="dead"}
    values: 0+1x60
  - series: ddq_topic_promoted_total{topic="idle"}
    values: 0+0x60
  - series: ddq_topic_outcomes_total{topic="idle", outcome="succeeded"}
    values: 0+0x60
  - series: ddq_topic_outcomes_total{topic="idle", outcome="dead"}
    values: 0+0x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqTasksDying
    exp_alerts: []
- name: DdqTasksExpiring fires
  interval: 15s
  input_series:
  - series: ddq_topic_promoted_total{topic="mail"}
    values: 0+0x60
  - series: ddq_topic_outcomes_total{topic="mail", outcome="succeeded"}
    values: 0+8x60
  - series: ddq_topic_outcomes_total{topic="mail", outcome="expired"}
    values: 0+1x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqTasksExpiring
    exp_alerts:
    - exp_labels:
        topic: mail
        severity: warning
      exp_annotations:
        summary: More than a tenth of this topic's tasks miss their deadline and become dead.
        action: Find out why the tasks wait with `ddq stats` and `ddq workers`, or give them later deadlines.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqTasksExpiring does not fire
  interval: 15s
  input_series:
  - series: ddq_topic_promoted_total{topic="mail"}
    values: 0+0x60
  - series: ddq_topic_outcomes_total{topic="mail", outcome="succeeded"}
    values: 0+10x60
  - series: ddq_topic_outcomes_total{topic="mail", outcome="expired"}
    values: 0+1x60
  - series: ddq_topic_promoted_total{topic="idle"}
    values: 0+0x60
  - series: ddq_topic_outcomes_total{topic="idle", outcome="succeeded"}
    values: 0+0x60
  - series: ddq_topic_outcomes_total{topic="idle", outcome="expired"}
    values: 0+0x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqTasksExpiring
    exp_alerts: []
- name: DdqAttemptsFailing fires
  interval: 15s
  input_series:
  - series: ddq_topic_promoted_total{topic="mail"}
    values: 0+1x60
  - series: ddq_topic_outcomes_total{topic="mail", outcome="succeeded"}
    values: 0+0x60
  - series: ddq_topic_outcomes_total{topic="mail", outcome="failed"}
    values: 0+1x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqAttemptsFailing
    exp_alerts:
    - exp_labels:
        topic: mail
        severity: warning
      exp_annotations:
        summary: Nearly all attempts of this topic fail, because handlers fail or workers crash. The tasks
          become dead when they run out of attempts.
        action: Fix the error in the workers' logs; meanwhile `ddq topics pause` saves the tasks' remaining
          attempts.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqAttemptsFailing does not fire
  interval: 15s
  input_series:
  - series: ddq_topic_promoted_total{topic="retried"}
    values: 0+3x60
  - series: ddq_topic_outcomes_total{topic="retried", outcome="succeeded"}
    values: 0+1x60
  - series: ddq_topic_outcomes_total{topic="retried", outcome="failed"}
    values: 0+2x60
  - series: ddq_topic_promoted_total{topic="recurring"}
    values: 0+9x60
  - series: ddq_topic_outcomes_total{topic="recurring", outcome="succeeded"}
    values: 0+0x60
  - series: ddq_topic_outcomes_total{topic="recurring", outcome="failed"}
    values: 0+1x60
  - series: ddq_topic_promoted_total{topic="rare"}
    values: 0+0.1x60
  - series: ddq_topic_outcomes_total{topic="rare", outcome="succeeded"}
    values: 0+0x60
  - series: ddq_topic_outcomes_total{topic="rare", outcome="failed"}
    values: 0+0.1x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqAttemptsFailing
    exp_alerts: []
- name: DdqLeasesAbandoned fires
  interval: 15s
  input_series:
  - series: ddq_topic_tasks{topic="mail", state="leased"}
    values: 3x60
  - series: ddq_topic_workers{topic="mail"}
    values: '0x60'
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqLeasesAbandoned
    exp_alerts:
    - exp_labels:
        topic: mail
        severity: warning
      exp_annotations:
        summary: This topic has leased tasks and no live worker. The tasks are retried only when their
          leases expire.
        action: Start a worker. A shorter lease makes the next recovery faster.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqLeasesAbandoned does not fire
  interval: 15s
  input_series:
  - series: ddq_topic_tasks{topic="mail", state="leased"}
    values: 3x60
  - series: ddq_topic_workers{topic="mail"}
    values: 1x60
  - series: ddq_topic_tasks{topic="idle", state="leased"}
    values: '0x60'
  - series: ddq_topic_workers{topic="idle"}
    values: '0x60'
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqLeasesAbandoned
    exp_alerts: []
- name: DdqNoWorker fires
  interval: 15s
  input_series:
  - series: ddq_topic_ready_tasks_without_worker{topic="mail", instance="a"}
    values: 1x60
  - series: ddq_topic_tasks{topic="mail", instance="a", state="ready"}
    values: 1x60
  - series: ddq_topic_ready_tasks_without_worker{topic="fast", instance="a"}
    values: '0x60'
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqNoWorker
    exp_alerts:
    - exp_labels:
        topic: mail
        severity: warning
      exp_annotations:
        summary: This topic has ready tasks and no live worker, and is not paused. Tasks that wait for
          their key do not count.
        action: Start a worker; `ddq workers` shows those that are gone, and the topic if the label is
          `other`.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqNoWorker does not fire
  interval: 15s
  input_series:
  - series: ddq_topic_ready_tasks_without_worker{topic="paused"}
    values: '0x60'
  - series: ddq_topic_tasks{topic="paused", state="ready"}
    values: 5x60
  - series: ddq_topic_workers{topic="paused"}
    values: '0x60'
  - series: ddq_topic_tasks{topic="limited", state="ready"}
    values: 9x60
  - series: ddq_topic_tasks_waiting_for_key{topic="limited"}
    values: 9x60
  - series: ddq_topic_ready_tasks_without_worker{topic="limited"}
    values: 9x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqNoWorker
    exp_alerts: []
- name: DdqTooFewWorkers fires
  interval: 15s
  input_series:
  - series: ddq_topic_oldest_ready_age_seconds{topic="mail", instance="a"}
    values: 61x60
  - series: ddq_topic_oldest_ready_age_seconds{topic="fast", instance="a"}
    values: 1x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqTooFewWorkers
    exp_alerts:
    - exp_labels:
        topic: mail
        severity: warning
      exp_annotations:
        summary: A task of this topic has been waiting for a worker for more than a minute.
        action: Run `ddq stats`, which says whether busy slots, a delivery limit or a pause holds the
          tasks back, and names the topic if the label is `other`.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqTooFewWorkers does not fire
  interval: 15s
  input_series:
  - series: ddq_topic_oldest_ready_age_seconds{topic="mail"}
    values: 60x60
  - series: ddq_topic_tasks{topic="mail", state="ready"}
    values: 9999x60
  - series: ddq_topic_tasks_waiting_for_key{topic="mail"}
    values: 9998x60
  - series: ddq_topic_ready_tasks_without_worker{topic="mail"}
    values: '0x60'
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqTooFewWorkers
    exp_alerts: []
- name: DdqKeyStuck fires
  interval: 15s
  input_series:
  - series: ddq_topic_key_stalled_seconds{topic="mail"}
    values: 301x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqKeyStuck
    exp_alerts:
    - exp_labels:
        topic: mail
        severity: warning
      exp_annotations:
        summary: Tasks of this topic wait for a key whose running tasks have not finished for over five
          minutes.
        action: Run `ddq stats`, which names the full keys; see A key is full in docs/TROUBLESHOOTING.md.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqKeyStuck does not fire
  interval: 15s
  input_series:
  - series: ddq_topic_key_stalled_seconds{topic="mail"}
    values: 300x60
  - series: ddq_topic_tasks_waiting_for_key{topic="mail"}
    values: 9999x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqKeyStuck
    exp_alerts: []
- name: DdqResultsDropped fires
  interval: 15s
  input_series:
  - series: ddq_results_dropped_total{topic="mail"}
    values: 0x52 1x8
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqResultsDropped
    exp_alerts:
    - exp_labels:
        topic: mail
        severity: warning
      exp_annotations:
        summary: Tasks of this topic succeed, but their results are not stored, so readers get an error.
        action: Return smaller values, or raise `result_budget_bytes`; see A result was dropped in docs/TROUBLESHOOTING.md.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqResultsDropped does not fire
  interval: 15s
  input_series:
  - series: ddq_results_dropped_total{topic="mail"}
    values: 5x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqResultsDropped
    exp_alerts: []
- name: DdqOutcomesUnknown fires
  interval: 15s
  input_series:
  - series: ddq_store_errors_total{reason="WRITE_OUTCOME_UNKNOWN"}
    values: 0+30x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqOutcomesUnknown
    exp_alerts:
    - exp_labels:
        severity: warning
      exp_annotations:
        summary: Writes fail with an unknown outcome, because the store's responses are lost or replicas
          do not confirm in time.
        action: Check the store, its replicas and the network.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqOutcomesUnknown does not fire
  interval: 15s
  input_series:
  - series: ddq_store_errors_total{reason="WRITE_OUTCOME_UNKNOWN"}
    values: 0+15x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqOutcomesUnknown
    exp_alerts: []
- name: DdqBarriersSlow fires
  interval: 15s
  input_series:
  - series: ddq_barrier_seconds_bucket{le="1"}
    values: 0+98x60
  - series: ddq_barrier_seconds_bucket{le="2.5"}
    values: 0+100x60
  - series: ddq_barrier_seconds_bucket{le="+Inf"}
    values: 0+100x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqBarriersSlow
    exp_alerts:
    - exp_labels:
        severity: warning
      exp_annotations:
        summary: Replicas take more than a second to confirm some writes, which delays requests at QUORUM
          and ALL.
        action: Check the replicas' disks, CPU usage and network; `ddq_barrier_held_seconds` shows the
          additional delay of replies that were not confirmed at the first try.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqBarriersSlow does not fire
  interval: 15s
  input_series:
  - series: ddq_barrier_seconds_bucket{le="0.5"}
    values: 0+99x60
  - series: ddq_barrier_seconds_bucket{le="1"}
    values: 0+100x60
  - series: ddq_barrier_seconds_bucket{le="+Inf"}
    values: 0+100x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqBarriersSlow
    exp_alerts: []
- name: DdqOverload fires
  interval: 15s
  input_series:
  - series: ddq_calls_refused_total{bound="waiting"}
    values: 0x52 1x8
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqOverload
    exp_alerts:
    - exp_labels:
        severity: warning
      exp_annotations:
        summary: Calls are rejected with OVERLOADED because the servers or the store cannot keep up.
        action: 'Send fewer, larger batches. If `ddq_calls_refused_total` grows, add server processes.
          Otherwise the queue to the store is full (`store_queue_max_count`, `store_queue_max_bytes`):
          use a faster disk, or more shards on more nodes.'
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqOverload does not fire
  interval: 15s
  input_series:
  - series: ddq_store_errors_total{reason="UNAVAILABLE"}
    values: 0x52 1x8
  - series: ddq_calls_refused_total{bound="waiting"}
    values: 7x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqOverload
    exp_alerts: []
- name: DdqConnectionLimit fires
  interval: 15s
  input_series:
  - series: ddq_connection_limit_seconds_total
    values: 0x52 1x8
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqConnectionLimit
    exp_alerts:
    - exp_labels:
        severity: warning
      exp_annotations:
        summary: A server has reached its connection limit and closed new connections, so further producers
          and workers could not connect.
        action: Raise `--connections-max-count`, add server processes, or share one client in each program.
          Behind nginx, each call in flight takes a connection.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqConnectionLimit does not fire
  interval: 15s
  input_series:
  - series: ddq_connection_limit_seconds_total
    values: 7x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqConnectionLimit
    exp_alerts: []
- name: DdqLeasesLost fires
  interval: 15s
  input_series:
  - series: ddq_items_refused_total{reason="LEASE_LOST"}
    values: 0+30x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqLeasesLost
    exp_alerts:
    - exp_labels:
        severity: warning
      exp_annotations:
        summary: Workers lose their leases before they finish, because they stall or lose their connection.
          Their results are rejected (promise G8), and the tasks may run again.
        action: Check the workers' CPU usage and network, or give the topic a longer lease.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqLeasesLost does not fire
  interval: 15s
  input_series:
  - series: ddq_items_refused_total{reason="LEASE_LOST"}
    values: 0+15x60
  - series: ddq_items_refused_total{reason="TASK_NOT_FOUND"}
    values: 0+135x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqLeasesLost
    exp_alerts: []
- name: DdqSchedulersDeposeEachOther fires
  interval: 15s
  input_series:
  - series: ddq_scheduler_deposed_total
    values: 0+3.0x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqSchedulersDeposeEachOther
    exp_alerts:
    - exp_labels:
        severity: warning
      exp_annotations:
        summary: Schedulers keep losing the leadership of shards, for example because they stall for longer
          than `leader_lease_ms`.
        action: Give the schedulers more CPU, or raise `leader_lease_ms`.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqSchedulersDeposeEachOther does not fire
  interval: 15s
  input_series:
  - series: ddq_scheduler_deposed_total
    values: 0+0.75x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqSchedulersDeposeEachOther
    exp_alerts: []
- name: DdqMalformedEntries fires
  interval: 15s
  input_series:
  - series: ddq_malformed_entries{kind="set_aside"}
    values: 0x52 1x8
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqMalformedEntries
    exp_alerts:
    - exp_labels:
        severity: warning
      exp_annotations:
        summary: 'The store has corrupt entries: another program wrote to ddq''s keys, or a data file
          is damaged.'
        action: Find the cause and inspect the entries; see Malformed entries in docs/TROUBLESHOOTING.md.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqMalformedEntries does not fire
  interval: 15s
  input_series:
  - series: ddq_store_errors_total{reason="UNAVAILABLE"}
    values: 0x52 1x8
  - series: ddq_malformed_entries{kind="set_aside"}
    values: 5x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqMalformedEntries
    exp_alerts: []
- name: DdqProcessesEnd fires
  interval: 15s
  input_series:
  - series: ddq_process_ends_total
    values: 0x52 4x8
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqProcessesEnd
    exp_alerts:
    - exp_labels:
        severity: warning
      exp_annotations:
        summary: Child processes of a command started with `--processes` keep exiting and being restarted.
        action: Read the log for how each one exited. Add memory if they ran out of it; otherwise report
          a bug.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqProcessesEnd does not fire
  interval: 15s
  input_series:
  - series: ddq_process_ends_total
    values: 0x52 1x8
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqProcessesEnd
    exp_alerts: []
- name: DdqBugs fires
  interval: 15s
  input_series:
  - series: ddq_rpcs_total{method="Ack", code="INTERNAL", reason=""}
    values: 0x52 1x8
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqBugs
    exp_alerts:
    - exp_labels:
        method: Ack
        severity: warning
      exp_annotations:
        summary: An RPC failed with an unexpected internal error.
        action: Find the traceback in the server's log, and report a bug.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqBugs does not fire
  interval: 15s
  input_series:
  - series: ddq_rpcs_total{method="Ack", code="UNAVAILABLE", reason=""}
    values: 0x52 1x8
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqBugs
    exp_alerts: []
- name: DdqNoWorker fires for a task that has its key's slot
  interval: 15s
  input_series:
  - series: ddq_topic_tasks{topic="mail", state="ready"}
    values: 9x60
  - series: ddq_topic_tasks_waiting_for_key{topic="mail"}
    values: 8x60
  - series: ddq_topic_ready_tasks_without_worker{topic="mail"}
    values: 9x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqNoWorker
    exp_alerts:
    - exp_labels:
        topic: mail
        severity: warning
      exp_annotations:
        summary: This topic has ready tasks and no live worker, and is not paused. Tasks that wait for
          their key do not count.
        action: Start a worker; `ddq workers` shows those that are gone, and the topic if the label is
          `other`.
        runbook: docs/OPERATIONS.md#what-to-alert-on
- name: DdqNoWorker fires beside another topic's full key under one label
  interval: 15s
  input_series:
  - series: ddq_topic_tasks{topic="mail", state="ready"}
    values: 9x60
  - series: ddq_topic_tasks_waiting_for_key{topic="mail"}
    values: 8x60
  - series: ddq_topic_ready_tasks_without_worker{topic="mail"}
    values: 1x60
  alert_rule_test:
  - eval_time: 15m
    alertname: DdqNoWorker
    exp_alerts:
    - exp_labels:
        topic: mail
        severity: warning
      exp_annotations:
        summary: This topic has ready tasks and no live worker, and is not paused. Tasks that wait for
          their key do not count.
        action: Start a worker; `ddq workers` shows those that are gone, and the topic if the label is
          `other`.
        runbook: docs/OPERATIONS.md#what-to-alert-on
