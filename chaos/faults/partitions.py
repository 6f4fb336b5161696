"""Networks that are cut, between whole hosts or through one."""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Protocol, cast

from chaos.clusters import Cluster, Cut, NodeKind, Partition, StoreNode
from chaos.faults.model import DidNotHappenError, Evidence, FaultContext, Strength
from chaos.faults.network import find
from chaos.faults.operator.runbook import operated
from chaos.faults.targets import nodes, on_host

SIDES = ("both", "inside", "outside")
SPLIT = "split"
"""A value of the strength ``clients``: each server and scheduler gets one of ``SIDES``."""


class Shape(Protocol):
    """Which packets a partition drops."""

    async def __call__(
        self, context: FaultContext, target: str, strength: Strength
    ) -> list[Cut]: ...


class PartitionFault:
    """Drops packets between addresses, until healed.

    Strength:
        share: of the packets that are dropped, each by chance; all of them if it is not given.
    """

    def __init__(
        self, context: FaultContext, target: str, strength: Strength, *, shape: Shape
    ) -> None:
        self._context = context
        self._target = target
        self._strength = strength
        self._shape = shape
        self._name: str | None = None

    @property
    def _cluster(self) -> Partition:
        return cast("Partition", self._context.cluster)

    async def inject(self) -> Evidence:
        """Cuts, all of it at the same moment."""
        share = float(self._strength.get("share", 1.0))
        # Toxiproxy connects upstream within its accept loop, without a timeout. A dropped SYN would
        # block the proxy until TCP's next retry, which can be 30 s after the partition is healed.
        proxies = set(self._context.client_ips if self._context.links else ())

        def is_upstream(cut: Cut) -> bool:
            ends = {cut.source_ip, cut.target_ip}
            return all(ends) and bool(proxies & ends)

        cuts = [
            replace(cut, share=share, lets_connect=is_upstream(cut))
            for cut in await self._shape(self._context, self._target, self._strength)
        ]
        self._name = await self._cluster.cut(cuts)
        by_ip = {node.ip: node.name for node in self._context.cluster.nodes}
        named = [
            f"{by_ip.get(cut.source_ip, cut.source_ip)}>{by_ip.get(cut.target_ip, cut.target_ip)}"
            for cut in cuts
            if cut.source_ip and cut.target_ip
        ]
        return {"cut": named, **sides(self._context, self._strength)}

    async def verify(self) -> Evidence:
        """Packets were dropped."""
        assert self._name is not None
        packets = await self._cluster.dropped_packets(self._name)
        if packets == 0:
            raise DidNotHappenError(f"the partition of {self._target} has dropped no packet")
        return {"dropped_packets": packets}

    async def heal(self) -> None:
        """Lets packets through."""
        if self._name is not None:
            await self._cluster.heal(self._name)
            self._name = None


def partition(shape: Shape) -> Callable[[FaultContext, str, Strength], PartitionFault]:
    """Makes faults of one shape."""

    def make(context: FaultContext, target: str, strength: Strength) -> PartitionFault:
        return PartitionFault(context, target, strength, shape=shape)

    return make


async def around(context: FaultContext, target: str, strength: Strength) -> list[Cut]:
    """The target's nodes against all the rest of the store.

    Strength:
        direction: both, in (nothing reaches the target) or out (nothing leaves it).
        clients: what they reach. ``both`` sides is the default and the dangerous one: clients of
            the old master stay connected to it. ``inside`` and ``outside`` leave them one side.
            ``split`` gives each of ddq's processes a side of its own.
        seed: decides the sides for ``split``.
    """
    inside = await nodes(context.cluster, target)
    return _cuts(context, inside, strength)


