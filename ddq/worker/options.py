"""The validated arguments of a Worker."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta

from ddq.client.codec.arguments import wrong_type


@dataclass(frozen=True, slots=True)
class WorkerOptions:
    """The arguments that Worker documents; ``idle_s`` is its ``stop_when_idle``."""

    topics: tuple[str, ...]
    concurrency: int
    lease: timedelta | None
    max_run: timedelta | None
    grace_s: float
    poll_s: float
    max_jobs: int | None
    idle_s: float | None
    clock_skew_s: float
    prefetch: int | None = None
    name: str | None = None

    def __post_init__(self) -> None:
        if not isinstance(self.name, str | None):
            raise wrong_type("name", self.name, "a str")
        if isinstance(self.prefetch, bool):
            raise wrong_type("prefetch", self.prefetch, "an int")
        max_jobs = 1 if self.max_jobs is None else self.max_jobs
        for name, value, least in (
            ("concurrency", self.concurrency, 1),
            ("max_jobs", max_jobs, 1),
            ("prefetch", 0 if self.prefetch is None else self.prefetch, 0),
        ):
            if not isinstance(value, int):
                raise wrong_type(name, value, "an int")
            if value < least:
                raise ValueError(f"{name} is {value}; it must be at least {least}")
        if self.max_run is not None and self.max_run <= timedelta(0):
            raise ValueError(f"max_run is {self.max_run}; give a positive duration or None")

    def lease_s(self, granted: timedelta) -> float:
        """Return the lease duration: the worker's own, or else the one that the topic granted."""
        return (self.lease or granted).total_seconds()

    def margin_s(self, granted: timedelta) -> float:
        """Return how long before its expiry a lease is treated as lost."""
        return min(self.clock_skew_s, self.lease_s(granted) / 4)
