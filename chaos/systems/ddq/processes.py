"""The processes of ddq as local processes, on loopback addresses of the cluster's own net."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from chaos.clusters import ClusterError
from chaos.clusters.process.launch import launch
from chaos.clusters.process.sentinel import SentinelCluster
from chaos.clusters.process.sharded import ShardedCluster
from chaos.clusters.resp import as_list, as_text
from chaos.eventually import eventually
from chaos.faults.model import Leaderships
from chaos.systems.ddq.commands import run_command
from chaos.systems.ddq.credentials import client_env, server_flags, write_credentials
from chaos.systems.ddq.http import ask_http
from chaos.systems.ddq.journal import open_store, write_journal
from chaos.systems.ddq.options import SystemOptions
from chaos.systems.ddq.process import METRICS_PORT, DdqProcess, Launcher
from chaos.systems.ddq.replicas import differing_keys
from chaos.systems.protocol import FindTarget, Observation
from ddq.client import Access, Client
from ddq.errors import DdqError, RollbackDetected
from ddq.store.schema.keys import ShardId, unpack_id

API_PORT = 50_051
_FIRST_API, _FIRST_SCHEDULER = 101, 121
_STAND_IN = "scheduler-temporary"
_START_TIMEOUT_S = 120.0
"""Six containers have taken more than 30 s to start beside other runs. Nothing is judged by it."""
_CHECK_TIMEOUT_S = 60.0
_FAILED_STARTS = 2
_LEADER_TIMEOUT_S = 10.0
_EQUAL_TIMEOUT_S = 15.0
"""How long replicas may take to hold what their master does, once no request is under way."""
_READ_TIMEOUT_S = 10.0
_SHARDS_LED = "ddq_scheduler_shards_led"
_DEPOSED = "ddq_scheduler_deposed_total"
_COUNTERS = {_DEPOSED: "deposed_batches_refused"}
"""Counters of the processes that gates are measured on, by their name in a history."""
_STORE_ERRORS = "name[]=ddq_store_errors_total"
_OBSERVED = "&".join(f"name[]={name}" for name in (_SHARDS_LED, *_COUNTERS))
"""To parse all metrics every second took an eighth of the harness's time in Python."""


