"""Seeds a mistake that only the operator's procedure after a data loss reveals."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import AbstractContextManager
from unittest import mock

from chaos.mutants.mistakes import Patch
from ddq.store.barrier import DurabilityLevel
from ddq.store.pipeline.rollback import Ledger, Ledgers

FORGET_S = 3.6


def _short_memory() -> AbstractContextManager[object]:
    current = Ledgers.current

    def renewed(ledgers: Ledgers, level: DurabilityLevel) -> Ledger | None:
        ledger = current(ledgers, level)
        if ledger and asyncio.get_running_loop().time() - ledger.since_s > FORGET_S:
            ledgers._current = None  # noqa: SLF001 - the mutation resets this field
        return current(ledgers, level)

    return mock.patch.object(Ledgers, "current", renewed)


OPERATIONS: Mapping[str, tuple[str, frozenset[str], Patch]] = {
    "confirmed-writes-forgotten": (
        f"a process forgets its confirmed writes every {FORGET_S:g} s",
        frozenset({"G2"}),
        _short_memory,
    ),
}
"""Name → the description, the broken promises, and the patch."""
