"""Makes due tasks ready, ends expired leases and cleans up. loop.py says when, visit.py does it."""

from ddq.scheduler.loop import Scheduler

__all__ = ["Scheduler"]
