"""The dashboard for Grafana: a table of panels.

`make gen` writes deploy/grafana/ddq.json from it, by the library of Grafana that knows its form.
"""

from __future__ import annotations

import itertools
import json
from collections.abc import Mapping
from dataclasses import dataclass

from grafana_foundation_sdk.builders.common import VizLegendOptions, VizTooltipOptions
from grafana_foundation_sdk.builders.dashboard import (
    Dashboard,
    DatasourceVariable,
    QueryVariable,
    Row,
    ThresholdsConfig,
)
from grafana_foundation_sdk.builders.prometheus import Dataquery
from grafana_foundation_sdk.builders.stat import Panel as StatPanel
from grafana_foundation_sdk.builders.timeseries import Panel as TimeseriesPanel
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models.common import (
    BigValueColorMode,
    LegendDisplayMode,
    LegendPlacement,
    SortOrder,
    TooltipDisplayMode,
)
from grafana_foundation_sdk.models.dashboard import (
    DashboardCursorSync,
    DataSourceRef,
    Threshold,
    ThresholdsMode,
    VariableRefresh,
    VariableSort,
)

WIDTH = 24
"""Columns of a dashboard."""
SOURCE = DataSourceRef(type_val="prometheus", uid="${datasource}")
CHOSEN = 'instance=~"$instance"'


@dataclass(frozen=True, slots=True)
class Chart:
    """A panel with lines, or with one number.

    Attributes:
        queries: PromQL by the name of its line; ``{{label}}`` in a name is the value of a label.
        unit: in Grafana's names.
        bad_from: a single number with a colour: from this value on it is red.
        bad_below: likewise: below this value it is red.
    """

    title: str
    about: str
    queries: Mapping[str, str]
    unit: str = "short"
    columns: int = 8
    bad_from: float | None = None
    bad_below: float | None = None


def rate(name: str, by: str = "", match: str = "") -> str:
    """The growth of a counter per second, of the chosen instances together."""
    labels = ",".join(filter(None, (CHOSEN, match)))
    return f"sum{f' by ({by})' if by else ''} (rate({name}{{{labels}}}[$__rate_interval]))"


def quantile(share: float, name: str, by: str = "") -> str:
    """A quantile of a histogram, over the chosen instances together."""
    labels = f"le, {by}" if by else "le"
    buckets = f"rate({name}_bucket{{{CHOSEN}}}[$__rate_interval])"
    return f"histogram_quantile({share}, sum by ({labels}) ({buckets}))"


def quantiles(name: str) -> dict[str, str]:
    """The median and the tail of a histogram."""
    return {f"p{share * 100:g}": quantile(share, name) for share in (0.5, 0.99, 0.999)}


