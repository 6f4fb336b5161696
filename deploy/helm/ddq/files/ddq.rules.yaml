# Generated from tools/alerts.py by `make gen`. Do not edit.
groups:
- name: ddq
  rules:
  - alert: DdqNoScheduler
    expr: (absent(ddq_scheduler_shards{namespace=~".+",service=~".+"}) or group by (namespace, service)
      (up{job=~"ddq.*",namespace=~".+",service=~".+"}) unless on (namespace, service) ddq_scheduler_shards{namespace=~".+",service=~".+"})
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: No scheduler is reporting metrics. Without one, due tasks are not delivered and expired
        leases are not taken back.
      action: Start `ddq scheduler`, or check that Prometheus scrapes it.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqSchedulerStalled
    expr: ddq_scheduler_sweep_overdue_seconds{namespace=~".+",service=~".+"} > 15
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: A scheduler is running, but hangs or cannot read some or all topics from the store. Unless
        another scheduler can, their due tasks are not delivered.
      action: Fix the error in that scheduler's log, such as a wrong password, an unreachable node or
        a damaged key; restart the scheduler if its `/livez` fails.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqTasksOverdue
    expr: max by (namespace, service) (ddq_scheduler_work_overdue_seconds{namespace=~".+",service=~".+"})
      > 60
    for: 3m
    labels:
      severity: critical
    annotations:
      summary: 'Due tasks or expired leases have been waiting for a scheduler for more than a minute:
        the schedulers'' writes fail, or the schedulers are far behind.'
      action: Find the topic with `ddq stats`, and fix the error in the schedulers' logs; if there is
        none, check the CPU usage of the schedulers and the store.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqNoServer
    expr: (absent(ddq_serving{namespace=~".+",service=~".+"}) or group by (namespace, service) (up{job=~"ddq.*",namespace=~".+",service=~".+"})
      unless on (namespace, service) ddq_serving{namespace=~".+",service=~".+"})
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: No server is reporting metrics. Without one, tasks are neither enqueued nor delivered.
      action: Start `ddq serve`, or check that Prometheus scrapes it.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqConservationBroken
    expr: max by (namespace, service) (ddq_conservation_difference_tasks{namespace=~".+",service=~".+"})
      > 0
    labels:
      severity: critical
    annotations:
      summary: 'A shard''s task counts do not add up (promise G11): tasks were lost or counted twice,
        because of a bug or because another program wrote to the store.'
      action: Find the topic with `ddq stats`, keep a copy of the store's files, and report a bug.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqRollback
    expr: sum by (namespace, service) (increase(ddq_store_errors_total{reason=~"ROLLBACK_DETECTED",namespace=~".+",service=~".+"}[5m]))
      > 0
    labels:
      severity: critical
    annotations:
      summary: The store has lost writes that were confirmed at QUORUM or ALL, and requests for the affected
        shards are rejected.
      action: If the alert persists, recover the writes from another node, or accept the loss with `ddq
        store accept-rollback`; see A detected rollback in docs/TROUBLESHOOTING.md.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqClockUnsafe
    expr: sum by (namespace, service) (increase(ddq_store_errors_total{reason=~"CLOCK_UNSAFE",namespace=~".+",service=~".+"}[5m]))
      > 0
    labels:
      severity: critical
    annotations:
      summary: The store's clock differs too much from that of a ddq process, or has jumped back, so requests
        are rejected.
      action: Synchronize the clocks of the store and ddq hosts; see Clocks in docs/TROUBLESHOOTING.md.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqStoreAway
    expr: ddq_serving{namespace=~".+",service=~".+"} == 0
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: A server cannot reach the store, or the store has a setting that can lose writes, so requests
        fail with UNAVAILABLE.
      action: Read the reason at that server's `/readyz`, then check the store and the network.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqStorePartlyAway
    expr: sum by (namespace, service) (increase(ddq_store_errors_total{reason="STORE_UNREACHABLE",namespace=~".+",service=~".+"}[2m])
      and on (namespace, service, instance) ddq_serving{namespace=~".+",service=~".+"} == 1) > 0
    for: 5m
    labels:
      severity: critical
    annotations:
      summary: 'The servers are ready, but some topics keep failing: a Cluster shard is down, or a data
        node has a setting that stops QUORUM and ALL.'
      action: Run `ddq store check`, which names the node and the remedy.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqDown
    expr: up{job=~"ddq.*",namespace=~".+",service=~".+"} == 0
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: Prometheus cannot scrape a ddq process.
      action: Check that the process is running, and read the end of its log.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqTooFewReplicas
    expr: sum by (namespace, service) (increase(ddq_store_errors_total{reason=~"NOT_ENOUGH_REPLICAS",namespace=~".+",service=~".+"}[5m]))
      > 0
    labels:
      severity: critical
    annotations:
      summary: Writes are rejected because too few replicas are in sync. On a store without terms, QUORUM
        needs every data node.
      action: Run `ddq store check` to find the node, and restart or reconnect it.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqStoreFull
    expr: sum by (namespace, service) (increase(ddq_store_errors_total{reason=~"STORE_FULL",namespace=~".+",service=~".+"}[5m]))
      > 0
    labels:
      severity: critical
    annotations:
      summary: The store has reached its `maxmemory` and rejects new tasks.
      action: 'Raise `maxmemory`, let tasks finish, or shorten `--tombstone-retention`: each finished
        task uses memory for that long, even after a purge. After an outage that outlasts the retention,
        an outbox row can take effect twice.'
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqStoreNodeMissing
    expr: max by (namespace, service, kind) (ddq_store_nodes_missing{namespace=~".+",service=~".+"}) >
      0
    for: 2m
    labels:
      severity: warning
    annotations:
      summary: A replica is out of sync or a Sentinel is down, so one more failure can stop the queue.
        Without terms, a missing replica already stops QUORUM.
      action: Run `ddq store check` to find the node; unless it is sick, restart or replace it.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqStoreNodeSick
    expr: max by (namespace, service, node, cause) (max_over_time(ddq_store_node_sick{namespace=~".+",service=~".+"}[1m]))
      > 0
    for: 2m
    labels:
      severity: warning
    annotations:
      summary: A data node responds, but its disk fails or is slow, or it cannot copy its master.
      action: Run `ddq store check`, which gives the remedy for this node and cause.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqStoreWaitsForNode
    expr: max by (namespace, service, node) (ddq_store_node_awaited{namespace=~".+",service=~".+"}) >
      0
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: The store cannot choose a leader without this data node, which may have the only copy of
        a confirmed write.
      action: Bring the host back; if it is lost for good, `ddq terms status` names the override.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqCertificateExpires
    expr: (ddq_certificate_expire_time_seconds{namespace=~".+",service=~".+"} > 0) - time() < 14 * 86400
    labels:
      severity: warning
    annotations:
      summary: A server's TLS certificate expires within two weeks. After that, clients cannot connect.
      action: Replace the certificate files; servers reload them without a restart.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqTasksReadyLate
    expr: histogram_quantile(0.999, sum by (namespace, service, le) (rate(ddq_scheduler_lateness_seconds_bucket{namespace=~".+",service=~".+"}[5m])))
      > 0.25
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: 'Tasks become ready more than 250 ms after their due time (promise G6): the schedulers
        cannot keep up, or the store is slow. A short spike after a failover or after resuming a topic
        is normal.'
      action: Check `ddq_store_send_seconds` and the schedulers' CPU usage; give busy topics more shards.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqTasksDying
    expr: 9 * max by (namespace, service, topic) (increase(ddq_topic_outcomes_total{outcome="dead",namespace=~".+",service=~".+"}[5m]))
      > max by (namespace, service, topic) (increase(ddq_topic_outcomes_total{outcome="succeeded",namespace=~".+",service=~".+"}[5m]))
    for: 2m
    labels:
      severity: warning
    annotations:
      summary: More than a tenth of this topic's tasks fail for good and become dead.
      action: Read the errors with `ddq dead summary`, fix their cause, and run `ddq dead redrive`.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqTasksExpiring
    expr: 9 * max by (namespace, service, topic) (increase(ddq_topic_outcomes_total{outcome="expired",namespace=~".+",service=~".+"}[5m]))
      > max by (namespace, service, topic) (increase(ddq_topic_outcomes_total{outcome="succeeded",namespace=~".+",service=~".+"}[5m]))
    for: 2m
    labels:
      severity: warning
    annotations:
      summary: More than a tenth of this topic's tasks miss their deadline and become dead.
      action: Find out why the tasks wait with `ddq stats` and `ddq workers`, or give them later deadlines.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqAttemptsFailing
    expr: max by (namespace, service, topic) (increase(ddq_topic_outcomes_total{outcome="failed",namespace=~".+",service=~".+"}[5m]))
      > 4 + 9 * max by (namespace, service, topic) (increase(ddq_topic_outcomes_total{outcome="succeeded",namespace=~".+",service=~".+"}[5m]))
      and 2 * max by (namespace, service, topic) (increase(ddq_topic_outcomes_total{outcome="failed",namespace=~".+",service=~".+"}[5m]))
      > sum by (namespace, service, topic) (increase(ddq_topic_promoted_total{namespace=~".+",service=~".+"}[5m]))
    for: 3m
    labels:
      severity: warning
    annotations:
      summary: Nearly all attempts of this topic fail, because handlers fail or workers crash. The tasks
        become dead when they run out of attempts.
      action: Fix the error in the workers' logs; meanwhile `ddq topics pause` saves the tasks' remaining
        attempts.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqLeasesAbandoned
    expr: max by (namespace, service, topic) (ddq_topic_tasks{state="leased",namespace=~".+",service=~".+"})
      > 0 and max by (namespace, service, topic) (ddq_topic_workers{namespace=~".+",service=~".+"}) ==
      0
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: This topic has leased tasks and no live worker. The tasks are retried only when their leases
        expire.
      action: Start a worker. A shorter lease makes the next recovery faster.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqNoWorker
    expr: max by (namespace, service, topic) (ddq_topic_ready_tasks_without_worker{namespace=~".+",service=~".+"}
      unless (ddq_topic_tasks_waiting_for_key{namespace=~".+",service=~".+"} == ignoring (state) ddq_topic_tasks{state="ready",namespace=~".+",service=~".+"}))
      > 0
    for: 3m
    labels:
      severity: warning
    annotations:
      summary: This topic has ready tasks and no live worker, and is not paused. Tasks that wait for their
        key do not count.
      action: Start a worker; `ddq workers` shows those that are gone, and the topic if the label is `other`.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqTooFewWorkers
    expr: max by (namespace, service, topic) (ddq_topic_oldest_ready_age_seconds{namespace=~".+",service=~".+"})
      > 60
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: A task of this topic has been waiting for a worker for more than a minute.
      action: Run `ddq stats`, which says whether busy slots, a delivery limit or a pause holds the tasks
        back, and names the topic if the label is `other`.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqKeyStuck
    expr: max by (namespace, service, topic) (ddq_topic_key_stalled_seconds{namespace=~".+",service=~".+"})
      > 300
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: Tasks of this topic wait for a key whose running tasks have not finished for over five
        minutes.
      action: Run `ddq stats`, which names the full keys; see A key is full in docs/TROUBLESHOOTING.md.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqResultsDropped
    expr: sum by (namespace, service, topic) (increase(ddq_results_dropped_total{namespace=~".+",service=~".+"}[5m]))
      > 0
    labels:
      severity: warning
    annotations:
      summary: Tasks of this topic succeed, but their results are not stored, so readers get an error.
      action: Return smaller values, or raise `result_budget_bytes`; see A result was dropped in docs/TROUBLESHOOTING.md.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqOutcomesUnknown
    expr: sum by (namespace, service) (rate(ddq_store_errors_total{reason="WRITE_OUTCOME_UNKNOWN",namespace=~".+",service=~".+"}[5m]))
      > 1
    for: 2m
    labels:
      severity: warning
    annotations:
      summary: Writes fail with an unknown outcome, because the store's responses are lost or replicas
        do not confirm in time.
      action: Check the store, its replicas and the network.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqBarriersSlow
    expr: histogram_quantile(0.99, sum by (namespace, service, le) (rate(ddq_barrier_seconds_bucket{namespace=~".+",service=~".+"}[5m])))
      > 1
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: Replicas take more than a second to confirm some writes, which delays requests at QUORUM
        and ALL.
      action: Check the replicas' disks, CPU usage and network; `ddq_barrier_held_seconds` shows the additional
        delay of replies that were not confirmed at the first try.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqOverload
    expr: sum by (namespace, service) (increase(ddq_store_errors_total{reason="OVERLOADED",namespace=~".+",service=~".+"}[5m]))
      > 0 or sum by (namespace, service) (increase(ddq_calls_refused_total{namespace=~".+",service=~".+"}[5m]))
      > 0
    labels:
      severity: warning
    annotations:
      summary: Calls are rejected with OVERLOADED because the servers or the store cannot keep up.
      action: 'Send fewer, larger batches. If `ddq_calls_refused_total` grows, add server processes. Otherwise
        the queue to the store is full (`store_queue_max_count`, `store_queue_max_bytes`): use a faster
        disk, or more shards on more nodes.'
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqConnectionLimit
    expr: increase(ddq_connection_limit_seconds_total{namespace=~".+",service=~".+"}[5m]) > 0
    labels:
      severity: warning
    annotations:
      summary: A server has reached its connection limit and closed new connections, so further producers
        and workers could not connect.
      action: Raise `--connections-max-count`, add server processes, or share one client in each program.
        Behind nginx, each call in flight takes a connection.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqLeasesLost
    expr: sum by (namespace, service) (rate(ddq_items_refused_total{reason="LEASE_LOST",namespace=~".+",service=~".+"}[5m]))
      > 1
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: Workers lose their leases before they finish, because they stall or lose their connection.
        Their results are rejected (promise G8), and the tasks may run again.
      action: Check the workers' CPU usage and network, or give the topic a longer lease.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqSchedulersDeposeEachOther
    expr: sum by (namespace, service) (rate(ddq_scheduler_deposed_total{namespace=~".+",service=~".+"}[10m]))
      > 0.1
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: Schedulers keep losing the leadership of shards, for example because they stall for longer
        than `leader_lease_ms`.
      action: Give the schedulers more CPU, or raise `leader_lease_ms`.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqMalformedEntries
    expr: max by (namespace, service) (delta(ddq_malformed_entries{namespace=~".+",service=~".+"}[1h]))
      > 0 or sum by (namespace, service) (increase(ddq_store_errors_total{reason=~"STORE_MALFORMED",namespace=~".+",service=~".+"}[5m]))
      > 0
    labels:
      severity: warning
    annotations:
      summary: 'The store has corrupt entries: another program wrote to ddq''s keys, or a data file is
        damaged.'
      action: Find the cause and inspect the entries; see Malformed entries in docs/TROUBLESHOOTING.md.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqProcessesEnd
    expr: sum by (namespace, service) (increase(ddq_process_ends_total{namespace=~".+",service=~".+"}[10m]))
      > 2
    labels:
      severity: warning
    annotations:
      summary: Child processes of a command started with `--processes` keep exiting and being restarted.
      action: Read the log for how each one exited. Add memory if they ran out of it; otherwise report
        a bug.
      runbook: docs/OPERATIONS.md#what-to-alert-on
  - alert: DdqBugs
    expr: sum by (namespace, service, method) (increase(ddq_rpcs_total{code="INTERNAL",namespace=~".+",service=~".+"}[5m]))
      > 0
    labels:
      severity: warning
    annotations:
      summary: An RPC failed with an unexpected internal error.
      action: Find the traceback in the server's log, and report a bug.
      runbook: docs/OPERATIONS.md#what-to-alert-on
