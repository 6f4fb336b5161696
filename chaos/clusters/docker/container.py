"""One program in a container, as a ``Child``: signals reach it, and its end is seen at once."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import threading
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from pathlib import Path
from signal import Signals
from typing import Any

import docker.errors

from chaos.clusters import ClusterError
from chaos.clusters.docker.engine import IMAGE, Engine
from chaos.clusters.process.launch import Child

# In place of the shell, so that the program is what gets the signals.
_INTO_LOG = 'exec "$@" >>"$0" 2>&1'
_SIGNAL_GRANDCHILDREN = """
children() { grep -lsx "PPid:.$1" /proc/[0-9]*/status | cut -d/ -f3; }
kill -"$1" $(for child in $(children 1); do children "$child"; done)
"""


class ContainerChild(Child):
    """A program that runs in a container; made by ``launch_container``.

    Every signal goes through the engine. The PID that the engine reports may belong to another
    user, or, where the engine runs in a virtual machine, to an unrelated process of this one.
    """

    def __init__(self, engine: Engine, container: Any, pid: int, log: Path) -> None:
        self._engine = engine
        self._container = container
        self._pid = pid
        self.log = log
        self._stopped = False
        self._status: int | None = None
        self._ended = asyncio.Event()
        self._sending, self._inside = threading.Lock(), threading.Lock()
        # Not in the engine's pool: it blocks for as long as the container runs.
        loop = asyncio.get_running_loop()
        threading.Thread(target=self._watch, args=(loop,), daemon=True).start()

    def _watch(self, loop: asyncio.AbstractEventLoop) -> None:
        # Without a status, ``wait`` reports the failure.
        with contextlib.suppress(OSError):
            self._status = int(self._container.wait()["StatusCode"])
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(self._ended.set)

    @property
    def pid(self) -> int:
        """Return the PID on the engine's machine; it must not be signalled."""
        return self._pid

    @property
    def alive(self) -> bool:
        return not self._ended.is_set()

    @property
    def stopped(self) -> bool:
        """Return whether the engine has delivered SIGSTOP, and no SIGCONT since."""
        return self.alive and self._stopped

    def signal(self, number: Signals) -> None:
        """Send a signal and block until the engine has delivered it, unless the program is gone."""
        with self._sending:
            try:
                if self.alive:
                    self._container.kill(number.name)
            except docker.errors.APIError as error:
                if error.status_code not in {HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT}:
                    raise
            if number in {signal.SIGSTOP, signal.SIGCONT}:
                self._stopped = number == signal.SIGSTOP

    async def send(self, number: Signals) -> None:
        """Send a signal without blocking the event loop."""
        if self.alive:
            await self._engine.call(self.signal, number)

    async def signal_grandchildren(self, number: Signals) -> bool:
        """Send the signal from inside the container; the engine reaches only the first process."""
        return self.alive and await self._engine.call(self._signal_inside, number)

    def _signal_inside(self, number: Signals) -> bool:
        command = ["sh", "-c", _SIGNAL_GRANDCHILDREN, "sh", number.name.removeprefix("SIG")]
        with self._inside:
            try:
                return bool(self._container.exec_run(command).exit_code == 0)
            except docker.errors.APIError as error:
                if error.status_code not in {HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT}:
                    raise
                return False

    async def kill(self) -> None:
        """SIGKILL, and waits until it is gone."""
        await self.send(signal.SIGKILL)
        await self._ended.wait()

    async def wait(self) -> int:
        """Waits until it ends; returns its exit status."""
        await self._ended.wait()
        if self._status is None:
            raise ClusterError(f"the container engine lost track of {self._container.name}")
        return self._status

    async def remove(self) -> None:
        """Removes the container of a program that has ended."""
        await self._engine.call(self._container.remove, force=True, v=True)


async def launch_container(
    engine: Engine,
    name: str,
    command: Sequence[str],
    *,
    folder: Path,
    log: Path,
    env: Mapping[str, str] | None = None,
    volumes: Sequence[str] = (),
    image: str = IMAGE,
    **options: Any,
) -> ContainerChild:
    """Starts a program in a container of its own; its output is appended to ``log``.

    Args:
        folder: of the run; there under the same path.
        volumes: further ones, as SOURCE:PATH.
        options: of the engine's library, as ``network_mode``.

    Raises:
        ClusterError: the engine refuses.
    """
    # The user of the harness reads, and removes, what the program writes.
    options.setdefault("user", f"{os.getuid()}:{os.getgid()}")
    # Callers read the log at once, perhaps before the container's shell has opened it.
    await asyncio.to_thread(log.touch)
    container = await engine.call(
        engine.client.containers.create,
        image,
        ["sh", "-c", _INTO_LOG, str(log), *command],
        entrypoint=[],
        name=name,
        environment=dict(env or {}),
        labels=engine.labels,
        working_dir=str(folder),
        volumes=[f"{folder}:{folder}", *volumes],
        **options,
    )
    await engine.call(container.start)
    await engine.call(container.reload)
    return ContainerChild(engine, container, int(container.attrs["State"]["Pid"]), log)


def at(engine: Engine, network: str, ip: str) -> dict[str, Any]:
    """Options that give a container a fixed address."""
    endpoint = engine.client.api.create_endpoint_config(ipv4_address=ip)
    return {"network": network, "networking_config": {network: endpoint}}
