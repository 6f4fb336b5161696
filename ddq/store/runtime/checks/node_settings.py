"""Judges the persistence, eviction and replication settings of data nodes."""

from __future__ import annotations

from collections.abc import Mapping

from ddq.store.barrier import DataNodes
from ddq.store.runtime.checks.findings import Finding
from ddq.store.runtime.checks.server_settings import MILD_HAZARDS
from ddq.store.term import PRIORITY_MARK
from ddq.store.topology import Node
from ddq.store.unsafe_settings import (
    APPENDONLY,
    config_set,
    has_terms,
    hazards_in,
    shows_config,
    unsafe_in,
)

_ESSENTIAL = {"appendonly": "yes", "appendfsync": "always", "maxmemory-policy": "noeviction"}


def of_node(node: Node, config: Mapping[str, str], nodes: DataNodes, kind: str) -> list[Finding]:
    """Check the settings that a node shows.

    Args:
        kind: of the topology.
    """
    where, has_replicas = str(node), nodes.replicas_count > 0
    unsafe = unsafe_in(config, has_replicas=has_replicas, kind=kind)
    findings = [Finding(where, *each.danger(config)) for each in unsafe]
    if not shows_config(config):
        return findings + _of_managed_node(where, config, needs_log=APPENDONLY in unsafe)
    mild = hazards_in(MILD_HAZARDS, config, has_replicas=has_replicas)
    findings += [Finding(where, *each.danger(config), advisory=True) for each in mild]
    return findings + _of_min_replicas(where, config, nodes)


def _of_managed_node(where: str, config: Mapping[str, str], *, needs_log: bool) -> list[Finding]:
    """Name the settings that a node without CONFIG hides."""
    hidden = (f"{name} ({value})" for name, value in _ESSENTIAL.items() if name not in config)
    if APPENDONLY.is_in(config) and not needs_log:
        return [
            Finding(
                where, "appendonly is no", f"{APPENDONLY.why}, unless a replica takes over",
                "enable AOF persistence, or rely on replicas and the provider's automatic failover",
                advisory=True,
            )
        ]  # fmt: skip
    return [
        Finding(
            where, f"cannot verify {', '.join(hidden)}", "neither CONFIG GET nor INFO shows them",
            "check them in the provider's settings", advisory=True,
        )
    ]  # fmt: skip


def _of_min_replicas(where: str, config: Mapping[str, str], nodes: DataNodes) -> list[Finding]:
    """Check that a master accepts writes if, and only if, it has enough replicas."""
    name, enough = "min-replicas-to-write", nodes.majority_replicas_count
    if not config.get(name, "").isdecimal():
        return []
    count, found, remedy = int(config[name]), f"{name} is {config[name]}", config_set(name, enough)
    if count > (enough if has_terms(config) else nodes.replicas_count):
        why = "the master rejects writes that enough replicas could confirm"
        return [Finding(where, found, why, remedy, risk=True)]
    if count < enough:
        why = "a master that is cut off keeps accepting FAST writes, and loses them"
        return [Finding(where, found, why, remedy, advisory=True)]
    return []


def of_priorities(priorities: Mapping[Node, str]) -> list[Finding]:
    """Check that no replica is preferred to one with newer data."""
    unmarked = {int(value) % PRIORITY_MARK for value in priorities.values()}
    if len(unmarked) <= 1 and "0" not in priorities.values():
        return []
    said = ", ".join(f"{node} {value}" for node, value in priorities.items())
    return [
        Finding(
            "replica-priority", f"differs or is 0: {said}",
            "the preferred replica is promoted even if it is behind, which loses more FAST writes",
            "CONFIG SET replica-priority 100 on every data node, and set it in their "
            "configuration files", advisory=True,
        )
    ]  # fmt: skip
