"""Every workload, by name, in the order of a run."""

from __future__ import annotations

from tests.bench.workloads import Workload
from tests.bench.workloads.drain import DRAIN, DRAIN_10, DRAIN_10_5MS
from tests.bench.workloads.enqueue import BULK, BULK_HEADER, MEMORY, SINGLE_50, SINGLE_1000
from tests.bench.workloads.one_caller import ENQUEUE_CANCEL, ONE_CALLER
from tests.bench.workloads.overload import overload
from tests.bench.workloads.pending import beside
from tests.bench.workloads.results import RESULT, WAITERS
from tests.bench.workloads.steady import steady
from tests.bench.workloads.unary_overload import OVERLOAD_UNARY

UNARY = ("ddq-unary-go", "ddq-unary-go-2-processes")
WIDE = ("ddq-64-shards", "ddq-16-topics")
THREE_NODES = ("ddq-3-nodes-fast", "ddq-3-nodes-quorum", "ddq-3-nodes-all")

WORKLOADS: dict[str, Workload] = {
    workload.name: workload
    for workload in (
        ONE_CALLER,
        ENQUEUE_CANCEL,
        SINGLE_50,
        SINGLE_1000,
        BULK,
        BULK_HEADER,
        MEMORY,
        DRAIN_10,
        DRAIN_10_5MS,
        DRAIN,
        steady(20, handlers=10),
        steady(100, handlers=10),
        steady(500, handlers=10),
        RESULT,
        WAITERS,
        steady(2_000, alone=True),
        steady(5_000, alone=True),
        overload(bounded=False),
        overload(bounded=True),
        OVERLOAD_UNARY,
        beside(10_000),
        beside(100_000),
        beside(1_000_000),
    )
}

ALONE: tuple[tuple[str, tuple[str, ...]], ...] = (
    ("one-caller", ("ddq", *THREE_NODES)),
    ("enqueue-cancel", ("ddq",)),
    ("single-50", ("ddq", "grpc-ceiling", *UNARY, *THREE_NODES)),
    ("bulk-100", ("ddq", "ddq-2-shards", "ddq-4-shards", *THREE_NODES)),
    ("drain", ("ddq", "ddq-2-shards", "ddq-4-shards", *WIDE, *THREE_NODES)),
    ("drain-10", ("ddq", *WIDE, "ddq-go-worker-64-shards")),
    *((f"steady-{rate}", ("ddq",)) for rate in (500, 2_000, 5_000)),
    ("waiters", ("ddq",)),
    *((name, ("ddq",)) for name in ("overload-3", "overload-3-bounded", "overload-3-unary")),
    *((f"pending-{pending}", ("ddq",)) for pending in (10_000, 100_000, 1_000_000)),
)
"""What is measured of ddq alone: each workload with the variants that it is about."""
