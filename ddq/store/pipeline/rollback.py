"""Rollback detection: notices that the store has lost writes that it had confirmed.

Every shard keeps a counter of calls for each ddq process. With each call, the process sends the
counter's value from its last reply that was confirmed at QUORUM or ALL. If the stored counter is
lower, writes were lost, and the script rejects the call with ROLLBACK instead of continuing on old
data. The script also records the loss, so that every process is rejected until an operator accepts
it with `ddq store accept-rollback`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from ddq.store.schema.keys import KNOWN_SHARDS_MAX_COUNT

NAME_BYTES = 8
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
    """

    name: str
    confirmed: dict[Scope, Confirmed] = field(default_factory=dict)

    def arguments(self, scope: Scope) -> tuple[str, int, str]:
        """Return the script arguments for the rollback check: process name, counter and details.

        Call it at each send. A call may wait in the queue while a later call is confirmed and lost.
        With an older counter it would pass the check, and raise the stored counter over the gap.
        """
        calls, recovery, store_ms, sequence, _ = self.confirmed.get(scope, NOTHING)
        return self.name, calls, f"{recovery} {store_ms} {sequence}"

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


NO_PROCESS = "", 0, 0
"""The arguments that skip the rollback check at FAST, where any failover may lose writes."""
