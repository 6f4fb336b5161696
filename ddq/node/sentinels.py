"""Queries and reconfigures the Sentinels. Each request uses a new connection."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, cast

import redis.asyncio
import redis.exceptions
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from ddq.node.causes import describe
from ddq.node.decision import SentinelAnswer
from ddq.node.local.tls import Identity
from ddq.node.promotion import exclusion
from ddq.store.topology.election import QUESTION_COMMAND, QUESTION_EPOCH, QUESTION_NAME, read_vote

_KEPT_SETTINGS = ("down-after-milliseconds", "failover-timeout", "parallel-syncs")
_SCRIPTS = ("notification-script", "client-reconfig-script")
# Changes get a longer timeout, because a Sentinel writes its file to disk after each change.
_CHANGE_TIMEOUT_S = 10.0
_FAILURES = (OSError, redis.exceptions.RedisError)


@dataclass(frozen=True, slots=True)
class Sentinels:
    """The Sentinels' addresses and credentials, with methods to query them.

    Attributes:
        addresses: the (host, port) of every Sentinel, including those that are down.
        master_name: the name under which they monitor the master.
        timeout_s: the timeout for one Sentinel's response.
        tls: whether they use TLS. ``ca_file`` is trusted in addition to the system's CAs.
        identity: the client certificate, for Sentinels that require it.
    """

    addresses: Sequence[tuple[str, int]]
    master_name: str
    username: str | None = None
    password: str | None = field(default=None, repr=False)
    tls: bool = False
    ca_file: str | None = None
    timeout_s: float = 1.0
    identity: Identity | None = None
    # Clients are cached, because a new TLS client takes about 50 ms to load the system's
    # certificates.
    _clients: dict[tuple[str, int], redis.asyncio.Redis] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )

    async def views(self, *, detailed: bool = False) -> tuple[list[SentinelAnswer], list[str]]:
        """Return the Sentinels' responses, and an error text for each Sentinel that gave none.

        Args:
            detailed: also query each Sentinel's replicas and quorum.
        """
        answers = await asyncio.gather(
            *(self._view(*address, detailed=detailed) for address in self.addresses)
        )
        views = [answer for answer in answers if isinstance(answer, SentinelAnswer)]
        return views, [answer for answer in answers if isinstance(answer, str)]

    async def replicas(self) -> set[str] | None:
        """Return the ip:port of every replica known to a Sentinel; None unless most respond."""
        views, _ = await self.views(detailed=True)
        if len(views) <= len(self.addresses) // 2:
            return None
        return {replica for view in views for replica in view.replicas or ()}

    async def monitor(
        self, master: str, password: str | None, renamed: Mapping[str, str]
    ) -> str | None:
        """Make every reachable Sentinel monitor this master, keeping its quorum and timeouts.

        Args:
            password, renamed: the master's password and renamed commands. They must be set again,
            because a Sentinel does not reveal them and discards them along with the old master.

        Returns:
            The reason why a Sentinel could not be reconfigured, or None.
        """
        answers = await asyncio.gather(*(self._state(*address) for address in self.addresses))
        states = {at: state for at, state in zip(self.addresses, answers, strict=True) if state}
        if script := next((n for n in _SCRIPTS for each in states.values() if n in each), None):
            return f"they would lose their {script}"
        settings = ["auth-pass", password] if password else []
        settings += [word for pair in renamed.items() for word in ("rename-command", *pair)]
        problems = await asyncio.gather(
            *(self._monitor(*at, master, state, settings) for at, state in states.items())
        )
        return next(filter(None, problems), None)

    async def see_replicas(self, count: int) -> bool:
        """Return whether every reachable Sentinel is connected to at least ``count`` replicas."""
        for address in self.addresses:
            with contextlib.suppress(*_FAILURES):
                async with self._client(*address) as client, asyncio.timeout(self.timeout_s):
                    states = cast("list[Any]", await client.sentinel_slaves(self.master_name))
                if sum(state["flags"] == "slave" for state in states) < count:
                    return False
        return True

    async def have_newer_vote(self) -> bool:
        """Return whether a Sentinel has voted in an election newer than the current master's."""
        for address in self.addresses:
            if (state := await self._state(*address)) is None:
                continue
            words = (QUESTION_COMMAND, state["ip"], state["port"], QUESTION_EPOCH, QUESTION_NAME)
            with contextlib.suppress(*_FAILURES):
                async with self._client(*address) as client, asyncio.timeout(self.timeout_s):
                    _, epoch = read_vote(await client.execute_command("SENTINEL", *words))  # type: ignore[no-untyped-call]
                if epoch > int(state["config-epoch"]):
                    return True
        return False

    async def fail_over(self) -> bool:
        """Ask the first reachable Sentinel for a failover. Return False if none can start yet.

        Raises:
            redis.exceptions.NoPermissionError: the user is not allowed to start a failover.
        """
        for address in self.addresses:
            if await self._state(*address) is None:
                continue
            try:
                async with self._client(*address) as client, asyncio.timeout(_CHANGE_TIMEOUT_S):
                    await client.execute_command("SENTINEL", "FAILOVER", self.master_name)  # type: ignore[no-untyped-call]
            except redis.exceptions.NoPermissionError:
                raise
            except redis.exceptions.ResponseError:
                return False
            return True
        return False

    async def _state(self, host: str, port: int) -> dict[str, Any] | None:
        try:
            async with self._client(host, port) as client, asyncio.timeout(self.timeout_s):
                return cast("dict[str, Any]", await client.sentinel_master(self.master_name))
        except _FAILURES:
            return None

    async def _monitor(
        self, host: str, port: int, master: str, state: dict[str, Any], settings: Sequence[str]
    ) -> str | None:
        name, (ip, _, master_port) = self.master_name, master.rpartition(":")
        kept = [word for setting in _KEPT_SETTINGS for word in (setting, state[setting])]
        try:
            async with self._client(host, port) as client, asyncio.timeout(_CHANGE_TIMEOUT_S):
                # Send all commands at once, so that a crash of this process cannot leave a Sentinel
                # without a master.
                pipeline = client.pipeline(transaction=False)
                pipeline.execute_command("SENTINEL", "REMOVE", name)
                pipeline.execute_command(
                    "SENTINEL", "MONITOR", name, ip, master_port, state["quorum"]
                )
                pipeline.execute_command("SENTINEL", "SET", name, *kept, *settings)
                replies = await pipeline.execute(raise_on_error=False)
        except _FAILURES as error:
            return self._failure(host, port, error)
        # Build the message here: the error that redis-py raises quotes the command, including the
        # password.
        errors = (f"{host}:{port} says: {each}" for each in replies if isinstance(each, Exception))
        return next(errors, None)

    @contextlib.asynccontextmanager
    async def _client(self, host: str, port: int) -> AsyncIterator[redis.asyncio.Redis]:
        client = self._clients.pop((host, port), None) or self._new_client(host, port)
        try:
            yield client
        finally:
            await client.aclose()
            self._clients[host, port] = client

    def _new_client(self, host: str, port: int) -> redis.asyncio.Redis:
        return redis.asyncio.Redis(
            host=host,
            port=port,
            username=self.username,
            password=self.password,
            ssl=self.tls,
            ssl_ca_certs=self.ca_file,
            protocol=2,
            retry=Retry(NoBackoff(), 0),
            **(self.identity.redis_options() if self.tls and self.identity else {}),
        )

    async def _view(self, host: str, port: int, *, detailed: bool) -> SentinelAnswer | str:
        try:
            async with self._client(host, port) as client, asyncio.timeout(self.timeout_s):
                state = cast("dict[str, Any]", await client.sentinel_master(self.master_name))
                view = SentinelAnswer(
                    master=f"{state['ip']}:{state['port']}",
                    replicas_count=int(state["num-slaves"]),
                    config_epoch=int(state["config-epoch"]),
                    master_is_replica=state.get("role-reported") == "slave",
                )
                return await self._with_details(client, view, state) if detailed else view
        except _FAILURES as error:
            return self._failure(host, port, error)

    def _failure(self, host: str, port: int, error: Exception) -> str:
        failure = f"{host}:{port} {describe(error, tls=self.tls)}"
        if isinstance(error, redis.exceptions.AuthenticationError):
            return f"{failure}; check DDQ_NODE_SENTINEL_PASSWORD and --sentinel-username"
        return f"{failure}; check --master-name" if "No such master" in failure else failure

    async def _with_details(
        self, client: redis.asyncio.Redis, view: SentinelAnswer, master: Mapping[str, Any]
    ) -> SentinelAnswer:
        states = cast("list[Any]", await client.sentinel_slaves(self.master_name))
        replicas = {f"{each['ip']}:{each['port']}": exclusion(master, each) for each in states}
        excluded = {node: why for node, why in replicas.items() if why}
        view = replace(view, replicas=frozenset(replicas), excluded=excluded)
        try:
            await client.execute_command("SENTINEL", "CKQUORUM", self.master_name)  # type: ignore[no-untyped-call]
        except redis.exceptions.ResponseError as error:
            return replace(view, has_quorum="NOQUORUM" not in str(error))
        return view
