"""Seeds mistakes in the handling of successors."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from chaos.mutants.mistakes import Patch, edited

SUCCESSORS: Mapping[str, tuple[str, frozenset[str], Patch]] = {
    "expiry-drops-successor": (
        "a lease that expires does not schedule its successor",
        frozenset({"G2"}),
        partial(edited, "\n  if is_followed then schedule_successor(id) end\n", "\n"),
    ),
    "cancel-leaves-successor": (
        "a cancel that is rejected for a lease leaves the successor in place",
        frozenset({"G4"}),
        partial(edited, "is_followed then unfollow(t)", "is_followed and revoke then unfollow(t)"),
    ),
    "successor-due-at-once": (
        "a successor is due when the lease ends, whatever its delay",
        frozenset({"G5"}),
        partial(edited, "math.max(successor.due_ms, now)", "now"),
    ),
}
"""Name → the description, the broken promises, and the patch."""
