"""Replaces each setting of a data node that could lose a write, or that terms rule out.

The values go into the configuration file, so they hold while the server loads its data.
"""

from __future__ import annotations

import logging

from ddq.node.local.config import Directives
from ddq.store.unsafe_settings import UNSAFE_SETTINGS, Hazard

_MAX_LAG_S = 2
# A server's own default is safe for every other setting.
_UNSAFE_DEFAULTS = {"appendonly": "no", "appendfsync": "everysec", "min-replicas-to-write": "0"}

_log = logging.getLogger(__name__)


def overrides(directives: Directives, nodes_count: int) -> list[str]:
    """Return the lines that must follow the operator's settings, and log each replaced value."""
    only_leader = "only the term's leader may accept writes"
    for_terms = (
        Hazard("min-replicas-to-write", "0", str(nodes_count // 2), only_leader),
        Hazard("min-replicas-max-lag", "0", str(_MAX_LAG_S), only_leader),
        Hazard("replica-serve-stale-data", "no", "yes", "guards must read a detached replica"),
        Hazard("daemonize", "yes", "no", "the guard must be a child of the server"),
    )
    lines = []
    for hazard in (*UNSAFE_SETTINGS, *for_terms):
        name = hazard.name
        # A server rejects a setting that it does not know, so only unsafe values are replaced.
        *_, words = [[], *directives.every(name, name.replace("replica", "slave", 1))]
        given = " ".join(words)
        value = given or _UNSAFE_DEFAULTS.get(name)
        if value is None or not hazard.is_in({name: value.lower()}):
            continue
        lines.append(f"{name} {hazard.safe}")
        if given:
            _log.warning(
                "this data node uses `%(setting)s` instead of the configured value, because "
                "%(why)s%(repair)s",
                {
                    "setting": lines[-1],
                    "why": hazard.why if hazard in for_terms else f"otherwise {hazard.why}",
                    "repair": hazard.repair and f". If the store has run with it: {hazard.repair}",
                },
            )
    return lines
