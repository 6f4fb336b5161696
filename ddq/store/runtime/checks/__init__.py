"""Checks that the store keeps the writes that it confirms, and survives its next failover.

They run when a process starts, every two minutes, and in `ddq store check`. Each finding says what
is set, why that breaks a promise, and what to do. ``findings`` defines the severities,
``examination`` runs the checks, and each other module judges one subject.
"""

from __future__ import annotations

from ddq.store.runtime.checks.examination import examine
from ddq.store.runtime.checks.findings import Examination, Finding

__all__ = ["Examination", "Finding", "examine"]
