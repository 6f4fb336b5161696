"""The requirements of a run on its deployment."""

from __future__ import annotations

from dataclasses import dataclass

from chaos.clusters import Ability


@dataclass(frozen=True, slots=True)
class Needs:
    """An experiment's requirements on its deployment.

    Attributes:
        links: the connections that faults target, such as "api-store". If there is any, all of
            ddq's links go through Toxiproxy.
        sharded: use a Cluster instead of Sentinel.
        previous: start the last release of ddq instead of this version, for an upgrade.
        endpoint: ddq reaches the store through one address that follows the master, like the
            primary endpoint of a managed service, instead of asking the Sentinels.
        hosts_count: the hosts of a Sentinel deployment, each with a data node and a Sentinel.
    """

    abilities: frozenset[Ability] = frozenset()
    links: frozenset[str] = frozenset()
    sharded: bool = False
    previous: bool = False
    endpoint: bool = False
    hosts_count: int = 3
