"""A store in containers. The nodes of one host share that host's network namespace."""

from __future__ import annotations

from chaos.clusters.docker.cluster import ContainerCluster, DockerCluster, DockerShardedCluster
from chaos.clusters.docker.engine import why_unavailable, why_unreachable

__all__ = [
    "ContainerCluster",
    "DockerCluster",
    "DockerShardedCluster",
    "why_unavailable",
    "why_unreachable",
]
