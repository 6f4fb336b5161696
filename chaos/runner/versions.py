"""Identifies the code and the store that a run tests, for its history and its report."""

from __future__ import annotations

import contextlib
import subprocess
from pathlib import Path

from chaos.clusters import Cluster, ClusterError, NodeKind
from chaos.clusters.resp import ReplyError, as_info

_ROOT = Path(__file__).resolve().parents[2]


def checkout_commit(root: Path = _ROOT) -> str:
    """Return the commit, with "-dirty" if a tracked file was changed; empty without Git."""
    # Without --git-dir, an unpacked archive would get the commit of a repository around it.
    git = ["git", "--git-dir=.git", "describe", "--always", "--dirty", "--abbrev=12", "--exclude=*"]
    try:
        return subprocess.check_output(git, cwd=root, text=True, stderr=subprocess.DEVNULL).strip()
    except (OSError, subprocess.CalledProcessError):
        return ""


async def store_version(cluster: Cluster) -> str:
    """Return the product and version of the first data node that answers; empty if none does."""
    for node in cluster.nodes:
        if node.kind is NodeKind.DATA:
            with contextlib.suppress(ClusterError, OSError, ReplyError):
                info = as_info(await cluster.command(node, "INFO", "server"))
                valkey = info.get("valkey_version")
                return f"Valkey {valkey}" if valkey else f"Redis {info['redis_version']}"
    return ""
