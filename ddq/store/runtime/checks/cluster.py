"""Judges what only a Cluster has: its failover settings, its size and moving slots."""

from __future__ import annotations

from collections.abc import Mapping

from ddq.store.barrier import DataNodes
from ddq.store.runtime.checks.findings import Finding
from ddq.store.runtime.checks.outage import ADVISED_SILENCE_MS, of_silence
from ddq.store.topology import Node
from ddq.store.unsafe_settings import config_set

MASTERS_MIN_COUNT = 3


def of_cluster_node(
    node: Node, config: Mapping[str, str], nodes: DataNodes, masters_count: int
) -> list[Finding]:
    """Check the Cluster settings of a node."""
    findings = []
    migration, no_failover = "cluster-allow-replica-migration", "cluster-replica-no-failover"
    if config.get(migration) == "yes" and (nodes.replicas_count or masters_count > 1):
        why = (
            "replicas can move to another master automatically, as when a master loses "
            "its last slot, and then no longer match data_nodes"
        )
        remedy = config_set(migration, "no")
        findings.append(Finding(str(node), f"{migration} is yes", why, remedy, risk=True))
    if not nodes.replicas_count:
        return findings
    if config.get(no_failover) == "yes":
        why, remedy = "this node never replaces a failed master", config_set(no_failover, "no")
        findings.append(Finding(str(node), f"{no_failover} is yes", why, remedy, risk=True))
    if (timeout := "cluster-node-timeout") in config:
        remedy = config_set(timeout, ADVISED_SILENCE_MS)
        findings += of_silence(str(node), timeout, int(config[timeout]), remedy)
    return findings


def of_masters_count(masters_count: int) -> list[Finding]:
    """Check that the masters that survive the loss of one can elect its successor."""
    if masters_count >= MASTERS_MIN_COUNT:
        return []
    return [
        Finding(
            "Cluster", f"only {masters_count} of its nodes are masters with slots",
            "a replica needs the votes of a majority of all masters, so no failover can happen",
            f"spread the slots over {MASTERS_MIN_COUNT} shards or more", risk=True,
        )
    ]  # fmt: skip


def of_arriving(master: Node, slots: list[int], good_count: int, nodes: DataNodes) -> list[Finding]:
    """Check that a master that imports slots has all its replicas."""
    if good_count >= nodes.replicas_count:
        return []
    said = ", ".join(map(str, slots))
    return [
        Finding(
            str(master),
            f"slots are moving to it ({said}) while {good_count} of its {nodes.replicas_count} "
            "replicas are in sync",
            "confirmed writes in those slots are lost if this master fails before its "
            "replicas have them",
            "wait for its replicas before you continue, or move the slots back",
            risk=True,
        )
    ]
