"""Classifies the persistence, replication and eviction settings that lose no confirmed write.

ddq/store/unsafe_settings.py has those that do. A test fails if a server has a setting that is in
neither module.
"""

from __future__ import annotations

from ddq.store.unsafe_settings import UNSAFE_SETTINGS, Hazard

MAX_LAG_S = 2
"""A replica that has been silent for longer counts as missing."""

MILD_HAZARDS = (
    Hazard(
        "min-replicas-max-lag", "(?![12]$).+", str(MAX_LAG_S),
        "a master that is cut off keeps accepting FAST writes, and loses them", needs="replicas",
    ),
    Hazard(
        "repl-diskless-sync-delay", "[1-9].*", "0",
        "a returning replica waits that many seconds for its data", needs="replicas",
    ),
    Hazard(
        "replica-announced", "no", "yes", "the Sentinels hide this node from ddq", needs="replicas",
    ),
    # The replica acknowledges nothing meanwhile, and a promotion turns the file on again.
    Hazard(
        "repl-diskless-load", "swapdb", "disabled",
        "an interrupted full sync leaves the replica's append-only file turned off",
        needs="replicas",
    ),
    Hazard(
        "replica-serve-stale-data", "no", "yes",
        "the guards cannot read a replica that has lost its master", needs="terms",
    ),
    Hazard(
        "rdbchecksum", "no", "yes", "a damaged snapshot can load without an error",
        needs_restart=True,
    ),
    Hazard(
        "import-mode", "yes", "no",
        "temporary keys, such as those of an abandoned restore, are not removed",
    ),
    Hazard(
        "cluster-config-save-behavior", "best-effort", "sync",
        "after a disk error, a Cluster node can restart with an outdated role and vote",
        needs="replicas",
    ),
)  # fmt: skip
"""The values that the checks only warn about."""

CHECKED = (
    "min-replicas-to-write",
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
    "matters only if a replica rejects a write, which takes an unsafe setting": (
        "propagation-error-behavior",
    ),
    "unlike Valkey's second channel, keeps the buffered writes in the log": ("repl-rdb-channel",),
}  # fmt: skip
"""The settings that lose no confirmed write at any value, by reason."""

QUERIED = (*CHECKED, *dict.fromkeys(hazard.name for hazard in (*UNSAFE_SETTINGS, *MILD_HAZARDS)))
"""The settings that the checks read. A server leaves out those that it does not know."""
