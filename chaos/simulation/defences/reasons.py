"""The defences that a search need not make decide, and the tests that challenge them instead.

A reason fits each defence of its file whose function and condition contain its text. A defence of
fencing, cancels, the barrier, retries or terms needs a situation in the plans, and not a reason.
"""

from __future__ import annotations

from chaos.simulation.defences.sites import Explanation

_LUA = {
    "no record is damaged: tests/store/test_malformed.py": {
        "cancel_by_key": ["#record < HEAD_BYTES"],
        "enqueue remove reschedule": ["t == false"],
        "prelude/control": ["ms > MAX_MS", "if unreadable_field"],
        "prelude/offers": ["> #record"],
        "prelude/successors": ["not successor or"],
        "prelude/transitions": ["incarnation and not state", "state.state == expected"],
    },
    "a leased task's record outlasts the simulation: tests/stateful/branches.py": {
        "ack extend nack release snooze": ["not t then"],
    },
    "it only passes on a rejection of begin(), which is rare: tests/store/test_statuses.py": {
        "ack cancel_by_key expire_tasks extend nack reap release": ["if refusal"],
        "reschedule resign run_again snooze withdraw": ["if refusal"],
    },
    "payloads are small: tests/store/test_bounds.py": {
        "cancel_by_key expire_tasks promote reap retrieve": ["not read_ahead("],
        "retrieve": ["> max_bytes"],
    },
    "the topics have no limits, a journal, and a backoff: tests/stateful/branches.py": {
        "enqueue": ["max_tasks", "max_bytes"],
        "prelude/transitions": ["bytes_from", "journal ~= 1", "initial_backoff_ms == 0"],
    },
    "every shard has the current format: tests/store/test_migration.py": {
        "prelude/control": ["format > FORMAT", "is_outdated()"],
    },
    "only topics with one shard get a key limit: tests/store/test_key_limit.py": {
        "enqueue": ["control.shards > 1"],
    },
    "no client expects a revision of an unused id: tests/stateful/branches.py": {
        "enqueue": ["not t and replacing"],
    },
    "no task is snoozed so often: tests/store/test_snooze.py": {"snooze": ["max_snoozes"]},
    "few leases have a successor: tests/store/test_successors.py": {"snooze": ["is_followed"]},
    "no topic is deleted: tests/store/test_topics.py": {"prelude/control": ["control.deleting"]},
    "no topic is purged: tests/store/test_purge.py": {"prelude/transitions": ["t.cut_from =="]},
    "a correct store loses no confirmed write: tests/store/test_rollback.py": {
        "prelude/control": ["tonumber(recovery)", "if rollback"],
    },
    "the store's clock rarely falls so far behind its own past: tests/store/test_time.py": {
        "prelude/control": ["any_mark"],
    },
    "a scheduler renews its leadership by promoting: tests/store/test_leadership.py": {
        "acquire": ["held_nonce ~= ''"],
    },
}
_PYTHON = {
    # The store
    "the traffic fills no queue, and closes no store: tests/store/test_commit_pipeline.py": {
        "store/pipeline/group_commit": ["commit: if self._closed", "_queue_max_", "PIPELINE_MAX"],
    },
    "the table of topics is written once, before the faults: tests/store/test_rollback.py": {
        "store/pipeline/runner": ["run_registry:"],
    },
    "every shard has the current format: tests/store/test_migration.py": {
        "store/pipeline/runner": ["b'OLD_FORMAT'"],
    },
    "a step on all shards at once rarely fails; no test is known": {
        "store/pipeline/steps": ["take_all: if errors"],
    },
    "the nodes allow WAIT and ROLE: tests/topology/test_managed.py": {
        "store/pipeline/sending": [
            "is_unknown_command(",
            "appendonly",
            "wait_problem(",
            "'NOPERM'",
        ],
    },
    "a script takes no virtual time, so no node is busy; no test is known": {
        "store/pipeline/sending store/topology/leader": ["'BUSY'"],
    },
    "it only words an error, for a stray replica or at ALL: tests/store/test_term_barrier.py": {
        "store/pipeline/term_sender": ["strays :=", "Durability.ALL"],
    },
    "a master that does not lead has no replicas, and rejects writes first: "
    "tests/node/terms/test_commands.py": {"store/term": ["stamp[1] ~="]},
    "a resignation rarely crosses a request to lead; no test is known": {
        "scheduler/visit": ["shard.resignations !="],
    },
    "expired records rarely vanish before their shard's visit; no test is known": {
        "scheduler/visit": ["not shard.collectable"],
    },
    # The guards
    "the plan rarely misses that the furthest disk is full: tests/node/terms/test_guard_model.py": {
        "node/guard/change": ["nodes=usable"],
    },
    "a node joins beside a copy and a sick disk in one of a thousand seeds; no test is known": {
        "node/guard/plan": ["can_start(sure)", "group.sick & set(joining)"],
    },
    "no operator elects a node: tests/node/terms/test_failovers.py": {
        "node/guard/change": ["self.forced", "self.imposed"],
    },
    "the members never change: tests/node/terms/test_guard_schedules.py": {
        "node/guard/change node/guard/plan": ["members.keys() != "],
        "node/guard/guard": ["group.foreign", "not group.stamp.members"],
    },
    "no operator removes a node: tests/node/terms/test_removal.py": {
        "node/guard/change": ["self.leaving"],
    },
    "no guard of an older release ends the terms: tests/node/terms/test_guard_schedules.py": {
        "node/guard/plan": ["group.runs_without_terms"],
    },
    "the Sentinels know the master's name: tests/node/terms/test_choice.py": {
        "node/guard/choice": ["read_choice: if address is None"],
    },
    "no node runs without terms: tests/node/test_first_start.py": {
        "node/guard/joining": ["about_nodes_without_terms:"],
    },
    "a guard rarely loses all Sentinels: tests/node/terms/test_roster.py": {
        "node/guard/choice": ["combine: if not reports"],
    },
    "its callers have a leader, so no test can reach it": {
        "node/guard/copies": ["has_long_copy: if leader is None"],
    },
    # The client
    "the application uses its client correctly: tests/client/test_retry.py": {
        "client/rpc/call": ["_span_s:", "request_max_bytes"],
    },
    "a whole batch rarely fails without any reply: tests/client/test_batch.py": {
        "client/rpc/outcome": ["raise_shared_error:"],
    },
    "the servers ignore no option, and a call raises only ddq's errors; no test is known": {
        "client/rpc/call": ["_end.expired()"],
        "client/rpc/outcome": ["OptionIgnored"],
    },
    # The worker
    "the Worker never ends by a failure or when idle: tests/worker/test_worker.py": {
        "worker/fetcher": ["_failure is not", "_becomes_idle"],
    },
    "the Worker never ends when idle: tests/worker/test_worker_topics.py": {
        "worker/fetcher": ["_may_have_ready_tasks:"],
    },
    "no handler blocks the loop: tests/worker/test_blocked_loop.py": {
        "worker/fetcher": ["self._is_blocked"],
    },
    "few tasks are suspected of a crash: tests/worker/test_suspects.py": {
        "worker/fetcher": ["_fetch: if not topics", "intercepts("],
    },
    "each reply has the store's time: tests/worker/test_worker.py": {
        "worker/heartbeater": ["store_time is None", "store_time) is None"],
    },
    "two heartbeats rarely fail at once, nor does a stop meet an ack: tests/worker/machine.py": {
        "worker/completer": ["_send_acks: if self._is_aborted"],
        "worker/heartbeater": ["failed is not"],
    },
    "no handler asks for an invalid delay; no test is known": {
        "worker/completer": ["InvalidArgument"],
    },
}
REASONS = tuple(
    Explanation(pattern.format(name), text, reason)
    for pattern, table in (("ddq/store/lua/{}.lua", _LUA), ("ddq/{}.py", _PYTHON))
    for reason, files in table.items()
    for names, texts in files.items()
    for name in names.split()
    for text in texts
)
