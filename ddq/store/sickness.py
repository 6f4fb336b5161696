"""Tells why a data node that responds cannot do its whole job. Uses no I/O and no clock.

The guards' plan and every diagnosis read a node through ``sickness_of``, so they always agree.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

REPORT_SETTING = "cluster-announce-hostname"
"""The setting in which a node's own guard reports a sickness that INFO does not show.

A replica or a node with a full disk can store no key. This setting has no effect outside a Cluster.
"""
REPORT_PREFIX = "ddq-sick-"
SETTINGS = ("save", "stop-writes-on-bgsave-error", REPORT_SETTING)
"""The settings that ``sickness_of`` reads."""
SLOW_S = 1.0
"""A disk is slow if storing a promise, which takes two syncs, lasts longer than this."""


class Sickness(Enum):
    """The cause for which a running node is *sick*."""

    NO_WRITES = "no-writes"
    """After a disk error, the server rejects all writes, and no node can begin to copy it."""
    NO_PROMISE = "no-promise"
    """The node cannot create a file in its data folder, so it cannot store a promise."""
    SLOW_DISK = "slow-disk"
    """Storing a promise would block the server for longer than SLOW_S."""
    FAILING_COPY = "failing-copy"
    """The node's copies of its master's data keep failing."""
    FAILED_REWRITE = "failed-rewrite"
    """The last rewrite of the append-only file failed."""

    @property
    def report(self) -> str:
        """Return the value of REPORT_SETTING that stands for this sickness."""
        return f"{REPORT_PREFIX}{self.value}"

    @property
    def cause(self) -> str:
        """Return what is wrong, as the rest of a sentence about the node."""
        return _TEXTS[self].cause

    @property
    def remedy(self) -> str:
        """Return what an operator can do."""
        return _TEXTS[self].remedy


BLOCKED_SUFFIX = f"/{Sickness.SLOW_DISK.report}"
"""Ends the client name of a guard while a slow disk keeps its own node from responding."""


def blocked_nodes(clients: str) -> set[str]:
    """Return the ip:port of each blocked node, given a text with another node's client names."""
    return set(re.findall(rf"ddq-guard/([^/ ]+)/\w+{BLOCKED_SUFFIX}", clients))


class _Text(NamedTuple):
    cause: str
    remedy: str


_TEXTS = {
    Sickness.NO_WRITES: _Text(
        "cannot write to its disk",
        "free some space on that disk, or fix the error in the node's log",
    ),
    Sickness.NO_PROMISE: _Text(
        "cannot store a promise, because it cannot write a new file to its disk",
        "check the free space, the free inodes and the permissions of its data folder",
    ),
    Sickness.SLOW_DISK: _Text(
        f"needs over {SLOW_S:g} s to sync a file to its disk",
        "if that lasts, take other load off that disk, or replace the disk",
    ),
    Sickness.FAILING_COPY: _Text(
        "fails again and again to copy its master's data",
        "read its log and the master's log: enlarge the disk if its disk has no space, or raise "
        "client-output-buffer-limit or repl-timeout if the link is closed",
    ),
    Sickness.FAILED_REWRITE: _Text(
        "cannot write to its disk when it rewrites its append-only file",
        "free some space on that disk, or fix the error in the node's log; then run BGREWRITEAOF "
        "on the node",
    ),
}


def sickness_of(info: Mapping[str, str], config: Mapping[str, str]) -> Sickness | None:
    """Return a node's gravest sickness, given its INFO persistence and its SETTINGS; or None."""
    needs_snapshot = config.get("save") and config.get("stop-writes-on-bgsave-error") == "yes"
    lacks_snapshot = needs_snapshot and info.get("rdb_last_bgsave_status") == "err"
    has_log = info.get("aof_enabled") != "0"
    if lacks_snapshot or (has_log and info.get("aof_last_write_status") == "err"):
        return Sickness.NO_WRITES
    for sickness in Sickness:
        if config.get(REPORT_SETTING) == sickness.report:
            return sickness
    return Sickness.FAILED_REWRITE if info.get("aof_last_bgrewrite_status") == "err" else None


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """A node's sickness, with the cause and the remedy that fit this node; see Sickness."""

    sickness: Sickness
    cause: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.cause}; {self.remedy}"


def diagnose(
    sickness: Sickness, info: Mapping[str, str], others: Collection[Mapping[str, str]]
) -> Diagnosis:
    """Explain a sickness, given the INFO of the sick node and of the store's other nodes."""
    cause, remedy = sickness.cause, sickness.remedy
    masters = [each for each in others if each.get("role") == "master"]
    versions = {_version(each) for each in masters or others} - {_version(info)}
    if sickness is Sickness.FAILING_COPY and versions:
        theirs = " and ".join(sorted(versions))
        cause += f", and the server versions differ ({_version(info)} here, {theirs} there)"
        remedy = (
            "an older server may be unable to read a newer server's data, so follow the runbook "
            f'"Upgrade the store\'s server"; otherwise {remedy}'
        )
    if sickness is Sickness.NO_WRITES and info.get("rdb_last_bgsave_status") == "err":
        remedy += "; then run BGSAVE on the node, because its last snapshot failed"
    if sickness is Sickness.NO_WRITES and info.get("aof_last_write_status") == "err":
        remedy += "; then run BGREWRITEAOF on the node before it restarts"
    return Diagnosis(sickness, cause, remedy)


def _version(info: Mapping[str, str]) -> str:
    valkey = info.get("valkey_version")
    return f"Valkey {valkey}" if valkey else f"Redis {info.get('redis_version')}"
