"""One of several processes, as its parent sees it."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import signal
import socket
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ddq.base.child import launched, send_signal

log = logging.getLogger(__name__)

LAST_LINES_S = 1.0
"""How long a connection is read after the exit. A fork of the process may keep it open."""

LINE_MAX_BYTES = 64 * 1024 * 1024

Sample = tuple[str, Mapping[str, str], float]


@dataclass(frozen=True, slots=True)
class Family:
    """A metric and its samples.

    Attributes:
        kind: counter, gauge or histogram.
        samples: name, labels and value of each.
    """

    name: str
    kind: str
    doc: str
    samples: Sequence[Sample]


Snapshot = Sequence[Family]
"""The metrics of one process at one moment."""


class Child:
    """A process that was started.

    Attributes:
        number: of the place that it fills, from 1.
        info: what it said when it was ready; None until then.
        settled: set when it is ready, or has ended before.
        figures: the metrics that it sent last.
        report: the latest value of each fact that it has reported for the supervisor's Policy.
        on_request: is called with each request that the process sends to that Policy.
    """

    def __init__(
        self,
        number: int,
        process: asyncio.subprocess.Process,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        self.number = number
        self.info: dict[str, Any] | None = None
        self.settled = asyncio.Event()
        self.figures: Snapshot = ()
        self.reasons: Mapping[str, str] = {}
        self.report: dict[str, Any] = {}
        self.on_request: Callable[[dict[str, Any]], None] = lambda _: None
        self.ready_s = 0.0
        self._process = process
        self._writer = writer
        self._shown = asyncio.Event()
        self._reading = asyncio.create_task(self._read(reader), name=f"ddq process {number}")
        self._exiting = asyncio.create_task(self._wait(), name=f"ddq exit of process {number}")

    @classmethod
    async def start(
        cls,
        command: Sequence[str],
        number: int,
        options: bytes,
        *,
        dies_with_parent: bool = False,
        descriptors: Sequence[int] = (),
    ) -> Child:
        """Starts a process; it is given its number and the descriptor of its connection.

        Args:
            options: its standard input. They are not on its command line, which every user of the
                machine can read: the store's password may be among them.
            dies_with_parent: Linux kills the process when the calling thread exits, so call this
                in the main thread. Elsewhere it stops gracefully once its connection closes.
            descriptors: further open files that the process inherits.
        """
        dies_with_parent = dies_with_parent and sys.platform == "linux"
        if dies_with_parent:
            command = launched(command)
        ours, theirs = socket.socketpair()
        with theirs:
            try:
                process = await asyncio.create_subprocess_exec(
                    *command, str(number), str(theirs.fileno()),
                    stdin=asyncio.subprocess.PIPE,
                    pass_fds=(theirs.fileno(), *descriptors),
                    # Ctrl-C is for the parent, which passes it on: it would count twice.
                    # The launcher starts a session by itself.
                    start_new_session=not dies_with_parent,
                )  # fmt: skip
            except BaseException:
                ours.close()
                raise
        reader, writer = await asyncio.open_connection(sock=ours, limit=LINE_MAX_BYTES)
        child = cls(number, process, reader, writer)
        assert process.stdin is not None
        process.stdin.write(options)
        process.stdin.close()
        return child

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def status(self) -> int | None:
        """Its exit status, the negative number of the signal that killed it, or None."""
        return self._process.returncode

    async def ended(self) -> int:
        """Waits until it has ended, and has said everything; returns its exit status."""
        return await asyncio.shield(self._exiting)

    async def _wait(self) -> int:
        status = await self._process.wait()
        await asyncio.wait({self._reading}, timeout=LAST_LINES_S)
        self._writer.close()
        await asyncio.wait({self._reading})
        return status

    async def show(self) -> None:
        """Waits for its metrics and its health as they are now, or for its end."""
        if self._writer.is_closing():
            return
        self._shown.clear()
        # If the process has just exited, the transport's own write would fail, and discard the
        # unread last lines. If the socket is full, an earlier request still waits.
        with contextlib.suppress(OSError):
            os.write(self._writer.get_extra_info("socket").fileno(), b'{"show": true}\n')
        await self._shown.wait()

    def signal(self, number: signal.Signals) -> None:
        """Sends it a signal, if it still runs."""
        send_signal(self._process, number)

    def kill_session(self) -> None:
        """Kill the programs left in the process's session, or without /proc in its group."""
        groups = {self.pid}
        with contextlib.suppress(OSError):
            for entry in Path("/proc").iterdir():
                with contextlib.suppress(OSError):
                    if entry.name.isdigit() and os.getsid(pid := int(entry.name)) == self.pid:
                        groups.add(os.getpgid(pid))
        for group in groups:
            with contextlib.suppress(OSError):
                os.killpg(group, signal.SIGKILL)

    def hang_up(self) -> None:
        """Close the parent's side of the connection. The process can still report."""
        with contextlib.suppress(OSError):
            self._writer.write_eof()

    def _kill_if_running(self, after_s: float) -> None:
        if self.status is None:
            log.error(
                "process %(number)d (pid %(pid)d) has not exited %(after_s)g s after its last "
                "task; killing it",
                {"number": self.number, "pid": self.pid, "after_s": after_s},
            )
            self.signal(signal.SIGKILL)

    async def _read(self, reader: asyncio.StreamReader) -> None:
        try:
            with contextlib.suppress(OSError):
                # A kill may cut the last line short.
                while (line := await reader.readline()).endswith(b"\n"):
                    self._take(json.loads(line))
        finally:
            self.settled.set()
            self._shown.set()
            self._writer.close()

    def _take(self, document: dict[str, Any]) -> None:
        if "ready" in document:
            self.info = document["ready"]
            self.ready_s = asyncio.get_running_loop().time()
            self.settled.set()
        if (limit_s := document.get("exits_within_s")) is not None:
            asyncio.get_running_loop().call_later(limit_s, self._kill_if_running, limit_s)
        if "request" in document:
            self.on_request(document["request"])
        self.report |= document.get("report", {})
        self.reasons = document.get("reasons", self.reasons)
        if "metrics" in document:
            self.figures = [
                Family(each["name"], each["kind"], each["doc"], each["samples"])
                for each in document["metrics"]
            ]
            self._shown.set()
