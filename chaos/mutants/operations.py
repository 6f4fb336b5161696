"""Seeds a mistake that only the operator's procedure after a data loss reveals."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Mapping
from contextlib import AbstractContextManager
from math import inf
from unittest import mock

from chaos.mutants.mistakes import Patch
from ddq.store.pipeline.rollback import NAME_BYTES, Ledger
from ddq.store.pipeline.runner import ScriptRunner

FORGET_S = 3.6


def _short_memory() -> AbstractContextManager[object]:
    ledger, since_s = None, -inf

    def renewed(_: ScriptRunner) -> Ledger | None:
        nonlocal ledger, since_s
        now_s = asyncio.get_running_loop().time()
        if now_s - since_s > FORGET_S:
            ledger, since_s = Ledger(secrets.token_hex(NAME_BYTES)), now_s
        return ledger

    return mock.patch.object(ScriptRunner, "ledger", property(renewed))


OPERATIONS: Mapping[str, tuple[str, frozenset[str], Patch]] = {
    "confirmed-writes-forgotten": (
        f"a process forgets its confirmed writes every {FORGET_S:g} s",
        frozenset({"G2"}),
        _short_memory,
    ),
}
"""Name → the description, the broken promises, and the patch."""