ROWS: Mapping[str, tuple[Chart, ...]] = {
    "At a glance": (
        Chart(
            "Servers that reach their store",
            "Share of the scraped servers that can reach the store.",
            {"": "sum(ddq_serving) / count(ddq_serving)"}, "percentunit", 4, bad_below=1,
        ),
        Chart(
            "Schedulers", "Number of running schedulers. At least one is required.",
            {"": "count(ddq_scheduler_shards) or vector(0)"}, "short", 4, bad_below=1,
        ),
        Chart(
            "Unaccounted tasks",
            "Tasks enqueued versus the sum of the tasks in all states. Must be 0 (promise G11).",
            {"": "max(ddq_conservation_difference_tasks)"}, "short", 4, bad_from=1,
        ),
        Chart(
            "Scheduling delay, p99.9",
            "Time from a task's due time until it is ready. At most 250 ms when healthy (promise "
            "G6).",
            {"": quantile(0.999, "ddq_scheduler_lateness_seconds")}, "s", 4, bad_from=0.25,
        ),
        Chart(
            "Oldest ready task",
            "How long the oldest ready task has been due, not counting a wait for its key. It "
            "grows when there are too few workers.",
            {"": "max(ddq_oldest_ready_age_seconds)"}, "s", 4, bad_from=60,
        ),
        Chart(
            "Unknown outcomes per second",
            "Store requests that were not confirmed, and may or may not have taken effect.",
            {"": rate("ddq_store_errors_total", match='reason="WRITE_OUTCOME_UNKNOWN"')},
            "reqps", 4, bad_from=1,
        ),
    ),
    "Tasks": (
        Chart(
            "Tasks by state", "Tasks of all topics. Updated every sweep_interval_ms.",
            {"{{state}}": "max by (state) (ddq_tasks)"},
        ),
        Chart(
            "Tasks enqueued and finished",
            "Tasks per second across all topics. set_aside means quarantined as corrupt.",
            {"{{state}}": "max by (state) (deriv(ddq_tasks_counted[5m]))"}, "reqps",
        ),
        Chart(
            "Scheduler activity",
            "Per second: due tasks made ready (promoted), expired leases taken back, tasks that "
            "missed their deadline, and old records removed.",
            {
                "promoted": rate("ddq_scheduler_promoted_total"),
                "leases expired": rate("ddq_scheduler_reaped_total"),
                "tasks expired": rate("ddq_scheduler_expired_total"),
                "removed": rate("ddq_scheduler_collected_total"),
            }, "reqps",
        ),
        Chart(
            "Failures and dead tasks",
            "Per second across all topics: failed attempts, tasks that became dead, and dead "
            "tasks purged.",
            {
                "failed attempts": "max(deriv(ddq_failed_attempts[5m]))",
                "out of attempts": "max(deriv(ddq_dead_lettered_tasks[5m]))",
                "expired": "max(deriv(ddq_expired_tasks[5m]))",
                "purged by retention": "max(deriv(ddq_retention_purged_tasks[5m]))",
            }, "reqps",
        ),
        Chart(
            "Ready by topic",
            "The 10 topics with the most ready tasks, including those that wait for their key. "
            "Topics beyond metrics_topics_max_count appear as other.",
            {"{{topic}}": 'topk(10, max by (topic) (ddq_topic_tasks{state="ready"}))'},
        ),
        Chart(
            "Waiting for a key by topic",
            "The 10 topics with the most ready tasks that wait for a slot of their key. ddq stats "
            "names the keys.",
            {"{{topic}}": "topk(10, max by (topic) (ddq_topic_tasks_waiting_for_key))"},
        ),
        Chart(
            "Stalled keys by topic",
            "The 10 topics in which tasks have waited longest for a key whose slots do not pass "
            "on.",
            {"{{topic}}": "topk(10, max by (topic) (ddq_topic_key_stalled_seconds))"}, "s",
        ),
        Chart(
            "Age of the oldest ready task by topic",
            "The 10 topics whose tasks have waited longest for a worker.",
            {"{{topic}}": "topk(10, max by (topic) (ddq_topic_oldest_ready_age_seconds))"}, "s",
        ),
        Chart(
            "Workers by topic", "The 10 topics with the fewest live workers.",
            {"{{topic}}": "bottomk(10, max by (topic) (ddq_topic_workers))"},
        ),
        Chart(
            "Dead by topic", "The 10 topics with the most dead tasks.",
            {"{{topic}}": 'topk(10, max by (topic) (ddq_topic_tasks{state="dead"}))'},
        ),
        Chart(
            "Failures by topic",
            "The 10 highest rates of failed attempts, dead tasks and expired tasks.",
            {
                "{{topic}} {{outcome}}": "topk(10, max by (topic, outcome) "
                '(rate(ddq_topic_outcomes_total{outcome!="succeeded"}[5m])))'
            }, "reqps",
        ),
        Chart(
            "Dropped results by topic",
            "Tasks per second that succeeded, but whose result was too large, exceeded the budget "
            "or could not be encoded.",
            {"{{topic}}": f"topk(10, {rate('ddq_results_dropped_total', 'topic')})"}, "reqps",
        ),
    ),
    "Promises": (
        Chart(
            "Overdue scheduler work",
            "How long due work has waited for a scheduler, and how far behind each scheduler's "
            "reads of the store are. Both are near 0 when healthy.",
            {
                "due work": "max(ddq_scheduler_work_overdue_seconds)",
                "reads of {{instance}}": f"ddq_scheduler_sweep_overdue_seconds{{{CHOSEN}}}",
            }, "s",
        ),
        Chart(
            "Scheduling delay (G6)",
            "Time from a task's due time until it is ready, for the first task of each batch.",
            quantiles("ddq_scheduler_lateness_seconds"), "s",
        ),
        Chart(
            "Delivery delay",
            "Time from a task's due time until its delivery, including the wait for a free "
            "worker and for a slot of its key.",
            quantiles("ddq_delivery_lateness_seconds"), "s",
        ),
        Chart(
            "Rejected stale writes (G8)",
            "Writes rejected because a worker had lost its lease, or a scheduler its leadership.",
            {
                "lost leases": rate("ddq_items_refused_total", match='reason="LEASE_LOST"'),
                "former shard leaders": rate("ddq_scheduler_deposed_total"),
            }, "reqps",
        ),
        Chart(
            "Shard leadership (G12)",
            "Shards that have a scheduler as leader, and how often a scheduler becomes leader.",
            {
                "shards with a leader": f"sum(ddq_scheduler_shards_led{{{CHOSEN}}})",
                "new leaders per second": rate("ddq_scheduler_acquired_total"),
            },
        ),
        Chart(
            "Deliveries held back by limits",
            "Times per second that a topic's max_leased or max_leases_per_second held back ready "
            "tasks.",
            {"held back": rate("ddq_deliveries_limited_total")}, "reqps",
        ),
        Chart(
            "Rejected task operations",
            "Operations on single tasks that the store rejected, including batch items, by "
            "reason.",
            {"{{reason}}": f"{rate('ddq_items_refused_total', 'reason')} > 0"}, "reqps",
        ),
        Chart(
            "Malformed entries",
            "Corrupt entries found in the store: quarantined tasks (set_aside) and index entries "
            "without a task (stray).",
            {"{{kind}}": "max by (kind) (ddq_malformed_entries)"},
        ),
    ),
    "Requests": (
        Chart(
            "RPCs per second", "Completed RPCs, by method.",
            {"{{method}}": rate("ddq_rpcs_total", "method")}, "reqps",
        ),
        Chart(
            "RPC time, p99",
            "Duration of RPCs. For Retrieve it includes the time spent waiting for a task.",
            {"{{method}}": quantile(0.99, "ddq_rpc_seconds", "method")}, "s",
        ),
        Chart(
            "Failed RPCs per second", "Failed RPCs, by gRPC code and error reason.",
            {"{{code}} {{reason}}": rate("ddq_rpcs_total", "code, reason", 'code!="OK"')}, "reqps",
        ),
        Chart(
            "RPCs in flight", "Includes Retrieve calls that are waiting for a task.",
            {"{{method}}": f"sum by (method) (ddq_rpcs_running{{{CHOSEN}}})"},
        ),
        Chart(
            "Calls rejected by server limits",
            "Calls rejected with OVERLOADED, by limit, and calls aborted because the client "
            "stalled.",
            {
                "{{bound}}": rate("ddq_calls_refused_total", "bound"),
                "stalled": rate("ddq_calls_stalled_total"),
            }, "reqps",
        ),
        Chart(
            "Client connections", "Open connections of each server, across its processes.",
            {"{{instance}}": f"sum by (instance) (ddq_connections{{{CHOSEN}}})"},
        ),
        Chart(
            "Processes at the connection limit",
            "Average number of server processes that close new connections at once.",
            {"{{instance}}": rate("ddq_connection_limit_seconds_total", "instance")},
        ),
    ),
    "Store": (
        Chart(
            "Store round-trip time",
            "Time for a pipelined batch of commands, including any wait for replicas.",
            quantiles("ddq_store_send_seconds"), "s",
        ),
        Chart(
            "Replica confirmation time",
            "Round-trip time of the batches that waited for confirmation by replicas.",
            quantiles("ddq_barrier_seconds"), "s",
        ),
        Chart(
            "Held replies",
            "Additional delay of replies that replicas did not confirm at the first try.",
            quantiles("ddq_barrier_held_seconds"), "s",
        ),
        Chart(
            "Failovers",
            "Over 5 min: masters that were replaced, and new terms. Also the replies now waiting "
            "for replicas.",
            {
                "masters lost": f"sum(increase(ddq_masters_lost_total{{{CHOSEN}}}[5m]))",
                "term changes": f"max(changes(ddq_store_term{{{CHOSEN}}}[5m]))",
                "replies held now": f"sum(ddq_store_replies_held{{{CHOSEN}}})",
            },
        ),
        Chart(
            "Missing nodes", "Replicas that are not in sync, and Sentinels that are down.",
            {"{{kind}}": f"max by (kind) (ddq_store_nodes_missing{{{CHOSEN}}})"},
        ),
        Chart(
            "Store errors per second",
            "Failed requests to the store, by reason. Each retry counts separately.",
            {"{{reason}}": f"{rate('ddq_store_errors_total', 'reason')} > 0"}, "reqps",
        ),
        Chart(
            "Pending store requests",
            "Requests that are queued, in flight or waiting for replicas, and batches that got no "
            "response.",
            {
                "pending": f"sum(ddq_store_requests_running{{{CHOSEN}}})",
                "failed batches per second": rate("ddq_store_sends_failed_total"),
            },
        ),
    ),
    "Processes": (
        Chart(
            "CPU usage", "CPU used by each process. 1 is one full core.",
            {"{{instance}}": rate("process_cpu_seconds_total", "instance")},
        ),
        Chart(
            "Memory", "Resident memory of each process.",
            {"{{instance}}": f"process_resident_memory_bytes{{{CHOSEN}}}"}, "bytes",
        ),
        Chart(
            "Open files", "Open file descriptors of each process, including connections.",
            {"{{instance}}": f"process_open_fds{{{CHOSEN}}}"},
        ),
    ),
}  # fmt: skip


