"""Checks that a master can run ddq at all: its version, its mode and the commands it allows."""

from __future__ import annotations

from collections.abc import Mapping

from ddq.config import Settings
from ddq.store.pipeline.sending import wait_problem
from ddq.store.reply_errors import is_blocked
from ddq.store.runtime.checks.findings import Finding
from ddq.store.runtime.checks.queries import query
from ddq.store.schema.keys import HINTS
from ddq.store.topology import Node, Topology, info_fields

VERSION_MIN = 7


async def of_server(
    topology: Topology, master: Node, info: Mapping[str, str], deadline_s: float
) -> list[Finding]:
    """Check that the server is recent enough, and of the kind that the URL says."""
    major = info.get("redis_version", "").partition(".")[0]
    if major.isdecimal() and int(major) < VERSION_MIN:
        found, why = f"its version is {info['redis_version']}", "it cannot run ddq's scripts"
        return [Finding(str(master), found, why, "use Redis 7 or newer, or Valkey", fatal=True)]
    if topology.kind != "single" or info.get("cluster_enabled") != "1":
        return []
    cluster = info_fields(await query(topology, master, ("CLUSTER", "INFO"), deadline_s))
    has_all_keys = cluster.get("cluster_size") == "1" and info.get("role") == "master"
    return [
        Finding(
            str(master), "it is a node of a Cluster", "this URL reaches no other node",
            f"use --store cluster://{master} (clusters:// with TLS)",
            fatal=not has_all_keys, advisory=has_all_keys,
        )
    ]  # fmt: skip


async def of_wait(
    topology: Topology, master: Node, info: Mapping[str, str], settings: Settings, deadline_s: float
) -> list[Finding]:
    """Check that a master accepts the command that the barrier waits with."""
    command = ("WAITAOF", 1, 0, 1) if settings.fsync else ("WAIT", 0, 1)
    problem = wait_problem(await query(topology, master, command, deadline_s), fsync=settings.fsync)
    if problem is None:
        return []
    found, remedy = problem
    version = info.get("valkey_version") or info.get("redis_version") or "unknown"
    is_fast = settings.durability == "fast"
    return [
        Finding(
            str(master), f"{found} (version {version})", "QUORUM and ALL cannot be confirmed",
            remedy, fatal=not is_fast, advisory=is_fast,
        )
    ]  # fmt: skip


async def of_channel(topology: Topology, master: Node, deadline_s: float) -> list[Finding]:
    """Check that ddq's user may use the channel of hints; listeners ignore the empty message."""
    for command, why, fatal in (
        (("PUBLISH", HINTS, ""), "scripts that wake up workers fail", True),
        (("SUBSCRIBE", HINTS), "tasks are delivered late", False),
    ):
        reply = await query(topology, master, command, deadline_s)
        if is_blocked(reply):
            found = f"it rejects {command[0]} on channel {HINTS} ({reply})"
            remedy = f"add &{HINTS} +publish +subscribe to the ACL of ddq's user"
            return [Finding(str(master), found, why, remedy, fatal=fatal, advisory=not fatal)]
    return []
