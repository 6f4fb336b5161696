"""Classifies each persistence, replication and eviction setting of Valkey and Redis.

A setting is a hazard, is checked against the store's size and durability, or is harmless. A test
fails if a server has a setting that is missing here.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True)
class Hazard:
    """Values of one setting that weaken a promise.

    Attributes:
        unsafe: a regular expression for those values.
        needs: the feature without which a store is not affected.
        response: "warn" and "fail" are the verdict of `ddq store check`. With "override" the check
            fails too, and `ddq node` sets the safe value.
        repair: the step that undoes the damage, once the setting is safe.
    """

    name: str
    unsafe: str
    safe: str
    why: str
    needs: Literal["replicas", "terms"] | None = None
    response: Literal["warn", "fail", "override"] = "fail"
    repair: str = ""

    def is_in(self, config: Mapping[str, str]) -> bool:
        """Return whether a server has this setting, with an unsafe value."""
        return self.name in config and re.fullmatch(self.unsafe, config[self.name]) is not None


_FORCED_STOP = "a clean stop soon after a full sync leaves the old data on disk"

HAZARDS = (
    Hazard(
        "dual-channel-replication-enabled", "yes", "no",
        "writes that arrive during a full sync can be missing from the replica's append-only file",
        needs="replicas", response="override",
        repair="once all replicas are in sync, run BGREWRITEAOF on every data node, and let it "
        "finish before any node stops",
    ),
    Hazard(
        "no-appendfsync-on-rewrite", "yes", "no",
        "no write is synced to disk during a log rewrite or a snapshot",
    ),
    Hazard(
        "replica-ignore-maxmemory", "no", "yes",
        "a replica whose memory is full acknowledges writes that it rejects", needs="replicas",
    ),
    Hazard(
        "replica-ignore-disk-write-errors", "yes", "no",
        "a replica keeps acknowledging writes that its disk rejects", needs="replicas",
    ),
    Hazard(
        "replica-read-only", "no", "yes",
        "a demoted master accepts writes and then loses them", needs="replicas",
    ),
    Hazard(
        "replica-announced", "no", "yes",
        "the Sentinels hide this node from ddq", needs="replicas", response="warn",
    ),
    Hazard(
        "repl-diskless-load", "flush.*", "disabled",
        "a replica erases its data before it has received the master's", needs="replicas",
    ),
    Hazard(
        "repl-diskless-load", "swapdb", "disabled",
        "an interrupted full sync leaves the replica's append-only file turned off",
        needs="replicas", response="warn",
    ),
    Hazard("shutdown-on-sigterm", ".*force.*", "default", _FORCED_STOP, needs="replicas"),
    Hazard("shutdown-on-sigint", ".*force.*", "default", _FORCED_STOP, needs="replicas"),
    Hazard(
        "repl-diskless-sync", "no", "yes",
        "a replica can get a snapshot that is older than its own data", needs="terms",
    ),
    Hazard(
        "replica-serve-stale-data", "no", "yes",
        "the guards cannot read a replica that has lost its master", needs="terms",
    ),
    Hazard(
        "aof-load-corrupt-tail-max-size", "[1-9].*", "0",
        "a start discards the writes that follow a damaged part of the log", response="warn",
    ),
    Hazard(
        "rdbchecksum", "no", "yes", "a damaged snapshot can load without an error", response="warn",
    ),
    Hazard(
        "import-mode", "yes", "no",
        "temporary keys, such as those of an abandoned restore, are not removed", response="warn",
    ),
    Hazard(
        "cluster-config-save-behavior", "best-effort", "sync",
        "after a disk error, a Cluster node can restart with an outdated role and vote",
        needs="replicas", response="warn",
    ),
)  # fmt: skip

NEEDS_RESTART = frozenset({"rdbchecksum"})
"""The hazards that CONFIG SET cannot change."""

CHECKED = (
    "appendonly",
    "appendfsync",
    "maxmemory-policy",
    "min-replicas-to-write",
    "min-replicas-max-lag",
    "repl-diskless-sync-delay",
    "replica-priority",
    "replica-announce-ip",
    "replica-announce-port",
    "bind-source-addr",
    "masteruser",
    "cluster-node-timeout",
    "cluster-allow-replica-migration",
    "cluster-replica-no-failover",
)
"""The settings whose right value depends on the store. The other checks judge them."""

HARMLESS = {
    "changes only speed, or the use of memory and disk": (
        "active-expire-effort", "aof-disable-auto-gc", "aof-rewrite-cpulist",
        "aof-rewrite-incremental-fsync", "auto-aof-rewrite-min-size", "auto-aof-rewrite-percentage",
        "bgsave-cpulist", "bio-cpulist", "key-load-delay", "lazyexpire-nested-arbitrary-keys",
        "lazyfree-lazy-expire", "lazyfree-lazy-server-del", "lazyfree-lazy-user-del",
        "lazyfree-lazy-user-flush", "loading-process-events-interval-bytes", "rdb-key-save-delay",
        "rdb-save-incremental-fsync", "repl-disable-tcp-nodelay", "repl-diskless-sync-max-replicas",
        "repl-mptcp", "replica-full-sync-buffer-limit", "replica-lazy-flush",
    ),
    "names a file or chooses its format": (
        "aof-timestamp-enabled", "aof-use-rdb-preamble", "appenddirname", "appendfilename",
        "cluster-config-file", "dbfilename", "dir", "rdbcompression",
    ),
    "concerns snapshots, and a start loads the append-only file": ("rdb-del-sync-files", "save"),
    "has no effect with noeviction": (
        "lazyfree-lazy-eviction", "lfu-decay-time", "lfu-log-factor", "maxmemory-eviction-tenacity",
        "maxmemory-samples",
    ),
    "at worst rejects a request or a file, with an error": (
        "cluster-require-full-coverage", "maxmemory", "maxmemory-clients", "rdb-version-check",
        "sanitize-dump-payload", "stop-writes-on-bgsave-error",
    ),
    "at worst detaches a replica, which then confirms nothing": (
        "client-output-buffer-limit", "client-query-buffer-limit", "masterauth",
        "proto-max-bulk-len", "repl-backlog-size", "repl-backlog-ttl", "repl-ping-replica-period",
        "repl-timeout", "replicaof",
    ),
    "at worst delays or aborts a Cluster's failover or slot migration": (
        "cluster-manual-failover-timeout", "cluster-replica-validity-factor",
        "cluster-slot-migration-handoff-max-lag-bytes",
        "cluster-slot-migration-sync-buffer-drain-timeout",
        "cluster-slot-migration-write-pause-timeout", "slot-migration-max-failover-repl-bytes",
    ),
    "has no effect without replica migration": ("cluster-migration-barrier",),
    # Half of that write can stay in the log; see trim_transaction in append_only.py.
    "drops only a last write that was never synced": ("aof-load-truncated",),
    "concerns only writes that no replica has confirmed": ("shutdown-timeout",),
    "matters only if a replica rejects a write, which takes a hazard": (
        "propagation-error-behavior",
    ),
    "unlike Valkey's second channel, keeps the buffered writes in the log": ("repl-rdb-channel",),
}  # fmt: skip
"""The settings that lose no confirmed write at any value, by reason."""

QUERIED = (*CHECKED, *dict.fromkeys(hazard.name for hazard in HAZARDS))
"""The settings that the checks read. A server leaves out those that it does not know."""
