"""Several processes that work as one: a parent that starts and replaces them, and their side."""

from ddq.processes.port import reserved_port
from ddq.processes.supervisor import (
    ChildFailedError,
    ChildKilledError,
    ProcessSupervisor,
    Supervised,
)

__all__ = [
    "ChildFailedError",
    "ChildKilledError",
    "ProcessSupervisor",
    "Supervised",
    "reserved_port",
]