async def through(context: FaultContext, target: str, strength: Strength) -> list[Cut]:
    """The master's data node and one replica's, without their Sentinels, against all the rest.

    Strength:
        sentinels: how many of their two Sentinels are on their side.
        clients: see ``around``.
    """
    (master,) = await nodes(context.cluster, target)
    inside = [master, _beside(context, master)]
    beside = [
        node
        for member in inside
        for node in on_host(context.cluster, member.host)
        if node.kind is NodeKind.SENTINEL
    ]
    return _cuts(context, [*inside, *beside[: int(strength.get("sentinels", 0))]], strength)


async def ring(context: FaultContext, target: str, strength: Strength) -> list[Cut]:  # noqa: ARG001
    """Two hosts lose each other, and each of them keeps the third: every host sees a majority."""
    (master,) = await nodes(context.cluster, target)
    other = _beside(context, master)
    ours, theirs = on_host(context.cluster, master.host), on_host(context.cluster, other.host)
    return [*_between(_ips(ours), _ips(theirs)), *_between(_ips(theirs), _ips(ours))]


async def anyhow(context: FaultContext, target: str, strength: Strength) -> list[Cut]:
    """Split the target's nodes into two random groups, regardless of their hosts and roles.

    Strength:
        seed: decides the groups.
        direction, clients: see ``around``.
    """
    rng, members = random.Random(strength.get("seed", 0)), await nodes(context.cluster, target)
    return _cuts(context, rng.sample(members, rng.randrange(1, len(members))), strength)


async def clients(context: FaultContext, target: str, strength: Strength) -> list[Cut]:
    """Clients lose the target's nodes, and those notice nothing.

    Strength:
        direction: see ``around``, as seen from the target.
    """
    return _directed(_ips(await nodes(context.cluster, target)), context.client_ips, strength)


def sides(context: FaultContext, strength: Strength) -> dict[str, str]:
    """Return the side of each of ddq's processes, if the partition splits them.

    Of three servers, one is inside, one is outside and one reaches both; likewise the schedulers.
    """
    if strength.get("clients") != SPLIT:
        return {}
    rng = random.Random(strength.get("seed", 0))
    return {
        name: side
        for names in operated(context).process_names
        for name, side in zip(rng.sample(names, len(names)), itertools.cycle(SIDES))
    }


def isolating(cluster: Cluster, inside: list[StoreNode]) -> list[Cut]:
    """Return the cuts between these nodes and the rest of the store, which clients do not feel."""
    return _directed(_ips(inside), _ips(node for node in cluster.nodes if node not in inside), {})


def _beside(context: FaultContext, master: StoreNode) -> StoreNode:
    return next(node for node in context.cluster.group(master) if node != master)


def _cuts(context: FaultContext, inside: list[StoreNode], strength: Strength) -> list[Cut]:
    outside = [node for node in context.cluster.nodes if node not in inside]
    cuts = _directed(_ips(inside), _ips(outside), strength)
    match strength.get("clients", "both"):
        case "inside":
            cuts += _directed(_ips(outside), context.client_ips, {})
        case "outside":
            cuts += _directed(_ips(inside), context.client_ips, {})
    # The store sees only Toxiproxy's address, so a single process is cut off from its own proxies.
    for name, side in sides(context, strength).items():
        for node in {"inside": outside, "outside": inside}.get(side, []):
            if proxy := find(context, f"{name}-store").address_map.get(node.address):
                ip, _, port = proxy.rpartition(":")
                cuts += [Cut("", ip, target_port=int(port)), Cut(ip, "", source_port=int(port))]
    return cuts


def _directed(inside: Iterable[str], outside: Iterable[str], strength: Strength) -> list[Cut]:
    ours, theirs = list(inside), list(outside)
    match strength.get("direction", "both"):
        case "in":
            return _between(theirs, ours)
        case "out":
            return _between(ours, theirs)
        case _:
            return [*_between(ours, theirs), *_between(theirs, ours)]


def _between(sources: Iterable[str], targets: Iterable[str]) -> list[Cut]:
    reached = list(targets)
    return [Cut(source, target) for source in sources for target in reached]


def _ips(members: Iterable[StoreNode]) -> list[str]:
    return [node.ip for node in members]
