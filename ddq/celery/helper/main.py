"""Serves the connections of Celery's processes, and exits after the last of those processes."""

import asyncio
import dataclasses
import socket
import sys
import traceback
from collections.abc import AsyncIterator
from typing import Any

from ddq import errors
from ddq.celery import frames
from ddq.celery.helper import stderr
from ddq.celery.helper.calls import Helper
from ddq.celery.helper.context import REJECTIONS
from ddq.celery.settings import Settings
from ddq.celery.socket_file import remove_socket
from ddq.client import Access, Client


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
    except (errors.StoreFull, errors.TopicFull) as error:
        return frames.pack("full", f"ddq: {error}")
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


async def _run(listener: socket.socket, parent: int, settings: Settings) -> None:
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
    # The listener has stderr's number if the parent had closed that.
    if listener.fileno() != stderr.STDERR:
        context = helper.context if isinstance(helper, Helper) else None
        releasing = asyncio.create_task(stderr.release_after(parent, context))  # noqa: F841, RUF006 - ends with the loop
    await asyncio.to_thread(sys.stdin.read)
    while connections:
        await asyncio.wait(connections)
    remove_socket(path)
    server.close()
    if isinstance(helper, Helper):
        await helper.close()


def main(listener: int, parent: int, settings: dict[str, Any]) -> None:
    """Serve the listening socket with this file descriptor."""
    asyncio.run(_run(socket.socket(fileno=listener), parent, Settings(**settings)))
