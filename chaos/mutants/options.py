"""Seeds mistakes of expiry and of the cancel by key."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from chaos.mutants.mistakes import Patch, edited

OPTIONS: Mapping[str, tuple[str, frozenset[str], Patch]] = {
    "deadline-unchecked": (
        "a Retrieve leases a task after its deadline, if no scheduler has expired it yet",
        frozenset({"G15", "E2E"}),
        partial(edited, "if t and is_overdue(t) then", "if false then"),
    ),
    "key-misses-a-shard": (
        "a cancel by key misses the second shard of a topic",
        frozenset({"G4", "E2E"}),
        partial(
            edited,
            "local ids = done == 0 and",
            "local ids = done == 0 and K.by_key:sub(-3) ~= ':1}' and",
        ),
    ),
    "key-misses-a-move": (
        "a cancel by key misses a task that moves between two of its steps",
        frozenset({"G4", "E2E"}),
        partial(edited, "t.origin <= cut", "t.revision <= cut"),
    ),
}
"""Name → the description, the broken promises, and the patch."""
