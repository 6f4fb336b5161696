"""Judges the persistence, eviction and replication settings of data nodes."""

from __future__ import annotations

from collections.abc import Mapping

from ddq.config import Settings
from ddq.store.barrier import DataNodes
from ddq.store.runtime.checks.findings import Finding
from ddq.store.runtime.checks.server_settings import HAZARDS, NEEDS_RESTART
from ddq.store.term import PRIORITY_MARK
from ddq.store.topology import Node

MAX_LAG_S = 2


def config_set(name: str, value: object) -> str:
    """Return the advice to change a node's setting so that it survives a restart."""
    if name in NEEDS_RESTART:
        return f"set `{name} {value}` in the node's configuration file, and restart the node"
    return f"CONFIG SET {name} {value}, and set it in the node's configuration file"


def of_managed_node(
    kind: str, node: Node, config: Mapping[str, str], nodes: DataNodes
) -> list[Finding]:
    """Check what a node without CONFIG shows, and name the rest."""
    wanted = {
        "appendonly": "yes",
        "maxmemory-policy": "noeviction",
        "appendfsync": "everysec or always",
    }
    wanted = {name: value for name, value in wanted.items() if name not in config}
    if nodes.replicas_count:
        wanted |= {
            "min-replicas-to-write": str(nodes.majority_replicas_count),
            "min-replicas-max-lag": str(MAX_LAG_S),
            "repl-diskless-sync-delay": "0",
            "replica-priority": "equal on all nodes",
        }
    if kind == "cluster":
        wanted["cluster-node-timeout"] = "at least ddq's --down-after-ms"
    names = ", ".join(f"{name} ({value})" for name, value in wanted.items())
    findings = [
        Finding(
            str(node), f"cannot verify {names}", "neither CONFIG GET nor INFO shows them",
            "check them in the provider's settings", advisory=True,
        )
    ]  # fmt: skip
    if (policy := config.get("maxmemory-policy", "noeviction")) != "noeviction":
        remedy = "set it to noeviction in the provider's settings"
        findings.append(
            Finding(str(node), f"maxmemory-policy is {policy}", "the store may evict keys", remedy)
        )
    if config.get("appendonly") == "no":
        # Many providers offer replicas instead of an AOF. Sentinel does not keep a master that
        # restarts empty from erasing its replicas.
        replicated = nodes.replicas_count > 0 and kind != "sentinel"
        findings.append(
            Finding(
                str(node), "appendonly is no",
                "a restart loses all writes since the last snapshot, unless a replica takes over",
                "enable AOF persistence, or rely on replicas and the provider's automatic failover",
                advisory=replicated,
            )
        )  # fmt: skip
    return findings


def of_node(
    node: Node, config: Mapping[str, str], nodes: DataNodes, settings: Settings
) -> list[Finding]:
    """Check the settings of a node that has CONFIG."""
    wanted: list[tuple[str, tuple[str, ...], str]] = [
        ("appendonly", ("yes",), "a restart loses all writes since the last snapshot"),
        (
            "maxmemory-policy",
            ("noeviction",),
            "the store may evict tasks and leases when its memory is full",
        ),
    ]
    syncs = ("always",) if settings.fsync else ("always", "everysec")
    wanted.append(
        ("appendfsync", syncs, "writes reach the disk later than the durability promises")
    )
    if nodes.replicas_count == 0:
        wanted.append(
            (
                "min-replicas-to-write",
                ("0",),
                "every write is rejected, because there are no replicas",
            )
        )
    else:
        enough = str(nodes.majority_replicas_count)
        wanted += [
            (
                "min-replicas-to-write", (enough,),
                "a master that is cut off accepts writes, or a healthy master rejects them",
            ),
            (
                "repl-diskless-sync-delay", ("0",),
                "a returning replica lacks data for that long, and may be promoted without it",
            ),
        ]  # fmt: skip
    findings = [
        Finding(
            str(node), f"{name} is {config[name]}", why,
            config_set(name, values[0]),
        )
        for name, values, why in wanted
        if name in config and config[name] not in values
    ]  # fmt: skip
    lag = config.get("min-replicas-max-lag", "")
    if nodes.replicas_count and lag.isdecimal() and not 1 <= int(lag) <= MAX_LAG_S:
        findings.append(
            Finding(
                str(node), f"min-replicas-max-lag is {lag}",
                "an unreachable replica counts as connected for that many seconds",
                config_set("min-replicas-max-lag", MAX_LAG_S),
            )
        )  # fmt: skip
    return findings + of_hazards(node, config, has_replicas=nodes.replicas_count > 0)


def of_hazards(node: Node, config: Mapping[str, str], *, has_replicas: bool) -> list[Finding]:
    """Report the values in HAZARDS. None of them stops a server or a scheduler."""
    has_terms = config.get("masteruser", "").startswith("ddq-term-")
    has = {None: True, "replicas": has_replicas, "terms": has_terms}
    return [
        Finding(
            str(node), f"{each.name} is {config[each.name]}", each.why,
            "; ".join(filter(None, [config_set(each.name, each.safe), each.repair])),
            advisory=each.response == "warn", risk=each.response != "warn",
        )
        for each in HAZARDS
        if has[each.needs] and each.is_in(config)
    ]  # fmt: skip


def of_priorities(priorities: Mapping[Node, str]) -> list[Finding]:
    """Check that no replica is preferred to one with newer data."""
    unmarked = {int(value) % PRIORITY_MARK for value in priorities.values()}
    if len(unmarked) <= 1 and "0" not in priorities.values():
        return []
    said = ", ".join(f"{node} {value}" for node, value in priorities.items())
    return [
        Finding(
            "replica-priority", f"differs or is 0: {said}",
            "the preferred replica is promoted even if it lacks writes that other replicas have",
            "CONFIG SET replica-priority 100 on every data node, and set it in their "
            "configuration files",
        )
    ]  # fmt: skip
