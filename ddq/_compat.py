"""Import paths of earlier releases, which keep working for good (ADR 002).

Public names need a line here when they move, and so do internal names of 0.9.0 and earlier.

An old path resolves to the same object as the new one, so `isinstance`, `mock.patch` and pickles
work with either. Nothing is imported before it is asked for. All paths are relative to `ddq`.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec
from types import CodeType, ModuleType
from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    # As base classes, these would load importlib.resources into every process.
    from importlib.abc import InspectLoader, Loader

MODULES = {
    "access.guard": "access.control",
    "admin": "server.services.admin",
    "bell": "server.delivery.notifier",
    "binary": "store.runtime.binary",
    "cli.access": "cli.common.access",
    "cli.command": "cli.work.exec_handler",
    "cli.command_log": "cli.work.command_log",
    "cli.configured": "cli.common.settings_flags",
    "cli.connect": "cli.common.connect",
    "cli.container_init": "cli.work.container_init",
    "cli.durations": "cli.common.durations",
    "cli.exec_handler": "cli.work.exec_handler",
    "cli.exits": "cli.common.exits",
    "cli.find_app": "cli.work.find_app",
    "cli.freeze_guard": "cli.work.freeze_guard",
    "cli.freeze_monitor": "cli.work.freeze_monitor",
    "cli.help": "cli.common.help",
    "cli.interrupt": "cli.common.interrupt",
    "cli.load_app": "cli.work.load_app",
    "cli.memory": "cli.work.memory",
    "cli.options": "cli.common.options",
    "cli.output": "cli.common.output",
    "cli.progress": "cli.common.progress",
    "cli.reload": "cli.work.reload",
    "cli.repeats": "cli.common.repeats",
    "cli.settings_flags": "cli.common.settings_flags",
    "cli.several": "cli.multiprocess",
    "cli.signals": "cli.common.signals",
    "cli.signatures": "cli.common.signatures",
    "cli.spans": "cli.common.durations",
    "cli.spellings": "cli.common.spellings",
    "cli.watchdog": "cli.work.watchdog",
    "cli.work_child": "cli.work.child",
    "cli.work_parent": "cli.work.parent",
    "client.arguments": "client.codec.arguments",
    "client.batch": "client.rpc.items",
    "client.call_stream": "client.rpc.call_stream",
    "client.calls": "client.rpc.invoker",
    "client.carrier": "client.rpc.multiplex",
    "client.coalesce": "client.rpc.coalesce",
    "client.connection": "client.rpc.connection",
    "client.convert": "client.codec.tasks",
    "client.convert_topics": "client.codec.topics",
    "client.items": "client.rpc.items",
    "client.leases": "client.api.leases",
    "client.leasing": "client.codec.batch",
    "client.new_tasks": "client.codec.batch",
    "client.process": "client.fork_guard",
    "client.repeat": "client.rpc.retry",
    "client.rpcs": "client.rpc.methods",
    "client.status": "client.rpc.status",
    "client.storetime": "client.rpc.clock",
    "client.streaming": "client.stream.lease_stream",
    "client.streams": "client.api.streams",
    "client.subscription": "client.stream.subscription",
    "client.tasks": "client.api.tasks",
    "client.topic_values": "client.topic_types",
    "client.topics": "client.api.topics",
    "client.values": "client.types",
    "configuration": "config_loader",
    "console.causes": "diagnosis.causes",
    "console.diagnosis": "diagnosis.diagnosis",
    "console.error_lines": "diagnosis.error_lines",
    "console.finding": "console.queries",
    "console.late_causes": "diagnosis.late_causes",
    "console.late_evidence": "diagnosis.late_evidence",
    "console.shield": "console.security",
    "console.summaries": "diagnosis.summaries",
    "console.triage": "diagnosis.triage",
    "demo.bill": "demo.summary",
    "demo.crew": "demo.worker_pool",
    "demo.view": "demo.screen",
    "health": "telemetry.health",
    "keys": "store.schema.keys",
    "logs": "telemetry.logs",
    "metrics": "telemetry.metrics",
    "monitoring": "telemetry.http",
    "node.acl_copy": "node.local.acl_copy",
    "node.cold_start": "node.without_terms.cold_start",
    "node.config": "node.local.config",
    "node.contents": "node.local.contents",
    "node.file_modes": "node.local.file_modes",
    "node.hand_over": "node.without_terms.hand_over",
    "node.hidden": "node.local.hidden",
    "node.recovery": "node.without_terms.recovery",
    "node.repair": "node.local.repair",
    "node.replay_rights": "node.local.replay_rights",
    "node.startup": "node.without_terms.startup",
    "node.step": "node.without_terms.step",
    "node.survey": "node.without_terms.survey",
    "node.survivors": "node.without_terms.survivors",
    "node.sync_watch": "node.local.sync_watch",
    "node.tls": "node.local.tls",
    "process": "store.runtime.lifecycle",
    "processes.figures": "processes.metrics",
    "processes.link": "processes.child_handle",
    "processes.member": "processes.child_agent",
    "rpc": "server.transport.handler",
    "scheduling": "scheduler.process",
    "server.absence": "server.delivery.circuit_breaker",
    "server.admin": "server.services.admin",
    "server.admission": "server.overload.admission",
    "server.answers": "server.services.encode",
    "server.carried_calls": "server.transport.multiplex",
    "server.delivery.patience": "server.delivery.recall",
    "server.delivery.retry_notes": "server.delivery.claim",
    "server.draining": "server.transport.shutdown",
    "server.ending": "server.status",
    "server.guarding": "server.transport.auth",
    "server.health": "server.main",
    "server.listening": "server.transport.listener",
    "server.maps": "server.transport.map_limits",
    "server.merging": "server.services.merging",
    "server.methods": "server.transport.dispatch",
    "server.new_tasks": "server.services.decode",
    "server.notifier": "server.delivery.notifier",
    "server.open_calls": "server.transport.handler",
    "server.questions": "server.delivery.shard_query",
    "server.refusing": "server.overload.shedding",
    "server.requests": "server.services.decode",
    "server.retrieval": "server.delivery.long_poll",
    "server.round_robin": "server.delivery.round_robin",
    "server.rpc": "server.transport.handler",
    "server.service": "server.services.queue",
    "server.shedding": "server.overload.shedding",
    "server.streaming": "server.services.stream",
    "server.transfers": "server.overload.slow_clients",
    "server.waiting_calls": "server.overload.backlog",
    "server.wire": "server.services.encode",
    "service": "server.services.queue",
    "status": "server.status",
    "store.barrier_sender": "store.without_terms.chain_sender",
    "store.batch": "store.fanout",
    "store.binary": "store.runtime.binary",
    "store.checks": "store.runtime.checks",
    "store.commit": "store.pipeline.group_commit",
    "store.directory": "store.registry.directory",
    "store.embedded": "store.runtime.embedded",
    "store.enqueueing": "store.schema.codec",
    "store.history": "store.queries",
    "store.ids": "store.schema.keys",
    "store.job_values": "store.schema.types",
    "store.keys": "store.schema.keys",
    "store.leasing": "store.schema.codec",
    "store.lifecycle": "store.runtime.lifecycle",
    "store.listing": "store.queries",
    "store.metered": "store.connection",
    "store.offset": "store.scheduler_api",
    "store.open": "store.runtime.open",
    "store.operations": "store.operator_api",
    "store.pending": "store.pipeline.pending",
    "store.pipeline.barrier_sender": "store.without_terms.chain_sender",
    "store.pipeline.replica_guard": "store.pipeline.single_node",
    "store.records": "store.schema.records",
    "store.refusals": "store.schema.errors",
    "store.repair": "store.recovery_api",
    "store.rollback": "store.pipeline.rollback",
    "store.router": "store.pipeline.router",
    "store.runner": "store.pipeline.runner",
    "store.runtime.chains": "store.without_terms.keeper",
    "store.script_errors": "store.schema.errors",
    "store.scripts": "store.schema.scripts",
    "store.shard_scripts": "store.registry.shard_scripts",
    "store.shard_settings": "store.registry.shard_settings",
    "store.stamp": "store.pipeline.pending",
    "store.startup": "store.runtime.lifecycle",
    "store.status": "store.runtime.status",
    "store.steps": "store.pipeline.runner",
    "store.timing_rule": "store.without_terms.timing_rule",
    "store.topic_records": "store.schema.records",
    "store.topics": "store.registry.topics",
    "store.topology.look": "store.topology.refresh",
    "store.upkeep": "store.scheduler_api",
    "store.watching": "store.runtime.health",
    "tracing": "telemetry.tracing",
    "turns": "server.delivery.round_robin",
    "validation": "server.validation",
    "wire": "server.services.encode",
    "worker.acks": "worker.completer",
    "worker.attempts": "worker.executor",
    "worker.control": "worker.fetcher",
    "worker.endings": "worker.completer",
    "worker.heartbeats": "worker.heartbeater",
    "worker.mailbox": "worker.bridge",
    "worker.monitor": "worker.bridge",
    "worker.outcome": "worker.execution",
    "worker.storeclock": "worker.heartbeater",
    "worker.suspects": "worker.poison",
    "worker.threads": "worker.handlers",
} | {
    f"worker.{name}": f"worker.integrations.{name}"
    for name in ("flask_g", "flask_teardown", "lost_writes", "sessions")
}
"""Old module -> current module."""


def _moved(module: str, names: str) -> dict[str, str]:
    return {name: f"{module}.{name}" for name in names.split()}


_ITEMS = {"Postponement": "SnoozeItem", "Rejection": "NackItem", "Removal": "CancelItem"}

NAMES: dict[str, dict[str, str]] = {
    # Listed so that their old submodules resolve as attributes too.
    "cli": _moved("cli.work.child", "ParentLink"),
    "client": {},
    **{name: {} for name in ("console", "server", "store", "store.pipeline", "store.runtime")},
    "worker": {},
    **{name: {"Guard": "AccessControl"} for name in ("access", "access.control")},
    "app.commit": _moved("deferred.series", "SPARE_MAX_S"),
    "app.function": _moved("app.transactions", "cancel_key_on_commit"),
    "celery.helper.main": _moved("celery.helper.calls", "CONNECT_SHARE"),
    "celery.helper.queues": _moved("celery.helper.revokes", "REVOKES_IN_FLIGHT"),
    "celery.link": _moved("celery.launcher", "helper_path _helpers")
    | _moved("celery.socket_file", "remove_socket"),
    "celery.transport": _moved("celery.consuming", "PREFETCH_MAX_COUNT QoS")
    | _moved("celery.publishing", "UNCONFIRMED_MAX_COUNT"),
    "cli.common.durations": _moved("durations", "span_text"),
    "cli.common.options": {"with_settings": "cli.common.settings_flags.configured"},
    "cli.tasks": _moved("cli.task_rows", "show_tasks"),
    "cli.topics": _moved("cli.topic_settings", "DurabilityChoice") | _moved("cli.stats", "stats"),
    "cli.work": _moved("cli.work.flags", "DEFAULT_GRACE work")
    | _moved("cli.command_line", "CommandLine"),
    "cli.work.freeze_guard": {"FreezeGuard": "FreezeReporter"},
    "client.codec.batch": _moved("client.rpc.items", "EnqueueRpc")
    | {"any_item": "full_item", "usual_item": "plain_item", "usual_items": "plain_items"},
    "client.rpc.invoker": {"Caller": "Invoker"},
    "client.rpc.multiplex": {"Carrier": "Multiplexer", "CarriedMethod": "MultiplexedMethod"},
    "client.rpc.retry": {"Repeater": "Retrier"} | _moved("client.rpc.clock", "SystemTiming"),
    "client.stream.lease_stream": {"HOPELESS": "NON_RETRYABLE"},
    "client.codec.tasks": _moved(
        "client.codec.topics", "counts set_paths topic topic_settings topic_stats"
    ),
    "client.types": _moved(
        "client", "Redriven ShardStats TaskCounts Topic TopicSettings TopicStats"
    ),
    "config": _moved("config_loader", "check_settings"),
    "console.pages": _moved("console.overview", "Row"),
    "demo.screen": {"View": "DemoScreen"},
    "demo.worker_pool": {"Crew": "WorkerPool"},
    "telemetry.metrics": {"figure": "metric", "unseen": "null_metrics"},
    "node": {"View": "node.decision.SentinelAnswer"},
    "node.decision": {"View": "SentinelAnswer"},
    "processes": _moved("processes.child_agent", "membership")
    | {"Supervisor": "processes.monitoring.MonitoredSupervisor"},
    "processes.metrics": _moved("processes.protocol", "Sample")
    | {"lasting": "without_gauges", "merged": "merge"},
    "processes.supervisor": _moved("processes.monitoring", "HEALTH_MAX_AGE_S SHOW_TIMEOUT_S")
    | {"Supervisor": "processes.monitoring.MonitoredSupervisor"},
    "server.delivery.circuit_breaker": {
        "Absences": "CircuitBreaker",
        "Watch": "Probe",
        "is_trouble": "is_shard_failure",
    },
    "server.delivery.long_poll": {
        "Leave": "CancelToken",
        "Standing": "StreamWaiter",
        "MISSING_MAX_COUNT": "server.delivery.shard_health.TOPICS_MAX_COUNT",
    }
    | _moved("server.delivery.leasing", "LATENCY_FACTOR WOKEN_MAX_COUNT")
    | _moved("server.delivery.rounds", "ONE_BY_ONE_MAX_COUNT RECALL_PAUSE_S STREAM_REPLY_ID"),
    "server.delivery.shard_query": {
        "AskedShard": "TopicShard",
        "Found": "server.delivery.fetch.QueryResults",
        "QueryResults": "server.delivery.fetch.QueryResults",
        "REPLY_MARGIN_S": "WAIT_MARGIN_S",
        "Question": "ShardQuery",
    },
    "server.overload.backlog": {"WaitingCalls": "Backlog"},
    "server.services.decode": {
        "postponement": "snooze_item",
        "rejection": "nack_item",
        "removal": "cancel_item",
        "usual_settlements": "plain_settlements",
        "usual_tasks": "plain_tasks",
    },
    "server.delivery.notifier": {"Ear": "Waiter", "ReadyBell": "ReadyNotifier"},
    "server.delivery.round_robin": {"Turns": "RoundRobin"},
    "server.overload.shedding": {
        "RefusingHandler": "AdmissionHandler",
        "refusing": "rejecting_handler",
    },
    "server.transport.auth": {"MethodGuard": "MethodAccess"},
    "server.transport.dispatch": {"GuardedMethod": "Method"},
    "server.transport.handler": dict.fromkeys(["Judge", "StreamRpc", "UnaryRpc"], "RpcHandler")
    | {"OpenCalls": "RunningCalls"},
    "server.transport.multiplex": {"CarriedCalls": "Multiplexer"},
    "server.services.queue": _moved("server.services.decode", "view_is_full"),
    "store.pipeline.group_commit": {"LaneClosedError": "ConnectionRetiredError"},
    "store.barrier": _moved("store.timing_rule", "Chain ElectionAnswer NO_ELECTIONS Policy Timing")
    | _moved("store.timing_rule", "SENTINEL_ELECTION_S SENTINEL_INFO_PERIOD_S SENTINEL_TICK_S")
    | _moved("store.timing_rule", "SETTLE_MARGIN WINDOW_SHARE")
    | {"Barrier": "DurabilityLevel"},
    "store.pipeline.single_node": {
        "GuardedConnection": "SingleNodeConnection",
        "ReplicaGuard": "SingleNodeCheck",
    },
    "store.without_terms.chain_sender": {"BarrierSender": "ChainSender"}
    | _moved("store.pipeline.sending", "FSYNC_FIRST_STEP_MS FSYNC_STEP_FACTOR")
    | _moved("store.pipeline.sending", "fsync_steps_ms wait_problem"),
    "store.without_terms.timing_rule": _moved("store.topology.election", "NO_ELECTIONS"),
    "store.jobstore": _moved("store.schema.types", "envelope_bytes") | _ITEMS,
    "store.schema.types": _ITEMS,
    "store.runtime.lifecycle": _moved("config", "split_address")
    | {"shown_metrics": "telemetry.http.served_metrics"},
    "store.operator_api": {"Operations": "OperatorApi"},
    "store.recovery_api": {"Repair": "RecoveryApi"},
    "store.pipeline.router": _moved("store.barrier", "strength Barrier")
    | _moved("store.without_terms.chains", "CHAIN_START_TIMEOUT_S CHAIN_START_PAUSE_S")
    | _moved("store.without_terms.chains", "CHAIN_START_LATE_PAUSE_S"),
    "store.scheduler_api": {"Outlook": "NextWakeUp", "Upkeep": "SchedulerApi"},
    "store.registry.topics": _moved("store.pipeline.runner", "text")
    | _moved("store.registry.pages", "FIRST_PAGE"),
    "store.topology": {"tells_of_lost_role": "is_lost_role"},
    "store.topology.base": {"tells_of_lost_role": "is_lost_role"},
    "store.topology.cluster": _moved("store.topology.cluster_report", "Range importing_slots")
    | {"View": "ClusterReport"},
    "store.topology.refresh": {"Looks": "SharedRefresh"},
    "store.topology.sentinel": {"View": "SentinelReport"},
    "worker.completer": dict.fromkeys(["Acks", "Endings"], "Completer")
    | {"Cut": "StopReason", "END_MAX_S": "REQUEST_MAX_S", "time_to_end_s": "retry_timeout_s"},
    "worker.executor": {
        "Attempts": "Executor",
        "PREFETCH_WAIT_MAX_S": "worker.prefetch.WAIT_MAX_S",
    },
    "worker.fetcher": {"ANSWER_VALID_S": "RESPONSE_VALID_S", "Control": "Fetcher"},
    "worker.heartbeater": {"Heartbeats": "Heartbeater"},
    "worker.hooks": _moved("worker.integrations", "manages_django"),
    "worker.worker": _moved("worker.integrations", "uses_django"),
}
"""Current module -> old name -> its current name there, or its path if it moved elsewhere."""


def install() -> None:
    """Make the old paths importable. Modules outside `ddq` are not affected."""
    sys.meta_path.insert(0, _Finder())
    vars(sys.modules["ddq"])["__getattr__"] = partial(_resolve, "ddq")


class _Finder:
    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        package, _, name = fullname.partition(".")
        if package != "ddq":
            return None
        if name in MODULES:
            return ModuleSpec(fullname, cast("Loader", _MovedModuleLoader()))
        spec = PathFinder.find_spec(fullname, path, target) if name in NAMES else None
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _OldNamesLoader(fullname, spec.loader.path)
        return spec


class _MovedModuleLoader:
    def create_module(self, _spec: ModuleSpec) -> None:
        """Leave the empty module to the import system."""

    def exec_module(self, module: ModuleType) -> None:
        # An import returns what sys.modules holds after the module has run.
        current = MODULES[module.__name__.removeprefix("ddq.")]
        sys.modules[module.__name__] = import_module(f"ddq.{current}")

    def get_code(self, fullname: str) -> CodeType | None:
        """Return the current module's code, for ``python -m``."""
        spec = find_spec(f"ddq.{MODULES[fullname.removeprefix('ddq.')]}")
        assert spec is not None
        return cast("InspectLoader", spec.loader).get_code(spec.name)


class _OldNamesLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        vars(module)["__getattr__"] = partial(_resolve, module.__name__)


def _resolve(fullname: str, name: str) -> object:
    if f"{fullname}.{name}".removeprefix("ddq.") in MODULES:
        return import_module(f"{fullname}.{name}")
    module = fullname.removeprefix("ddq.")
    if name == "__all__" and NAMES.get(module):  # for `import *`
        return [each for each in (*vars(sys.modules[fullname]), *NAMES[module]) if each[0] != "_"]
    if name not in NAMES.get(module, ()):
        raise AttributeError(f"module {fullname!r} has no attribute {name!r}")
    moved_to, _, current = NAMES[module][name].rpartition(".")
    return getattr(import_module(f"ddq.{moved_to or module}"), current)
