"""Runs one driver as a subprocess that speaks JSON lines; see chaos/history/application.py."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from chaos.clusters import ClusterError
from chaos.clusters.process.launch import Child
from chaos.eventually import eventually
from chaos.history.application import End, Output, Ready, Request, Signalled, Start
from chaos.log_notes import note_exit
from ddq.base.child import launched

_STOP_TIMEOUT_S = 30.0
_LINE_MAX_BYTES = 16 * 1024 * 1024
_DECODER: msgspec.json.Decoder[Output] = msgspec.json.Decoder(Output)


@dataclass(frozen=True, slots=True)
class DriverCommand:
    """How to start a driver: the path of a program with its arguments, and extra variables."""

    name: str
    argv: Sequence[str]
    env: Mapping[str, str] = field(default_factory=dict)


class DriverProcess:
    """A driver's process, which is also a ``Target`` of faults.

    Attributes:
        ready: whether the driver has written ``ready`` since its last start or SIGTERM.
        running: the start time of each handler in progress, by task id.
        problem: why the driver's output cannot be trusted: it crashed, or wrote a malformed line.
    """

    def __init__(
        self, command: DriverCommand, folder: Path, receive: Callable[[Output | Signalled], None]
    ) -> None:
        self.name = command.name
        self.ready = False
        self.running: dict[str, float] = {}
        self.problem = ""
        self._command = command
        self._log = folder / f"{command.name}.log"
        self._receive = receive
        self._child: Child | None = None
        self._stdin: asyncio.StreamWriter | None = None
        self._reader: asyncio.Task[None] | None = None

    async def restart(self) -> None:
        """Start the driver, without waiting until it is ready."""
        with self._log.open("ab") as log:
            process = await asyncio.create_subprocess_exec(
                *launched(self._command.argv),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                env={**os.environ, **self._command.env},
                limit=_LINE_MAX_BYTES,
            )
        assert process.stdout is not None
        self._child, self._stdin = Child(process, self._log), process.stdin
        self._reader = asyncio.create_task(self._read(self._child, process.stdout))

    async def _read(self, child: Child, stdout: asyncio.StreamReader) -> None:
        # A kill may cut the last line short.
        while (line := await stdout.readline()).endswith(b"\n"):
            try:
                event = _DECODER.decode(line)
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                self._fail(f"wrote the malformed line {line[:200]!r}: {error}")
                continue
            event.process, event.at_ms = self.name, event.at_ms or time.time() * 1_000
            match event:
                case Ready():
                    self.ready = True
                case Start():
                    self.running[event.id] = event.at_ms
                case End():
                    self.running.pop(event.id, None)
            self._receive(event)
        status = await child.wait()
        self.ready, self.running = False, {}
        if child is self._child:
            self._fail(f"exited with status {status}: {child.last_words()}")
            note_exit(self._log, status)

    def _fail(self, what: str) -> None:
        self.problem = self.problem or f"the driver {self.name} {what}"

    def send(self, request: Request) -> None:
        """Write a request to the driver, unless the driver has exited."""
        if self._stdin is not None and not self._stdin.is_closing():
            self._stdin.write(msgspec.json.encode(request) + b"\n")

    def terminate(self) -> None:
        """Send SIGTERM; the driver stops its workers, starts new ones, and is ready again."""
        if self._child is not None and self.ready:
            self.ready = False
            self._receive(Signalled("SIGTERM", at_ms=time.time() * 1_000, process=self.name))
            self._child.signal(signal.SIGTERM)

    async def kill(self) -> None:
        """Send SIGKILL, and read the rest of the driver's output."""
        child, self._child = self._child, None
        if child is not None and self._reader is not None:
            killed = Signalled("SIGKILL", at_ms=time.time() * 1_000, process=self.name)
            if child.alive or not self._reader.done():
                # Kill the whole group: the driver's children would keep working, and keep its
                # stdout open.
                try:
                    os.killpg(child.pid, signal.SIGKILL)
                except ProcessLookupError:  # The driver has not created its group yet.
                    await child.kill()
            await self._reader
            self._receive(killed)

    async def pause(self) -> None:
        """Send SIGSTOP, and wait until the driver has stopped."""
        if self._child is not None:
            self._child.signal(signal.SIGSTOP)
        await eventually(
            lambda: self.paused() or not self.alive(),
            _STOP_TIMEOUT_S,
            f"{self.name} did not stop on SIGSTOP",
            error=ClusterError,
        )

    async def resume(self) -> None:
        """Send SIGCONT."""
        if self._child is not None:
            self._child.signal(signal.SIGCONT)

    def alive(self) -> bool:
        """Return whether the driver's process exists."""
        return self._child is not None and self._child.alive

    def paused(self) -> bool:
        """Return whether the driver's process is stopped."""
        return self._child is not None and self._child.stopped
