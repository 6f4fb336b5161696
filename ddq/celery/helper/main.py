"""Serves the connections of Celery's processes, and exits after the last of those processes."""

import asyncio
import dataclasses
import itertools
import socket
import sys
import traceback
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from ddq import errors
from ddq.celery import frames
from ddq.celery.helper.context import REJECTIONS, Context
from ddq.celery.helper.feed import Feed
from ddq.celery.helper.leases import Leases
from ddq.celery.helper.listeners import Listeners
from ddq.celery.helper.queues import Queues
from ddq.celery.link import remove_socket
from ddq.celery.settings import Settings
from ddq.client import Access, Client

CONNECT_SHARE = 0.25
"""Celery tries to connect four times before a publish fails."""


class Helper:
    """The calls of the transport. Each returns the fields of its reply."""

    def __init__(self, client: Client, settings: Settings) -> None:
        self.context = Context(client, settings)
        self._queues, self._listeners = Queues(self.context), Listeners(self.context)
        self.leases = Leases(self.context, self._queues)
        self._feeds: dict[int, Feed] = {}
        self._numbers = itertools.count()

    async def call(self, verb: str, fields: list[Any], body: bytes) -> bytes:
        """Return the frame of a call's reply."""
        client, value = self.context.client, None
        match verb, fields:
            case "publish", [topic, message_id, key, eta]:
                await self._queues.publish(topic, message_id, key, eta, body)
            case "start" | "check", [number, wait_s]:
                return frames.pack("ok", await getattr(self.leases, verb)(number, wait_s))
            case "keep", [number, is_kept]:
                self.leases.keep(number, is_kept)
            case "send_later", [group, is_event]:
                self._listeners.send_later(group, body, is_event=is_event)
            case "broadcast", [group, message_id]:
                value = await self._listeners.broadcast(group, message_id, body)
            case "connect", []:
                await client.connect(timeout_s=CONNECT_SHARE * self.context.settings.timeout_s)
            case "listen", [feed, *rest]:
                await self._feeds[feed].listen(*rest)
            case "take", [feed, channel, topic]:
                for lease in await client.retrieve(topic, lease=self.context.lease):
                    if held := self._feeds[feed].channel(channel).hold(lease):
                        return frames.pack("ok", *held.fields(), body=lease.payload)
                return frames.pack("ok")
            case _:
                value = await getattr(self._queues, verb)(*fields)
        return frames.pack("ok", value)

    async def serve_feed(
        self, requests: AsyncIterator[frames.Frame], writer: asyncio.StreamWriter
    ) -> None:
        """Serve a connection on which Celery gets its messages."""

        def log(text: str) -> None:
            writer.write(frames.pack("log", text))

        number = next(self._numbers)
        feed = self._feeds[number] = Feed(self.context, self.leases, self._listeners, writer)
        writer.write(frames.pack(number))
        self.context.logs.append(log)
        path = Path(writer.get_extra_info("sockname"))
        try:
            async for fields, _ in requests:
                # Without the socket's file, a pool's new process skips the task that Celery acks.
                if fields == ["close"] or not path.exists():  # noqa: ASYNC240 - a local file
                    break
                feed.handle(*fields)
        finally:
            self.context.logs.remove(log)
            del self._feeds[number]
            await feed.close()


async def _requests(reader: asyncio.StreamReader) -> AsyncIterator[frames.Frame]:
    buffer = bytearray()
    try:
        while data := await reader.read(1 << 16):
            buffer += data
            while frame := frames.unpack(buffer):
                yield frame
    except ConnectionError:
        return


async def _reply(helper: Helper | ValueError, fields: list[Any], body: bytes) -> bytes:
    if isinstance(helper, ValueError):
        return frames.pack("rejected", f"ddq: {helper}")
    try:
        return await helper.call(fields[0], fields[1:], body)
    except (*REJECTIONS, TypeError, ValueError) as error:
        return frames.pack("rejected", f"ddq: {error}")
    except (errors.DdqError, TimeoutError) as error:
        return frames.pack("outage", f"ddq: {str(error) or 'the server has not replied in time'}")


def _client(settings: Settings) -> Client:
    given = dict(settings.access)
    if unknown := given.keys() - {each.name for each in dataclasses.fields(Access)}:
        raise ValueError(
            f"access has no key {min(unknown)}; give the arguments of ddq.client.Access"
        )
    if given.keys() & {"token", "token_file"}:
        given = {"token": None, "token_file": None} | given
    access = dataclasses.replace(Access.from_environment(), **given)
    return Client(settings.address, timeout_s=settings.timeout_s, access=access)


async def _run(listener: socket.socket, settings: Settings) -> None:
    helper: Helper | ValueError
    try:
        helper = Helper(_client(settings), settings)
    except ValueError as error:
        helper = error  # Each call reports the wrong setting.
    connections: set[asyncio.Task[Any]] = set()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        connections.add(task)
        try:
            async for fields, body in (requests := _requests(reader)):
                if fields == ["feed"] and isinstance(helper, Helper):
                    await helper.serve_feed(requests, writer)
                    break
                writer.write(await _reply(helper, fields, body))
        except Exception:  # noqa: BLE001 - the caller reconnects, and the other callers go on
            traceback.print_exc()
        finally:
            connections.remove(task)
            writer.close()

    path = listener.getsockname()
    server = await asyncio.start_unix_server(serve, sock=listener, backlog=1024)
    renewing = asyncio.create_task(helper.leases.renew()) if isinstance(helper, Helper) else None
    await asyncio.to_thread(sys.stdin.read)
    while connections:
        await asyncio.wait(connections)
    remove_socket(path)
    server.close()
    if isinstance(helper, Helper) and renewing:
        await helper.context.finish_owed()
        await helper.context.finish(helper.context.running)
        for task in (renewing, *helper.context.running):
            task.cancel()
        await helper.context.client.close()


def main(listener: int, settings: dict[str, Any]) -> None:
    """Serve the listening socket with this file descriptor."""
    asyncio.run(_run(socket.socket(fileno=listener), Settings(**settings)))
