"""A whole deployment in containers: processes of ddq are killed and paused, connections fail."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import replace
from pathlib import Path

import pytest

from chaos.clusters import Ability, ClusterError
from chaos.faults import Mode, kind
from chaos.plan.needs import Needs
from chaos.plan.plan import RunPlan
from chaos.runner.deployment import Deployment, open_deployment
from chaos.systems.ddq.processes import ProcessSystem
from ddq.errors import DdqError, OutcomeUnknown, StoreUnreachable

# Starting the 13 containers takes more than a minute while other tests use the CPUs.
pytestmark = pytest.mark.timeout(400)

PLAN = RunPlan("master-killed", 1, Mode.QUORUM, cluster="docker")
CONNECTIONS = ("slow", "stalled", "cut", "reset", "sliced", "throttled")
LINKS = ("api-store", "scheduler-store", "client-api")


async def inject(deployment: Deployment, name: str, target: str, **strength: str | int) -> None:
    """One fault, verified to have happened, and healed."""
    fault = kind(name).make(deployment.context, target, strength)
    try:
        await fault.inject()
        await fault.verify()
    finally:
        await fault.heal()
    await deployment.cluster.wait_until_in_sync()
    await deployment.system.wait_until_serving()


async def until_led(deployment: Deployment) -> None:
    """A killed leader's lease runs for seconds more, and only a shard with work gets a new one."""
    async with asyncio.timeout(30):
        while True:
            await enqueue(deployment)
            try:
                await deployment.system.targets["scheduler-leader"]()
            except ClusterError:
                await asyncio.sleep(0.1)
            else:
                return


async def enqueue(deployment: Deployment) -> None:
    async with deployment.system.connect() as (client, *_):
        await client.enqueue("orders", b"x")


async def test_faults_can_be_injected_into_every_process_of_ddq(tmp_path: Path) -> None:
    async with open_deployment(PLAN, tmp_path, Needs()) as deployment:
        # Clients go through Toxiproxy, and so does what the APIs and schedulers ask the store.
        assert isinstance(deployment.system, ProcessSystem)
        direct = set(deployment.system.addresses)
        assert direct.isdisjoint(deployment.system.reached_addresses)
        await enqueue(deployment)
        for target in ("api", "scheduler", "scheduler-leader"):
            for name in ("kill", "pause"):
                await until_led(deployment)
                await inject(deployment, name, target)
        await inject(deployment, "cable", "replica-host")
        await enqueue(deployment)
        store_logs = {path.name for path in (tmp_path / "store").glob("*.log")}
        assert store_logs == {"d1.log", "d2.log", "d3.log", "s1.log", "s2.log", "s3.log"}
    logs = {path.name for path in (tmp_path / "ddq").glob("*.log")}
    assert {"api1.log", "scheduler1.log"} <= logs


async def test_every_process_of_ddq_can_be_given_the_wrong_time(tmp_path: Path) -> None:
    async with open_deployment(PLAN, tmp_path, Needs(frozenset({Ability.CLOCK}))) as deployment:
        for target, offset_ms in (
            ("api", 3_600_000),
            ("scheduler", 500),
            ("scheduler-leader", -60_000),
        ):
            await enqueue(deployment)
            await until_led(deployment)
            await inject(deployment, "clock-jump", target, offset_ms=offset_ms)
        await enqueue(deployment)


async def test_every_kind_of_connection_can_be_spoilt(tmp_path: Path) -> None:
    async with open_deployment(PLAN, tmp_path, Needs(links=frozenset(LINKS))) as deployment:
        for target in LINKS:
            for name in CONNECTIONS:
                strength = {"latency_ms": 200} if name == "slow" else {"rate_kib_s": 64}
                await inject(deployment, name, target, **strength)
        await enqueue(deployment)


async def test_clients_lose_a_node_that_is_well(tmp_path: Path) -> None:
    async with open_deployment(PLAN, tmp_path, Needs()) as deployment:
        master = await deployment.cluster.master()
        fault = kind("partition-clients").make(deployment.context, "master", {})
        try:
            await fault.inject()
            # It is the APIs' way to the master that is cut, so a call waits for the store.
            with pytest.raises((OutcomeUnknown, StoreUnreachable)):
                async with deployment.system.connect(failover=False) as (client, *_):
                    await client.enqueue("orders", b"x", timeout_s=3.0)
            await fault.verify()
        finally:
            await fault.heal()
        assert await deployment.cluster.master() == master
        await deployment.system.wait_until_serving()
        await enqueue(deployment)


async def test_a_partition_does_not_block_the_proxy(tmp_path):
    async with open_deployment(PLAN, tmp_path, Needs()) as deployment:
        link = deployment.context.links["api1-store"]
        fault = kind("partition-clients").make(deployment.context, "master", {})
        await fault.inject()
        assert (await link.answer_s(2.0)).count(None) == 1
        await link.close()
        assert set(await link.answer_s(2.0)) == {None}
        await link.open()
        await fault.verify()
        await fault.heal()
        assert None not in await link.answer_s(10.0)


async def test_overlapping_partitions_give_each_process_its_own_side(tmp_path):
    async with open_deployment(PLAN, tmp_path, Needs()) as deployment:
        context = deployment.context
        first, second, third = (
            kind("partition-host").make(context, "h3", {"clients": clients, "seed": 1})
            for clients in ("both", "split", "both")
        )
        await first.inject()
        sides = await second.inject()
        await first.heal()
        await third.inject()
        await third.heal()

        async def reached(name):
            answers = await context.links[f"{name}-store"].answer_s(3.0)
            return {n.host for n, s in zip(context.cluster.nodes, answers, strict=True) if s}

        hosts = {"inside": {"h3"}, "outside": {"h1", "h2"}, "both": {"h1", "h2", "h3"}}
        for names in context.ddq.process_names:
            assert {sides[name] for name in names} == set(hosts)
            assert await asyncio.gather(*map(reached, names)) == [hosts[sides[n]] for n in names]
        await second.heal()
        assert None not in await context.links["scheduler-store"].answer_s(10.0)


async def test_ddq_starts_with_a_seeded_mutation(tmp_path: Path) -> None:
    plan = replace(PLAN, mutation="purge-misses")
    async with open_deployment(plan, tmp_path, Needs()) as deployment:
        await enqueue(deployment)
    assert "SEEDED MUTATION purge-misses" in (tmp_path / "ddq" / "api1.log").read_text()


async def test_the_first_process_of_a_container_dies_at_a_failpoint(tmp_path: Path) -> None:
    async def produce(client):
        while True:
            with contextlib.suppress(DdqError):  # The server dies under the request.
                await client.enqueue("orders", b"x", timeout_s=2)
            await asyncio.sleep(0.2)

    async with open_deployment(PLAN, tmp_path, Needs(frozenset({Ability.FAILPOINT}))) as deployment:
        await enqueue(deployment)
        async with deployment.system.connect() as clients, asyncio.TaskGroup() as group:
            producers = [group.create_task(produce(client)) for client in clients]
            await inject(deployment, "failpoint", "api", failpoint="before-send")
            for producer in producers:
                producer.cancel()
