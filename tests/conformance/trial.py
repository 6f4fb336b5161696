"""Sets up one situation for one client: a topic, a token, a proxy and the client's drivers."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import ssl
import zlib
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any, TypeVar

from chaos.application.driver_process import DriverCommand, DriverProcess
from chaos.application.run import START_TIMEOUT_S
from chaos.eventually import NotYetError, eventually
from chaos.history.application import End, Enqueue, Output, Result, Signalled, Start
from ddq.client import Client, RetryPolicy, Task, TaskState, TopicSettings
from ddq.errors import TaskNotFound
from tests.conformance.drivers import Driver, environment
from tests.conformance.proxy import Proxy
from tests.conformance.relay import Relay, relay_to
from tests.conformance.server import PATIENCE_S, Server

LineT = TypeVar("LineT", Start, End, Result)

SLOTS = 10
FOREVER_S = 3_600
LATER_MS = 3_600_000
ONCE = RetryPolicy(max_attempts=1)
SHORT_LEASE = timedelta(seconds=9)
LONG_LEASE = timedelta(minutes=5)
"""Outlasts a situation, so that no expiry makes up for a request that the client did not retry."""


class NonconformingError(Exception):
    """The client did not behave as the situation requires."""


class UnplayableError(Exception):
    """The driver lacks a feature that the situation needs."""


def require(condition: object, otherwise: str) -> None:
    if not condition:
        raise NonconformingError(otherwise)


def payload(sleep_s: float = 0, failures: int = 0, **orders: str | int) -> str:
    sleep_ms = round(sleep_s * 1_000)
    return json.dumps({"failures": failures, "sleep_ms": sleep_ms, "text": "é", **orders})


class Trial:
    """The steps of which situations are made. A step that waits raises NonconformingError.

    Args:
        folder: for the drivers' logs; its name is the topic.
        starts: limits how many processes start at once, which would starve running leases.

    Attributes:
        env: further variables for the drivers that start from now on.
    """

    def __init__(
        self, driver: Driver, server: Server, folder: Path, starts: asyncio.Semaphore
    ) -> None:
        self.server = server
        self.topic = folder.name
        self.patience_s = self.recovery_limit_s = PATIENCE_S
        self.env: dict[str, str] = {}
        self._driver = driver
        self.folder = folder
        self._starts = starts
        self._lines: list[Output | Signalled] = []
        self._drivers: list[DriverProcess] = []
        self._relay: Relay | None = None
        self._stack = contextlib.AsyncExitStack()

    async def __aenter__(self) -> Trial:
        self.folder.mkdir(parents=True)
        self.proxy = await self.add_proxy()
        return self

    async def __aexit__(self, *_: object) -> None:
        (self.folder / "lines.txt").write_text("".join(f"{line}\n" for line in self._lines))
        await self._stack.aclose()

    @property
    def admin(self) -> Client:
        return self.server.client

    def needs(self, feature: str) -> None:
        if feature not in self._driver.features:
            raise UnplayableError(f"the driver does not declare the feature `{feature}`")

    def use_prefetch(self) -> None:
        self.needs("prefetch")
        self.env["PREFETCH"] = "1"

    async def add_proxy(
        self, host: str = "127.0.0.1", port: int = 0, tls: ssl.SSLContext | None = None
    ) -> Proxy:
        proxy = Proxy(lambda: (self._relay or self.server.dev).address)
        await proxy.start(host, port, tls)
        self._stack.callback(proxy.close)
        return proxy

    async def use_relay(self) -> Relay:
        """Put a relay between the proxy and the server. Call this before a driver starts."""
        self._relay = await self._stack.enter_async_context(relay_to(self.server.dev.address))
        return self._relay

    async def use_own_server(self) -> None:
        async with self._starts:
            server = Server(self.folder / "server")
            self.server = await self._stack.enter_async_context(server.running())

    async def set_up(self, lease: timedelta = LONG_LEASE, **settings: Any) -> None:
        """Create the topic and the drivers' token."""
        own = TopicSettings(default_lease_duration=lease, **settings)
        await self.admin.create_topic(self.topic, settings=own)
        await self.issue_token()

    async def issue_token(self) -> None:
        """Create a token, and move it into the drivers' token file."""
        self.token = self.server.tokens.token("*:all")
        await self.server.until_token(self.token, works=True)
        (new := self.folder / "token.new").write_text(f"{self.token}\n")
        new.replace(self.folder / "token")

    async def start(self, role: str, *, may_exit: bool = False) -> DriverProcess:
        env = environment(self.proxy.address, self.folder / "token", self.topic) | self.env
        command = DriverCommand(role, [*self._driver.command, role], env)
        driver = DriverProcess(command, self.folder, self._lines.append)
        if not may_exit:
            self._drivers.append(driver)
        self._stack.push_async_callback(driver.kill)
        async with self._starts:
            await driver.restart()
            late = f"the {role} was not ready"
            await self.until(lambda: driver.ready or driver.problem, late, START_TIMEOUT_S)
        return driver

    def expect_exit(self, driver: DriverProcess) -> None:
        """From now on, an exit of this driver does not fail the situation."""
        self._drivers.remove(driver)

    async def exit_status(self, driver: DriverProcess) -> int:
        await self.until(lambda: driver.problem, f"the {driver.name} did not exit")
        if not (found := re.search(r"exited with status (-?\d+):", driver.problem)):
            raise NonconformingError(driver.problem)
        return int(found[1])

    async def until(
        self, condition: Callable[[], Any], otherwise: str, limit_s: float | None = None
    ) -> Any:
        def checked() -> Any:
            for driver in self._drivers:
                require(not driver.problem, driver.problem)
            return condition()

        limit_s = limit_s or self.patience_s
        return await eventually(checked, limit_s, otherwise, error=NonconformingError, poll_s=0.25)

    async def add(
        self,
        task_id: str,
        *,
        retry_policy: RetryPolicy | None = None,
        expire_after: timedelta | None = None,
        **orders: Any,
    ) -> None:
        """Enqueue a task without the client under test; ``orders`` are those of payload()."""
        await self.admin.enqueue(
            self.topic,
            payload(**orders).encode(),
            task_id=task_id,
            retry_policy=retry_policy,
            expire_after=expire_after,
        )

    def enqueue(self, task_id: str, text: str = payload(), **fields: Any) -> Enqueue:
        """Return a request for the producer."""
        fields = {"delay_ms": 0} | fields
        return Enqueue(task_id, crc=zlib.crc32(text.encode()), payload=text, **fields)

    def lines(self, kind: type[LineT], task_id: str = "") -> list[LineT]:
        return [e for e in self._lines if isinstance(e, kind) and task_id in {"", e.id}]

    async def line(self, kind: type[LineT], task_id: str, number: int = 1) -> LineT:
        missing = f"the driver wrote no `{kind.__name__.lower()}` for {task_id}"
        await self.until(lambda: len(self.lines(kind, task_id)) >= number, missing)
        return self.lines(kind, task_id)[number - 1]

    async def outcome(
        self, kind: type[End | Result], task_id: str, wanted: str, number: int = 1
    ) -> None:
        line = await self.line(kind, task_id, number)
        require(line.outcome == wanted, f"the outcome for {task_id} must be {wanted}: {line}")

    async def reaches(self, task_id: str, *states: TaskState) -> Task:
        async def task() -> Task:
            try:
                found = await self.admin.get_task(self.topic, task_id)
            except TaskNotFound:
                raise NotYetError("it does not exist") from None
            if found.state not in states:
                raise NotYetError(f"it is {found.state.name}")
            return found

        names = " or ".join(state.name for state in states)
        return await self.until(task, f"{task_id} did not become {names}")

    async def is_released(self, task_id: str) -> None:
        task = await self.reaches(task_id, TaskState.READY)
        require(task.attempt == 0, f"{task_id} lost an attempt")

    async def succeeds(self, task_id: str, attempt: int = 1) -> None:
        """Require that the task is acked, and has run once per attempt."""
        task = await self.reaches(task_id, TaskState.SUCCEEDED)
        await self.outcome(End, task_id, "ok", attempt)
        runs = len(self.lines(Start, task_id))
        require(
            task.attempt == runs == attempt,
            f"{task_id} took {task.attempt} attempts and {runs} runs instead of {attempt}",
        )
