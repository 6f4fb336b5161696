"""Carries out the calls of Celery's processes."""

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from ddq import errors
from ddq.celery import frames
from ddq.celery.helper.context import Context
from ddq.celery.helper.feed import Feed
from ddq.celery.helper.leases import Leases
from ddq.celery.helper.listeners import Listeners
from ddq.celery.helper.queues import Queues
from ddq.celery.settings import Settings
from ddq.client import Client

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
        self._upkeep = [
            asyncio.create_task(self.leases.renew()),
            asyncio.create_task(self._queues.temporary.keep(self._consumed)),
        ]
        self._sweeping: asyncio.Task[None] | None = None

    def _consumed(self) -> set[str]:
        return {topic for feed in self._feeds.values() for topic in feed.topics}

    async def close(self) -> None:
        """Finish the work in the background, and close the client."""
        context = self.context
        self._queues.temporary.give_up()
        await context.finish_owed()
        await context.finish(context.running)
        for task in filter(None, (*self._upkeep, self._sweeping, *context.running)):
            task.cancel()
        await context.client.close()

    async def call(self, verb: str, fields: list[Any], body: bytes) -> bytes:
        """Return the frame of a call's reply."""
        client, value = self.context.client, None
        match verb, fields:
            case "publish" | "publish_step", [topic, message_id, key, eta]:
                await getattr(self._queues, verb)(topic, message_id, key, eta, body)
            case "begin", [number]:
                self.leases.begin(number)
                return b""  # The caller does not wait.
            case "start" | "check", _:
                value = await getattr(self.leases, verb)(*fields)
            case "refusal" | "keep", _:
                value = getattr(self.leases, verb)(*fields)
            case "use" | "adopt", _:
                getattr(self._queues.temporary, verb)(*fields)
            case "send_later", [group, is_event]:
                self._listeners.send_later(group, body, is_event=is_event)
            case "broadcast", [group, message_id]:
                value = await self._listeners.broadcast(group, message_id, body)
            case "connect", []:
                await client.connect(timeout_s=CONNECT_SHARE * self.context.settings.timeout_s)
            case "listen", [feed, *rest]:
                await self._feeds[feed].listen(*rest)
            case "take", [feed, channel, topic]:
                return await self._take(self._feeds[feed], channel, topic)
            case _:
                value = await getattr(self._queues, verb)(*fields)
        return frames.pack("ok", value)

    async def _take(self, feed: Feed, channel: str, topic: str) -> bytes:
        with contextlib.suppress(errors.StoreFull):  # Taking messages makes room.
            await self._queues.temporary.hold(topic)
        for lease in await self.context.client.retrieve(topic, lease=self.context.lease):
            if held := feed.channel(channel).hold(lease):
                return frames.pack("ok", *held.fields(), body=lease.payload)
        return frames.pack("ok")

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
                if fields[0] == "subscribe" and not self._sweeping:
                    sweep = self._queues.temporary.sweep(self._queues.purge)
                    self._sweeping = asyncio.create_task(sweep)
        finally:
            self.context.logs.remove(log)
            del self._feeds[number]
            await feed.close()