def queries() -> list[str]:
    """Every query of the dashboard."""
    return [query for row in ROWS.values() for chart in row for query in chart.queries.values()]


def dashboard() -> str:
    """deploy/grafana/ddq.json."""
    made = (
        Dashboard("ddq")
        .uid("ddq")
        .description("A distributed delay queue. See docs/reference/metrics.md.")
        .tags(["ddq"])
        .refresh("30s")
        .time("now-1h", "now")
        .readonly()
        .tooltip(DashboardCursorSync.CROSSHAIR)
        .with_variable(DatasourceVariable("datasource").label("Data source").type("prometheus"))
        .with_variable(
            QueryVariable("instance")
            .label("Process")
            .datasource(SOURCE)
            .query("label_values(ddq_build_info, instance)")
            .refresh(VariableRefresh.ON_TIME_RANGE_CHANGED)
            .sort(VariableSort.ALPHABETICAL_ASC)
            .multi(True)
            .include_all(True)
            .all_value(".*")
        )
    )
    ids = itertools.count(1)
    for title, charts in ROWS.items():
        made = made.with_row(Row(title).id(next(ids)))
        for chart in charts:
            made = made.with_panel(_panel(chart, next(ids)))
    return json.dumps(json.loads(JSONEncoder(sort_keys=True).encode(made.build())), indent=1) + "\n"


