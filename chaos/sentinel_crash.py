"""Recognises a known crash of Valkey's Sentinel in its log (valkey-io/valkey#4066).

A Sentinel of Valkey 9.0 or 9.1 crashes if it sees the promotion of a coordinated failover while it
has no connection to the old master. ddq cannot prevent that once the old master is lost. The
deployments restart the Sentinel, so the harness does too.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import takewhile

REPORT_START = "BUG REPORT START"
TAKES_A_NODE_AWAY = frozenset(
    {
        *("kill", "kill-in-rewrite", "power-loss", "power-loss-everywhere", "sentinel-crash"),
        *("pause", "pause-until-replaced", "silent-host"),
        *("partition-host", "partition-short", "partition-node", "partition-through", "strand"),
        *("partition-ring", "partition-any", "packet-loss", "cable", "failover-lagging"),
        *("empty-disk", "truncated-log", "spoilt-log", "full-disk", "returning-master"),
        *(
            "restart-then-isolate",
            "disk-image",
            "older-disk",
            "cold-start",
            "data-loss",
            "replace-host",
        ),
        "client-kill",
    }
)
"""The kinds of fault that can end a Sentinel's connection to a data node without warning.

A rolling restart is not among them, because its procedure must prevent the crash.
"""
_STACK_END = "STACK TRACE DONE"
_FRAME = "(sentinelKillClients+"


def is_known_crash(report: Iterable[str]) -> bool:
    """Return whether a crash report, given by its lines after the first, is of the known crash."""
    stack = takewhile(lambda line: _STACK_END not in line and REPORT_START not in line, report)
    return any(_FRAME in line for line in stack)
