"""Rollback detection: notices that the store has lost writes that it had confirmed.

Every shard keeps a counter of calls for each ddq process. With each call, the process sends the
counter's value from its last reply that was confirmed at QUORUM or ALL. If the stored counter is
lower, writes were lost, and the script rejects the call with ROLLBACK instead of continuing on old
data. The script also records the loss, so that every process is rejected until an operator accepts
it with `ddq store accept-rollback`.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from ddq.entropy import Clock, Entropy
from ddq.store.barrier import DurabilityLevel
from ddq.store.pipeline.pending import Argument, AtSend
from ddq.store.schema.keys import KNOWN_SHARDS_MAX_COUNT
from ddq.task import Durability

NAME_BYTES = 8
RENAME_S = 3_600.0
"""Unused; kept for code that imports it. A process never changes its name."""
SCOPES_MAX_COUNT = 100_000
"""Limit on a Ledger's entries, which would otherwise grow as topics are created and deleted."""

Scope = bytes
"""Identifies the owner of a counter: one shard, or the registry.

A shard's scope contains its topic's uid, so a recreated topic starts with new counters.
"""
REGISTRY: Scope = b""


@lru_cache(KNOWN_SHARDS_MAX_COUNT)
def shard_scope(uid: bytes, index: int) -> Scope:
    """Return the scope of a topic's shard."""
    return uid + index.to_bytes(2, "big")


class Confirmed(NamedTuple):
    """The values from the latest confirmed reply of one shard, or of the registry.

    Attributes:
        calls: this process's call counter.
        recovery: the number of the last loss that an operator accepted in this scope.
        store_ms: the store's time when the counter was written. The store removes a counter that is
            unused for two hours, and a script must not mistake that for a loss.
        sequence: the scope's sequence number, which reveals a loss after the counter was removed.
        registry_recovery: the registry's ``recovery``, as this process knew it at the time.
    """

    calls: int = 0
    recovery: int = 0
    store_ms: int = 0
    sequence: int = 0
    registry_recovery: int = 0


NOTHING = Confirmed()


@dataclass(slots=True)
class Ledger:
    """Remembers this process's latest confirmed reply from each shard and from the registry.

    Attributes:
        name: the random name under which the store keeps this process's counters.
        since_s: when the name was chosen, in event loop time.
        since_ms: the same time in Unix ms, by this process's clock.
    """

    name: str
    since_s: float
    since_ms: int
    confirmed: dict[Scope, Confirmed] = field(default_factory=dict)

    def arguments(self, scope: Scope) -> list[Argument]:
        """Return the script arguments for the rollback check: process name, counter and details."""
        return [self.name, _Counter(self, scope), _Details(self, scope)]

    def confirm(
        self,
        scope: Scope,
        count: int,
        recovery: int,
        store_ms: int = 0,
        sequence: int = 0,
        registry_recovery: int = 0,
    ) -> None:
        """Record a reply that was confirmed at QUORUM or ALL; see Confirmed."""
        known = self.confirmed.get(scope, NOTHING)
        # Compare ``recovery`` first: after an accepted loss, a lower counter replaces the old one.
        if (recovery, count) >= (known.recovery, known.calls):
            self.confirmed[scope] = Confirmed(
                count, recovery, store_ms, sequence, registry_recovery
            )
        if len(self.confirmed) > SCOPES_MAX_COUNT:
            by_age = sorted(self.confirmed.items(), key=lambda entry: entry[1].store_ms)
            self.confirmed = dict(by_age[SCOPES_MAX_COUNT // 2 :])


@dataclass(slots=True)
class _Counter(AtSend):
    """The confirmed call counter, read at each send.

    A call may wait in the queue while a later call is confirmed and lost. With an older value it
    would pass the check, and raise the stored counter over the gap.
    """

    ledger: Ledger
    scope: Scope

    def value(self) -> int:
        return self.ledger.confirmed.get(self.scope, NOTHING).calls


@dataclass(slots=True)
class _Details(AtSend):
    """The rest of that confirmed reply, which the script parses only if its counter is too low."""

    ledger: Ledger
    scope: Scope

    def value(self) -> str:
        _, recovery, store_ms, sequence, _ = self.ledger.confirmed.get(self.scope, NOTHING)
        return f"{recovery} {store_ms} {sequence}"


NO_PROCESS: list[str | int] = ["", 0, 0]
"""The arguments that skip the rollback check, for schedulers and for FAST requests."""


class Ledgers:
    """Creates the ledger of a process at its first use."""

    def __init__(self, entropy: Entropy, clock: Clock) -> None:
        self._entropy = entropy
        self._clock = clock
        self._current: Ledger | None = None

    def current(self, level: DurabilityLevel) -> Ledger | None:
        """Return the ledger of this process; None at FAST, where any failover may lose writes."""
        if level.mode is Durability.FAST:
            return None
        if self._current is None:
            name, now_s = self._entropy.token(NAME_BYTES).hex(), asyncio.get_running_loop().time()
            self._current = Ledger(name, now_s, self._clock.now_ms())
        return self._current