def _panel(chart: Chart, number: int) -> StatPanel | TimeseriesPanel:
    single = chart.bad_from is not None or chart.bad_below is not None
    panel = _stat(chart) if single else _lines()
    panel = (
        panel.id(number)
        .title(chart.title)
        .description(chart.about)
        .datasource(SOURCE)
        .unit(chart.unit)
        .span(chart.columns)
        .height(4 if single else 8)
    )
    for name, query in chart.queries.items():
        panel = panel.with_target(Dataquery().expr(query).legend_format(name or "__auto"))
    return panel


def _stat(chart: Chart) -> StatPanel:
    if chart.bad_below is not None:
        steps = [Threshold(value=None, color="red"), Threshold(chart.bad_below, "green")]
    else:
        steps = [Threshold(value=None, color="green"), Threshold(chart.bad_from, "red")]
    return (
        StatPanel()
        .color_mode(BigValueColorMode.VALUE)
        .thresholds(ThresholdsConfig().mode(ThresholdsMode.ABSOLUTE).steps(steps))
    )


def _lines() -> TimeseriesPanel:
    return (
        TimeseriesPanel()
        .fill_opacity(8)
        .min(0)
        .legend(
            VizLegendOptions()
            .display_mode(LegendDisplayMode.LIST)
            .placement(LegendPlacement.BOTTOM)
            .show_legend(True)
        )
        .tooltip(VizTooltipOptions().mode(TooltipDisplayMode.MULTI).sort(SortOrder.DESCENDING))
    )
