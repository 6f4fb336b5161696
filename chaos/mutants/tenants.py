"""Seeds mistakes of key limits and results."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from chaos.mutants.mistakes import Patch, edited


def _stores_result_before(line: str) -> Patch:
    store = "set_field(K.states, id, pack_with_result(t, result))"
    return partial(edited, line, f"if t and t.state == SUCCEEDED then {store} end {line}")


TENANTS: Mapping[str, tuple[str, frozenset[str], Patch]] = {
    "one-slot-too-many": (
        "a key gets one slot more than its limit",
        frozenset({"G16"}),
        partial(edited, "taken < math.max(limit, 1)", "taken <= limit"),
    ),
    "slot-wakes-no-worker": (
        "a task that gets a slot wakes no waiting Retrieve",
        frozenset({"G14"}),
        partial(edited, "hint('ready', filled)", ""),
    ),
    "damaged-task-keeps-slot": (
        "a task with a damaged record keeps its key's slot",
        frozenset({"G16"}),
        partial(edited, "key_slots().free(id)", ""),
    ),
    "retry-replaces-result": (
        "the retry of an ack replaces the result",
        frozenset({"G17"}),
        _stores_result_before("return 'OK', t.revision, stored_result(t)"),
    ),
    "stale-ack-stores-result": (
        "an ack that is rejected for its token still replaces the result",
        frozenset({"G17"}),
        _stores_result_before("return status, revision, '', 1"),
    ),
}
"""Name → the description, the broken promises, and the patch."""
