"""The optional features of a run, and the topology and settings that they select."""

from __future__ import annotations

from chaos.faults import Mode
from chaos.faults.model import Topology
from chaos.plan.plan import RunPlan

FEATURES = ("tls", "processes", "large-payloads", "short-retention", "limits")
ONE_SCHEDULER = "one-scheduler"
WEAKER_DEFAULT = "weaker-default"
STRONGER_DEFAULT = "stronger-default"
SIGNALS_ONLY = "signals-only"
"""The nodes of a Cluster are only killed or paused, which keeps the run short."""
GENERATED_FEATURES = (
    "cluster",
    "endpoint",
    ONE_SCHEDULER,
    WEAKER_DEFAULT,
    STRONGER_DEFAULT,
    SIGNALS_ONLY,
)
"""These features rule out some faults, so only runs with generated faults can have them."""
FIVE_HOSTS = "five-hosts"
SLOW_COPIES = "slow-copies"
"""In the first rounds of a storm, a full copy takes 20 s; see chaos/faults/slow_copies.py."""
STORM_FEATURES = (FIVE_HOSTS, SLOW_COPIES)
REQUEST_AGE_MS = 16_000
"""The servers' ``max_request_age_ms`` under the short-retention feature: just above the client's
default timeout. The ids of finished tasks must be kept for at least this long plus twice
``max_clock_skew_ms``, which gives ``RETENTION_MS``."""
RETENTION_MS = REQUEST_AGE_MS + 2_000


def topology(plan: RunPlan) -> Topology:
    """Return how ddq reaches the store in a generated run."""
    return next((each for each in Topology if each.value in plan.variant), Topology.SENTINEL)


def server_mode(plan: RunPlan) -> Mode:
    """Return the servers' default durability, which a feature can make differ from ``plan.mode``.

    The run's own topics request ``plan.mode`` explicitly.
    """
    if WEAKER_DEFAULT in plan.variant:
        return Mode.FAST
    return Mode.ALL if STRONGER_DEFAULT in plan.variant else plan.mode
