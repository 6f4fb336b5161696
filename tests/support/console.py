"""A console in this process, and a browser as far as HTTP goes."""

from __future__ import annotations

import asyncio
import http.client
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from urllib.parse import urlencode, urlsplit

from ddq.client import Access
from ddq.ops.console.server import ConsoleOptions, run_console

STOP_TIMEOUT_S = 30.0


@dataclass(frozen=True)
class Reply:
    """What a browser gets.

    Attributes:
        headers: by their names in lower case.
    """

    status: int
    headers: dict[str, str]
    body: str


@dataclass
class Visitor:
    """Asks a console, and keeps its cookie.

    Attributes:
        url: of the console.
        cookie: as it is sent; empty: none.
    """

    url: str
    cookie: str = ""
    context: ssl.SSLContext | None = None
    set_cookie: str = field(default="")

    async def get(self, path: str, **headers: str) -> Reply:
        """A page."""
        return await asyncio.to_thread(self._ask, "GET", path, None, headers)

    async def post(self, path: str, form: dict[str, str], **headers: str) -> Reply:
        """A form, as the console's own pages send it; headers with underscores for dashes."""
        headers = {"sec_fetch_site": "same-origin"} | headers
        return await asyncio.to_thread(self._ask, "POST", path, urlencode(form), headers)

    def _ask(self, method: str, path: str, body: str | None, headers: dict[str, str]) -> Reply:
        address = urlsplit(self.url)
        assert address.hostname is not None
        connection = (
            http.client.HTTPConnection(address.hostname, address.port, timeout=60)
            if self.context is None
            else http.client.HTTPSConnection(
                address.hostname, address.port, timeout=60, context=self.context
            )
        )
        named = {name.replace("_", "-"): value for name, value in headers.items() if value}
        if self.cookie:
            named["cookie"] = self.cookie
        try:
            connection.request(method, path, body, named)
            reply = connection.getresponse()
            text = reply.read().decode()
        finally:
            connection.close()
        found = {name.lower(): value for name, value in reply.getheaders()}
        if "set-cookie" in found:
            self.set_cookie = found["set-cookie"]
            self.cookie = self.set_cookie.partition(";")[0]
        return Reply(reply.status, found, text)


@asynccontextmanager
async def console(
    address: str,
    *,
    access: Access | None = None,
    context: ssl.SSLContext | None = None,
    **options: str,
) -> AsyncIterator[Visitor]:
    """A console on a free port of the loopback until the block ends, and one who visits it."""
    stop = asyncio.Event()
    ready: asyncio.Future[str] = asyncio.get_running_loop().create_future()
    made = ConsoleOptions("127.0.0.1:0", address, access or Access(), **options)  # type: ignore[arg-type]
    task = asyncio.create_task(run_console(made, stop=stop, on_ready=ready.set_result))
    try:
        task.add_done_callback(lambda _: ready.done() or ready.cancel())
        await asyncio.wait([ready])
        if ready.cancelled():
            await task
        yield Visitor(ready.result(), context=context)
    finally:
        stop.set()
        async with asyncio.timeout(STOP_TIMEOUT_S):
            await task