class ProcessSystem:
    """``ddq serve`` and ``ddq scheduler`` beside a cluster of local processes; a ``System``.

    Their connections to the store come from 127.0.0.1, which no partition between nodes names: a
    process that is connected to a master stays connected while that is cut off from all others.

    Args:
        folder: where logs go.
        maps: by the name of a link (such as api1-store or client-api1): address → the address
            of the proxy in front of it.

    Attributes:
        program: see SystemOptions. A change takes effect with ``restart_gracefully``.
    """

    def __init__(
        self,
        cluster: SentinelCluster | ShardedCluster,
        folder: Path,
        options: SystemOptions,
        *,
        maps: Mapping[str, Mapping[str, str]] | None = None,
    ) -> None:
        self.folder = folder
        self.program = options.program
        self._cluster = cluster
        self._options = options
        self._maps = maps or {}
        self._started = False
        self._apis = [self._process(f"api{n + 1}", _FIRST_API + n) for n in range(options.apis)]
        self._schedulers = [
            self._process(f"scheduler{n + 1}", _FIRST_SCHEDULER + n)
            for n in range(options.schedulers)
        ]

    def _process(self, name: str, last: int) -> DdqProcess:
        ip = self._cluster.net.ip(last)
        # The process has a working folder of its own.
        file = (self.folder / f"{name}.failpoint").absolute()
        failpoint = file if self._options.failpoints else None
        return DdqProcess(
            name,
            ip,
            self._command(name, ip, failpoint),
            self.folder,
            " on " if name.startswith("api") else " schedules",
            self._launcher(name, ip),
            clock=self._cluster.clock(self.folder / f"{name}.clock"),
            failpoint=failpoint,
            env=self._options.env,
        )

    def _command(self, name: str, ip: str, failpoint: Path | None) -> list[str]:
        serves = name.startswith("api")
        link = "scheduler1-store" if name == _STAND_IN else f"{name}-store"
        reached = ",".join(f"{a}={b}" for a, b in self._maps.get(link, {}).items())
        command = [
            *self._program(name, failpoint),
            *(["serve", "--listen", f"{ip}:{API_PORT}"] if serves else ["scheduler"]),
            # Hosts of a cluster in containers are not the loopback; what is tested is the queue.
            "--insecure",
            "--metrics-listen",
            f"{ip}:{METRICS_PORT}",
            *(["--store-address-map", reached] if reached else []),
            *self._store_flags(),
        ]
        if self._options.credentials and serves:
            command += server_flags(self._options.credentials)
        if self._options.processes > 1 and name in {"api1", "scheduler1"}:
            command.append(f"--processes={self._options.processes}")
        return command

    def _store_flags(self) -> list[str]:
        return [
            "--store",
            self._options.store_url or self._cluster.store_url,
            "--data-nodes",
            self._options.data_nodes or self._cluster.data_nodes,
            *self._options.flags(),
        ]

    def _program(self, name: str, failpoint: Path | None) -> list[str]:
        """The command in front of ddq's arguments, for the process of this name."""
        if arguments := self._options.python(name, failpoint):
            return [sys.executable, *arguments]
        return [*self.program] or [str(Path(sys.executable).parent / "ddq")]

    def _launcher(self, name: str, ip: str) -> Launcher:  # noqa: ARG002
        """What starts the process of this name and address."""
        return launch

    @property
    def apis(self) -> Sequence[DdqProcess]:
        """Those of ``ddq serve``."""
        return self._apis

    @property
    def schedulers(self) -> Sequence[DdqProcess]:
        """Those of ``ddq scheduler``."""
        return self._schedulers

    @property
    def addresses(self) -> Sequence[str]:
        """Where the APIs listen, in their order."""
        return [f"{api.ip}:{API_PORT}" for api in self._apis]

    @property
    def reached_addresses(self) -> Sequence[str]:
        """Where clients reach the APIs: through proxies where there are any."""
        return [
            self._maps.get(f"client-{api.name}", {}).get(address, address)
            for api, address in zip(self._apis, self.addresses, strict=True)
        ]

    @property
    def client_env(self) -> Mapping[str, str]:
        """Return the variables of a client's process."""
        folder = self._options.credentials
        return {**self._options.env, **(client_env(folder) if folder else {})}

    @property
    def access(self) -> Access:
        """Return the TLS settings and token of a client."""
        return Access.from_environment(self.client_env)

    def _client(self, address: str) -> Client:
        return Client(address, access=self.access)

    @asynccontextmanager
    async def connect(self, *, failover: bool = True) -> AsyncIterator[list[Client]]:
        """One client per API; see ``System.connect``."""
        found = list(self.reached_addresses)
        orders = [found[n:] + found[:n] if failover else [found[n]] for n in range(len(found))]
        async with AsyncExitStack() as stack:
            yield [
                await stack.enter_async_context(self._client(f"ipv4:{','.join(order)}"))
                for order in orders
            ]

    @property
    def targets(self) -> Mapping[str, FindTarget]:
        """By target; of the APIs and schedulers one that is up, so that each fault has one."""
        return {
            "api": self._api,
            "scheduler": self._scheduler,
            "scheduler-leader": self.leader,
            **{each.name: partial(_itself, each) for each in (*self._apis, *self._schedulers)},
        }

    async def _api(self) -> DdqProcess:
        up = (api for api in self._apis if api.alive() and not api.paused())
        return next(up, self._apis[0])

    async def _scheduler(self) -> DdqProcess:
        up = [one for one in self._schedulers if one.alive() and not one.paused()]
        return up[-1] if up else self._schedulers[-1]

    async def start(self) -> None:
        """Returns when every API serves and every scheduler schedules."""
        self.folder.mkdir(parents=True, exist_ok=True)
        if self._options.credentials:
            hosts = {each.rpartition(":")[0] for each in (*self.addresses, *self.reached_addresses)}
            write_credentials(self._options.credentials, hosts)
        starting = [*self._apis, *self._schedulers]
        try:
            # All at once: containers take their time, most of it waiting.
            restarts = [process.restart() for process in starting]
            for failed in await asyncio.gather(*restarts, return_exceptions=True):
                if failed is not None:
                    raise failed
            await self.wait_until_serving(_START_TIMEOUT_S)
            for one in starting:
                await _wait_until_ready(one)
            self._started = True
        except BaseException:
            await self.stop()
            raise

    async def stop(self) -> None:
        """Ends every process; may be called at any time, and twice."""
        for process in (*self._apis, *self._schedulers):
            await process.kill()

    @property
    def process_names(self) -> tuple[list[str], list[str]]:
        """Return the names of the servers, and of the schedulers."""
        return [each.name for each in self._apis], [each.name for each in self._schedulers]

    async def restart_gracefully(self, name: str) -> None:
        """Stop a process with SIGTERM, and start it with the store's current addresses.

        G6 assumes a running scheduler, so a temporary one stands in for the only scheduler.
        """
        (process,) = (each for each in (*self._apis, *self._schedulers) if each.name == name)
        async with AsyncExitStack() as stack:
            if self._schedulers == [process]:
                stand_in = self._process(_STAND_IN, _FIRST_SCHEDULER + 1)
                stack.push_async_callback(stand_in.terminate)
                await stand_in.restart()
                await _wait_until_ready(stand_in)
            await process.terminate()
            process.command = self._command(name, process.ip, process.failpoint)
            await process.restart()
            await _wait_until_ready(process)

    async def run_command(self, *words: str) -> str:
        """Run ``ddq WORDS`` on this machine and return its output; see ``Operated``."""
        flags = self._store_flags() if words[0] == "store" else []
        program = ProcessSystem._program(self, "operator", None)
        return await run_command(program, words, flags, self.folder)

    async def check_store(self) -> None:
        """Repeat ``ddq store check`` until it passes; ClusterError on timeout."""
        if self._options.store_check:
            await eventually(
                lambda: self.run_command("store", "check"),
                _CHECK_TIMEOUT_S,
                "the store did not pass its check",
                error=ClusterError,
                ignoring=(ClusterError,),
                poll_s=1.0,
            )

    async def accept_rollback(self) -> None:
        """``ddq store accept-rollback``."""
        await self.run_command("store", "accept-rollback", "--yes")

    async def wait_until_serving(self, timeout_s: float = 30.0) -> None:
        """Waits until every API says that it serves; ClusterError if one does not in time."""
        for api, address in zip(self._apis, self.addresses, strict=True):

            async def serves(address: str = address, api: DdqProcess = api) -> bool:
                if not self._started and api.ended_count >= _FAILED_STARTS:
                    raise ClusterError(f"{api.name} does not start: {api.last_words()}")
                return await _serves(self._client(address))

            problem = f"{api.name} does not serve (see {api.log})"
            await eventually(serves, timeout_s, problem, error=ClusterError)

    async def observe(self) -> Sequence[Observation]:
        """What each scheduler's metrics say now."""
        found = await asyncio.gather(*map(self._metrics, self._schedulers))
        return [
            Observation(
                process.name,
                metrics.get(_SHARDS_LED, 0.0),
                {name: metrics[key] for key, name in _COUNTERS.items() if key in metrics},
            )
            for process, metrics in zip(self._schedulers, found, strict=True)
        ]

    async def leaderships(self) -> Mapping[str, Leaderships]:
        """Return the counts of each scheduler that responds, by its name."""
        found = await asyncio.gather(*map(self._metrics, self._schedulers))
        return {
            process.name: Leaderships(metrics.get(_SHARDS_LED, 0.0), metrics.get(_DEPOSED, 0.0))
            for process, metrics in zip(self._schedulers, found, strict=True)
            if metrics
        }

    async def rollback_errors(self) -> Mapping[str, float]:
        """Return the count of ROLLBACK_DETECTED of each server that responds."""
        found = await asyncio.gather(*(_samples(api, _STORE_ERRORS) for api in self._apis))
        return {
            api.name: sum(s.value for s in samples if RollbackDetected.reason in s.labels.values())
            for api, samples in zip(self._apis, found, strict=True)
            if samples
        }

    async def _metrics(self, process: DdqProcess) -> Mapping[str, float]:
        """The observed metrics of a process, summed over labels; empty if it does not answer."""
        sums: dict[str, float] = {}
        for sample in await _samples(process, _OBSERVED):
            sums[sample.name] = sums.get(sample.name, 0.0) + sample.value
        return sums

    async def leader(self) -> DdqProcess:
        """The scheduler that leads most shards; ClusterError if none leads any for seconds.

        Between two leaders no scheduler leads, and on a busy machine none may answer in time.
        """

        async def leading() -> DdqProcess | None:
            led = [one.shards_led for one in await self.observe()]
            return self._schedulers[led.index(max(led))] if any(led) else None

        problem = "no scheduler leads a shard"
        found = await eventually(leading, _LEADER_TIMEOUT_S, problem, error=ClusterError)
        assert found is not None
        return found

    def shard_key(self, topic: str, shard: int = 0) -> str:
        """The control key of the shard."""
        return ShardId(topic, shard).key("control")

    async def stored_ids(self, topic: str) -> set[str]:
        """Ids of the payloads that the surviving master holds."""
        key = ShardId(topic, 0).key("payloads")
        if isinstance(self._cluster, ShardedCluster):
            master = await self._cluster.owner(self._cluster.slot_of(key))
        else:
            master = await self._cluster.wait_for_master()
        reply = await self._cluster.command(master, "HKEYS", key, timeout_s=_READ_TIMEOUT_S)
        return {
            unpack_id(as_text(word).encode(errors="surrogateescape")) for word in as_list(reply)
        }

    async def differing_keys(self, shards: Mapping[str, int]) -> list[str]:
        """Keys of these topics that some node of the store holds in another form."""
        found = []
        for shard in (ShardId(topic, n) for topic, count in shards.items() for n in range(count)):
            if isinstance(self._cluster, ShardedCluster):
                slot = self._cluster.slot_of(shard.key("control"))
                master = await self._cluster.owner(slot)
            else:
                master = await self._cluster.wait_for_master()
            nodes = self._cluster.group(master)
            found += await differing_keys(
                nodes, shard.keys, _EQUAL_TIMEOUT_S, self._cluster.password
            )
        return found

    async def write_journal(self, path: Path, shards: Mapping[str, int]) -> Mapping[str, list[int]]:
        """The journals of these topics, from the surviving masters."""
        async with open_store(self._cluster) as store:
            return await write_journal(path, store, shards)


async def _itself(process: DdqProcess) -> DdqProcess:
    return process


async def _samples(process: DdqProcess, query: str) -> list[Sample]:
    """Return the metrics that the query names; none if the process does not respond."""
    if not process.alive() or process.paused():
        return []
    try:
        text = (await ask_http(process.ip, METRICS_PORT, f"/metrics?{query}")).body
    except OSError:
        return []
    return [sample for family in text_string_to_metric_families(text) for sample in family.samples]


async def _wait_until_ready(process: DdqProcess) -> None:
    problem = f"{process.name} is not ready (see {process.log})"
    await eventually(process.ready, _START_TIMEOUT_S, problem, error=ClusterError)


async def _serves(client: Client) -> bool:
    async with client:
        try:
            return await client.check_health(timeout_s=1.0)
        except DdqError:
            return False
