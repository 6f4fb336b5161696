"""What clients do while faults are injected; one workload per file, through the public client."""

from __future__ import annotations

from chaos.workloads.actor import Actor, Load, Workload
from chaos.workloads.bank import BANK
from chaos.workloads.bursts import BURSTS
from chaos.workloads.cancel_race import CANCEL_RACE
from chaos.workloads.few_ids import FEW_IDS
from chaos.workloads.lease_race import LEASE_RACE
from chaos.workloads.libraries import LIBRARIES
from chaos.workloads.long_timeouts import LONG_TIMEOUTS
from chaos.workloads.mixed import MIXED
from chaos.workloads.one_worker import ONE_WORKER
from chaos.workloads.operators import OPERATORS
from chaos.workloads.reminders import REMINDERS
from chaos.workloads.retries import RETRIES
from chaos.workloads.storm import STORM
from chaos.workloads.tenants import TENANTS

WORKLOADS = {
    each.name: each
    for each in (
        MIXED,
        CANCEL_RACE,
        LEASE_RACE,
        BANK,
        BURSTS,
        FEW_IDS,
        ONE_WORKER,
        OPERATORS,
        LIBRARIES,
        LONG_TIMEOUTS,
        REMINDERS,
        RETRIES,
        STORM,
        TENANTS,
    )
}

__all__ = [
    "LONG_TIMEOUTS",
    "OPERATORS",
    "REMINDERS",
    "RETRIES",
    "STORM",
    "TENANTS",
    "WORKLOADS",
    "Actor",
    "Load",
    "Workload",
]
