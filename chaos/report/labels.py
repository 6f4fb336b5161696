"""Plain labels for gates and measurements, whose names are keys in saved runs and cannot change."""

from __future__ import annotations

from chaos.checker.gates import Gate

GATE_LABELS = {
    "operations": "operations, without cancelled calls and the harness's own writes",
    "failovers": "failovers with confirmed writes before and after",
    "faults verified": "faults that were seen to take effect",
    "stranded leaders": "leaders whose enqueues, cancels and acks the next term discarded",
    "kinds of faults": "different kinds of faults injected",
    "operations during faults": "successful operations during faults",
    "served share when healthy": "share of requests served while no fault was active",
    "seconds of calm": "seconds in the calm phase after the faults",
    "waits judged in the calm": "due times checked for lateness in the calm phase",
    "share of the calm without CPU waits": (
        "share of the calm phase without CPU waits or late timers, which a busy machine lowers"
    ),
    "cancels that beat the promotion": "cancels accepted just as the task became due",
    "cancels that the promotion beat": "cancels rejected just as the task became due",
    "reschedules that beat the promotion": "reschedules accepted just as the task became due",
    "reschedules that the promotion beat": "reschedules rejected just as the task became due",
    "late acks accepted": "acks accepted after the lease expired",
    "late acks refused": "acks rejected after the lease expired",
    "stale tokens refused": "lease tokens rejected because the task was leased again",
    "deposed batches refused": "writes rejected because the scheduler had lost leadership",
    "unknowns later proved applied": "requests with an unknown outcome that did take effect",
    "unknowns later proved absent": "requests with an unknown outcome that had no effect",
    "pauses that held tasks back": "topic pauses during which a task became due",
    "ids delivered again": "task ids reused and delivered again",
    "contents refused for their id": "enqueues rejected with TASK_ID_CONFLICT",
    "changes at their revision": "changes accepted with an expected revision",
    "changes refused for their revision": "changes rejected with REVISION_MISMATCH",
    "tasks due together": "tasks due in the same millisecond as many others",
    "tasks running at a cancel by key": "tasks that were running when their key was cancelled",
    "cancels by key of several steps": "cancels by key too large for one batch",
    "handlers interrupted": "handlers that started and never returned",
    "handlers stopped": "handlers that returned on a stop request",
    "requests merged": "enqueues of different clients merged into one store call",
    "calls judged for their order": "concurrent calls on one task id checked for order",
    "occurrences handled": "occurrences of recurring tasks that ran",
    "runs of series": "runs of series that an application started",
    "starts judged in the calm": "handler starts checked for lateness in the calm phase",
    "handlers that outlasted two leases in the calm": (
        "handlers that ran for over two lease durations in the calm phase"
    ),
}
"""Gate name -> label. A gate whose name is clear has no entry."""

MEASUREMENT_LABELS = {
    "bound (ms)": "limit (ms)",
    "lateness healthy (ms)": "lateness in normal operation (ms)",
    "lateness excused (ms)": "lateness excused by an outage or a pause (ms)",
    "late, and waited for a processor (ms)": "late tasks whose processes waited for a CPU (ms)",
    "tasks acknowledged": "tasks confirmed",
    "most that was waited": "longest CPU wait",
    "ready while a worker waited (ms)": "time from ready to leased while a worker was polling (ms)",
    "ready and excused (ms)": "time from ready to leased, including excused time (ms)",
    "tasks with refusals that needed a search": "tasks whose rejections needed a full order search",
}

LABELS = GATE_LABELS | MEASUREMENT_LABELS


def label(name: str) -> str:
    """Return the text to show for the name of a gate or a measurement."""
    return LABELS.get(name, name)


def describe_gate(gate: Gate) -> str:
    """Return one line with a gate's result, its measured value and its minimum."""
    return (
        f"coverage gate {'met' if gate.met else 'not met'}: {label(gate.name)}: "
        f"{gate.measured:g} (needs at least {gate.required:g})"
    )
