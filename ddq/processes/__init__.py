"""Several processes that work as one: a parent that starts and replaces them, and their side."""

from typing import TYPE_CHECKING

from ddq.processes.port import reserved_port
from ddq.processes.supervisor import (
    ChildFailedError,
    ChildKilledError,
    ProcessSupervisor,
    Supervised,
)

if TYPE_CHECKING:
    # These import prometheus_client, so ddq._compat resolves them on first use.
    from ddq.processes.child_agent import membership
    from ddq.processes.monitoring import MonitoredSupervisor as Supervisor

__all__ = [
    "ChildFailedError",
    "ChildKilledError",
    "ProcessSupervisor",
    "Supervised",
    "Supervisor",
    "membership",
    "reserved_port",
]
