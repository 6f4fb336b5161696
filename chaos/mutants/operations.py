"""Seeds mistakes that only operator procedures reveal: a cold start and a data loss."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from typing import NoReturn
from unittest import mock

from chaos.mutants.mistakes import Patch
from ddq.node import run
from ddq.node.decision import Follow, Lead
from ddq.node.local.config import DEFAULTS, write_config
from ddq.store.barrier import DurabilityLevel
from ddq.store.pipeline.rollback import Ledger, Ledgers

FORGET_S = 3.6


@contextmanager
def _ungated_start() -> Iterator[None]:
    """Start a replica with an open port, and keep the named master down until it is replaced."""
    wait_for_role = run.wait_for_role

    async def never_follow_self(options: run.NodeOptions, **_: bool) -> Follow | Lead:
        return await wait_for_role(options)

    def become_server(options: run.NodeOptions, role: Follow | Lead) -> NoReturn:
        options.data.mkdir(parents=True, exist_ok=True)
        path = write_config(
            options.data.absolute(),
            options.config.read_text() if options.config else DEFAULTS,
            ip=options.ip,
            port=options.port,
            role=role,
            password=options.password,
        )
        os.execv(options.server, [str(options.server), str(path)])

    with mock.patch.multiple(run, wait_for_role=never_follow_self, become_server=become_server):
        yield


def _short_memory() -> AbstractContextManager[object]:
    current = Ledgers.current

    def renewed(ledgers: Ledgers, level: DurabilityLevel) -> Ledger | None:
        ledger = current(ledgers, level)
        if ledger and asyncio.get_running_loop().time() - ledger.since_s > FORGET_S:
            ledgers._current = None  # noqa: SLF001 - the mutation resets this field
        return current(ledgers, level)

    return mock.patch.object(Ledgers, "current", renewed)


OPERATIONS: Mapping[str, tuple[str, frozenset[str], Patch]] = {
    "ungated-cold-start": (
        "a restarted data node can be elected before it is in sync",
        frozenset({"G2", "G4", "G9", "E2E"}),
        _ungated_start,
    ),
    "confirmed-writes-forgotten": (
        f"a process forgets its confirmed writes every {FORGET_S:g} s",
        frozenset({"G2"}),
        _short_memory,
    ),
}
"""Name → the description, the broken promises, and the patch."""
