"""Checks that a failover ends before a client with default settings gives up."""

from __future__ import annotations

from ddq.config import MS_PER_SECOND
from ddq.store.runtime.checks.findings import Finding

CLIENT_TIMEOUT_MS = 15_000
"""The client's default timeout; ddq.store may not import the client."""
FAILOVER_MS = 5_000
"""What an outage at QUORUM adds to the configured silence: up to a second until the next ping,
a second for the election, and the replicas' sync with the new master."""
ADVISED_SILENCE_MS = 5_000


def of_silence(where: str, setting: str, silence_ms: int, remedy: str) -> list[Finding]:
    """Judge the silence after which the store replaces a master."""
    outage_ms = silence_ms + FAILOVER_MS
    if outage_ms <= CLIENT_TIMEOUT_MS:
        return []
    why = (
        f"a failover takes about {outage_ms / MS_PER_SECOND:g} s, and clients time out after "
        f"{CLIENT_TIMEOUT_MS / MS_PER_SECOND:g} s by default"
    )
    return [Finding(where, f"{setting} is {silence_ms}", why, remedy, risk=True)]
