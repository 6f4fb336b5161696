"""Starts the store, the system under test, and the proxies between them."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from chaos.clusters import SIMULATE, Ability, Cluster, NotAvailableError, require_linux
from chaos.clusters.process import SentinelCluster, ShardedCluster, privileges
from chaos.clusters.process.launch import Child, launch
from chaos.faults import FaultContext
from chaos.faults.endpoint import primary_endpoint
from chaos.faults.links import GRPC_HELLO, STORE_HELLO, TOXIPROXY, Link, Toxiproxy, joined
from chaos.mutants import LAUNCH_MODULE
from chaos.plan.needs import Needs
from chaos.plan.plan import RunPlan
from chaos.plan.scenarios.catalogue import STORM
from chaos.plan.variants import varied
from chaos.systems.ddq.options import SystemOptions
from chaos.systems.ddq.previous_release import released
from chaos.systems.ddq.processes import ProcessSystem
from chaos.systems.protocol import System

DISK_BYTES = 64 * 1024 * 1024
STORM_DISK_BYTES = 384 * 1024 * 1024
"""A storm runs for long enough to rewrite its append-only files, and may have large payloads."""
_TOXIPROXY_LAST, _ENDPOINT_LAST = 190, 191
_Cluster = SentinelCluster | ShardedCluster


@dataclass(frozen=True, slots=True)
class Deployment:
    """The running store and system under test.

    Attributes:
        folder: the run's folder.
        context: the nodes, processes and connections that faults can target.
        missing: a line for each kind of fault injection that this deployment lacks, such as network
            partitions, with the reason and the remedy.
    """

    folder: Path
    cluster: Cluster
    system: System
    context: FaultContext
    missing: list[str]


def docker_missing() -> str | None:
    """Return why containers cannot be used on this machine; None if they can."""
    # Imported here: the Docker library is slow to load, and process runs do not need it.
    from chaos.clusters.docker import why_unavailable  # noqa: PLC0415

    return why_unavailable()


def choose_backend(asked: str | None) -> tuple[str, str]:
    """Return the backend to use, and a line that explains the choice.

    For local processes, the program may restart in a user namespace; so call this first.

    Raises:
        NotAvailableError: the backend cannot work on this machine.
    """
    require_linux()
    if asked == "docker":
        from chaos.clusters.docker import why_unreachable  # noqa: PLC0415 - slow to load

        if why := why_unreachable():
            raise NotAvailableError(f"{why}. CLUSTER=process needs no containers. {SIMULATE}")
        return asked, "cluster: docker, as asked for"
    line = "cluster: process, as asked for"
    if asked is None and not privileges.is_inside():
        if (why := docker_missing()) is None:
            return "docker", "cluster: docker, since a Docker engine is running"
        line = f"cluster: local processes ({why})"
    line = privileges.acquire(line)
    return "process", f"{line}, in a user namespace" if privileges.is_inside() else line


@dataclass(frozen=True, slots=True)
class _Backend:
    """Factories for the parts of a deployment, either as processes or as containers.

    Attributes:
        cluster: creates a store with Sentinels.
        sharded: creates a store in Cluster mode.
        relay: starts the proxy that simulates a managed service's primary endpoint, given the
            proxy's IP address and Python arguments.
        always_proxied: whether connections go through Toxiproxy even if no fault needs it.
        client_ips: the source addresses of ddq's connections, as the store sees them.
    """

    cluster: Callable[..., _Cluster]
    sharded: Callable[..., _Cluster]
    toxiproxy: Callable[[_Cluster, Path], Toxiproxy]
    why_no_toxiproxy: Callable[[], str | None]
    system: Callable[..., ProcessSystem]
    client_ips: Callable[[ProcessSystem, Toxiproxy | None], list[str]]
    relay: Callable[[_Cluster, str, Sequence[str]], Awaitable[Child]]
    always_proxied: bool = False


def _why_no_toxiproxy() -> str | None:
    if TOXIPROXY.exists():
        return None
    return f"Toxiproxy: {TOXIPROXY} is not there; `tools/gotool.sh server` builds it"


_PROCESSES = _Backend(
    cluster=SentinelCluster,
    sharded=ShardedCluster,
    toxiproxy=lambda cluster, folder: Toxiproxy(TOXIPROXY, cluster.net.ip(_TOXIPROXY_LAST), folder),
    why_no_toxiproxy=_why_no_toxiproxy,
    system=ProcessSystem,
    # Local processes do not bind a source address, so they all connect from this one.
    client_ips=lambda system, toxiproxy: ["127.0.0.1"],  # noqa: ARG005
    relay=lambda cluster, _, arguments: launch(
        [sys.executable, *arguments], log=cluster.folder / "endpoint.log", cwd=cluster.folder
    ),
)


def _containers() -> _Backend:
    from chaos.clusters.docker import ContainerCluster, DockerCluster, DockerShardedCluster  # noqa: PLC0415
    from chaos.systems.ddq.containers import (  # noqa: PLC0415
        DockerSystem,
        DockerToxiproxy,
        launch_relay,
    )

    def toxiproxy(cluster: _Cluster, folder: Path) -> DockerToxiproxy:
        assert isinstance(cluster, ContainerCluster)
        return DockerToxiproxy(cluster, folder)

    def client_ips(system: ProcessSystem, toxiproxy: Toxiproxy | None) -> list[str]:
        assert isinstance(system, DockerSystem)
        return [toxiproxy.ip] if isinstance(toxiproxy, DockerToxiproxy) else system.ips

    def relay(cluster: _Cluster, ip: str, arguments: Sequence[str]) -> Awaitable[Child]:
        assert isinstance(cluster, ContainerCluster)
        return launch_relay(cluster, ip, arguments)

    return _Backend(
        cluster=DockerCluster,
        sharded=DockerShardedCluster,
        toxiproxy=toxiproxy,
        why_no_toxiproxy=lambda: None,
        system=DockerSystem,
        client_ips=client_ips,
        relay=relay,
        always_proxied=True,
    )


@contextlib.asynccontextmanager
async def open_deployment(plan: RunPlan, folder: Path, needs: Needs) -> AsyncIterator[Deployment]:
    """Start the store, the proxies and ddq. Stop them when the block ends, even on an error.

    Raises:
        ClusterError: one of them did not start.
    """
    backend = _containers() if plan.cluster == "docker" else _PROCESSES
    mutation, mutated_process = _mutation(plan)
    cluster = _cluster(plan, backend, folder / "store", needs, () if mutated_process else mutation)
    options = SystemOptions(
        plan.mode,
        plan.fsync,
        leader_lease_ms=plan.leader_lease_ms,
        mutation=mutation,
        mutated_process=mutated_process,
        failpoints=Ability.FAILPOINT in needs.abilities and not mutation,
        loses_replies=Ability.REPLIES in needs.abilities,
        program=released() if needs.previous else (),
        # `ddq store check` rejects some settings that an operator's files can contain.
        store_check=not plan.setup,
    )
    options = varied(options, plan, folder / "ddq")
    (folder / "ddq").mkdir(parents=True, exist_ok=True)
    (folder / "store").mkdir(parents=True, exist_ok=True)
    if plan.setup:
        options = replace(options, config=plan.setup.write_ddq(folder / "ddq" / "ddq.toml"))
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(cluster.stop)
        await cluster.start()
        missing = [f"{ability}: {why}" for ability, why in cluster.unavailable.items()]
        links: dict[str, Link] = {}
        toxiproxy: Toxiproxy | None = None
        if needs.links or backend.always_proxied:
            if why := backend.why_no_toxiproxy():
                missing.append(why)
            else:
                toxiproxy = backend.toxiproxy(cluster, folder)
                stack.push_async_callback(toxiproxy.stop)
                await toxiproxy.start()
                planned = backend.system(cluster, folder / "ddq", options)
                links = await _links(toxiproxy, cluster, planned)
        endpoint = None
        if needs.endpoint:
            ip = cluster.net.ip(_ENDPOINT_LAST)
            endpoint = await stack.enter_async_context(
                primary_endpoint(cluster, ip, partial(backend.relay, cluster, ip))
            )
            # A managed service changes its nodes' addresses, so ddq is told only the node count.
            count = len(cluster.group(cluster.nodes[0]))
            options = replace(options, store_url=endpoint.url, data_nodes=str(count))
        system = backend.system(
            cluster,
            folder / "ddq",
            options,
            maps={name: link.address_map for name, link in links.items()},
        )
        stack.push_async_callback(system.stop)
        await system.start()
        client_ips = backend.client_ips(system, toxiproxy)
        context = FaultContext(
            cluster,
            system.targets,
            client_ips,
            links,
            _lacking(options),
            system,
            endpoint,
            plan.mode,
        )
        yield Deployment(folder, cluster, system, context, missing)


def _lacking(options: SystemOptions) -> dict[Ability, str]:
    abilities = {Ability.FAILPOINT: options.failpoints, Ability.REPLIES: options.loses_replies}
    return {each: "ddq was started without it" for each, is_on in abilities.items() if not is_on}


def _mutation(plan: RunPlan) -> tuple[tuple[str, ...], str]:
    """Return the Python arguments that seed the mutation, and the process it is limited to.

    A mutation is a deliberate bug that the run must detect. Both values are empty if the plan has
    no mutation, or if the mutation is in the client library.
    """
    if not plan.mutation:
        return (), ""
    # Imported here, so that a run without a mutation does not load ddq's server code.
    from chaos.mutants.registry import find_mutation  # noqa: PLC0415

    found = find_mutation(plan.mutation)
    return ((), "") if found.in_client else (("-m", LAUNCH_MODULE, found.name), found.only)


def _cluster(
    plan: RunPlan, backend: _Backend, folder: Path, needs: Needs, mutation: Sequence[str]
) -> _Cluster:
    disk_bytes = STORM_DISK_BYTES if plan.scenario == STORM.name else DISK_BYTES
    options: dict[str, object] = {
        "folder": folder,
        "clocks": Ability.CLOCK in needs.abilities,
        "power": Ability.POWER in needs.abilities,
        "disk_bytes": disk_bytes if Ability.FULL_DISK in needs.abilities else None,
    }
    if not needs.sharded:
        options |= {"data_nodes": needs.hosts_count, "sentinels": needs.hosts_count}
        # A managed service has no terms.
        options["terms"] = options["as_shipped"] = plan.has_terms and not needs.endpoint
        if needs.previous:
            options["program"] = released()
        if plan.setup:
            options |= {"store_lines": plan.setup.store, "sentinel_settings": plan.setup.sentinel}
        return backend.cluster(**options, down_after_ms=plan.down_after_ms, mutation=mutation)
    return backend.sharded(**options, node_timeout_ms=plan.down_after_ms)


async def _links(toxiproxy: Toxiproxy, cluster: _Cluster, system: ProcessSystem) -> dict[str, Link]:
    """Create the links of each process, and return them and their groups by name."""
    nodes = [node.address for node in cluster.nodes]
    servers, schedulers = system.process_names

    async def to_the_store(names: list[str]) -> list[Link]:
        return [await toxiproxy.link(f"{name}-store", nodes, STORE_HELLO) for name in names]

    groups = {
        "api-store": await to_the_store(servers),
        "scheduler-store": await to_the_store(schedulers),
        "client-api": [
            await toxiproxy.link(f"client-{name}", [address], GRPC_HELLO)
            for name, address in zip(servers, system.addresses, strict=True)
        ],
    }
    return {link.name: link for name, own in groups.items() for link in (*own, joined(name, own))}


__all__ = ["Deployment", "choose_backend", "docker_missing", "open_deployment"]
