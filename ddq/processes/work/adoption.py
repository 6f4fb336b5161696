"""The parent keeps the lease of a handler that does not stop, until the handler's process is gone.

The child cannot do that: its handler runs for as long as the child can send a request.
"""

from __future__ import annotations

import asyncio
import logging
import signal
import time
from dataclasses import dataclass, field, replace
from datetime import timedelta
from pathlib import Path
from typing import Any

from ddq.base.paths import expand_path
from ddq.client import Access, AccessError, Client, LeaseRef
from ddq.errors import DdqError, LeaseLost, NotFound
from ddq.processes.child_handle import Child
from ddq.worker.completer import STOP_TIMEOUT_S
from ddq.worker.primitives import wait_for_any

log = logging.getLogger("ddq.worker")


def with_absolute_paths(address: str, access: Access) -> tuple[str, Access]:
    """Return settings that work in the parent. An application may chdir, or give Path objects."""
    if address.startswith("unix:") and not address.startswith("unix:/"):
        address = f"unix:{Path(address.removeprefix('unix:')).absolute()}"
    files: dict[str, Any] = {
        name: str(Path(expand_path(str(path))).absolute())
        for name in ("tls_ca", "tls_cert", "tls_key", "token_file")
        if (path := getattr(access, name))
    }
    return address, replace(access, **files)


@dataclass(frozen=True, slots=True)
class Adoption:
    """A lease that a child passes to its parent.

    Attributes:
        access: the fields of the child's Access, which may come from the application.
        token: the lease token, in hexadecimal.
        deadline_s: when the lease counts as lost, by the machine's monotonic clock.
        error: fails the attempt. With None, the task is released.
        dead_letter: the failure is final, whatever the stored retry policy says.
    """

    address: str
    access: dict[str, Any] = field(repr=False)
    topic: str
    id: str
    token: str = field(repr=False)
    lease_s: float
    deadline_s: float
    error: str | None
    dead_letter: bool = False

    async def keep(self, child: Child, gone: asyncio.Event) -> None:
        """Extend the lease until the child and its session are gone, and then send the result."""
        lease = LeaseRef(self.topic, self.id, bytes.fromhex(self.token))
        try:
            await self._extend(lease, child, gone)
            async with self._connect() as client:
                if self.error is None:
                    await client.release(lease)
                else:
                    await client.nack(lease, error=self.error, dead_letter=self.dead_letter)
        except (DdqError, AccessError) as error:
            log.warning(
                "could not report the result of %(topic)s/%(task)s; it may run again: %(error)s",
                {"topic": self.topic, "task": self.id, "error": error},
            )

    def _connect(self) -> Client:
        # A connection for each request, so that a server that hangs costs only that request.
        return Client(self.address, access=Access(**self.access))

    async def _extend(self, lease: LeaseRef, child: Child, gone: asyncio.Event) -> None:
        deadline_s, duration = self.deadline_s, timedelta(seconds=self.lease_s)
        while not gone.is_set():
            sent_s = time.monotonic()
            if sent_s >= deadline_s:
                log.error(
                    "cannot extend the lease on %(topic)s/%(task)s; killing process %(number)d, "
                    "so that the handler does not run beside its retry",
                    {"topic": self.topic, "task": self.id, "number": child.number},
                )
                child.signal(signal.SIGKILL)
                await gone.wait()
                return
            timeout_s = min(deadline_s - sent_s, STOP_TIMEOUT_S)
            try:
                async with self._connect() as client:
                    extended = await client.extend(lease, duration, timeout_s=timeout_s)
            except (LeaseLost, NotFound):
                raise
            except (DdqError, AccessError):
                pause_s = self.lease_s / 20
            else:
                granted_s = extended.remaining.total_seconds()
                # The last quarter allows for the store's clock, and for the kill.
                deadline_s, pause_s = sent_s + granted_s * 3 / 4, granted_s / 4
            await wait_for_any(gone, timeout_s=sent_s + pause_s - time.monotonic())
