"""Subscribes to the Sentinels' failover events. An event only triggers a query to the Sentinels."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

import redis.exceptions

from ddq.store.subscription import subscribed
from ddq.store.topology.node import Node
from ddq.store.topology.url import StoreUrl

log = logging.getLogger(__name__)

RESUBSCRIBE_INTERVAL_S = 1.0
DENIED_INTERVAL_S = 60.0
DOWN, SWITCH = "+odown", "+switch-master"


class SentinelEvents:
    """Calls back on the Sentinels' events about one master.

    Args:
        url: a URL of kind "sentinel".
        on_down: called when the Sentinels agree that the master is down.
        on_switch: called with the event's text when a Sentinel has switched to another master.
    """

    def __init__(
        self, url: StoreUrl, *, on_down: Callable[[], None], on_switch: Callable[[str], None]
    ) -> None:
        self._url = url
        self._on_down = on_down
        self._on_switch = on_switch

    async def listen(self, sentinel: Node) -> None:
        """Listen to one Sentinel's events until cancelled."""
        # Use one connection per channel: SUBSCRIBE fails entirely if the ACL denies any channel.
        async with asyncio.TaskGroup() as group:
            for channel in (SWITCH, DOWN):
                group.create_task(self._follow(sentinel, channel), name=f"ddq {channel}")

    async def _follow(self, sentinel: Node, channel: str) -> None:
        while True:
            pause_s = RESUBSCRIBE_INTERVAL_S
            try:
                connection = self._url.connection_to_sentinel(sentinel)
                async with subscribed(connection, channel) as subscription:
                    async for message in subscription:
                        self._report(channel, message.decode(errors="replace"))
            except (OSError, redis.exceptions.RedisError) as error:
                log.debug(
                    "cannot subscribe to %(channel)s of Sentinel %(sentinel)s: %(error)s",
                    {"channel": channel, "sentinel": sentinel, "error": error},
                )
                if isinstance(error, redis.exceptions.NoPermissionError):
                    pause_s = DENIED_INTERVAL_S
            await asyncio.sleep(pause_s)

    def _report(self, channel: str, message: str) -> None:
        name = self._url.master_name
        if channel == SWITCH and message.startswith(f"{name} "):
            self._on_switch(message)
        elif channel == DOWN and message.startswith(f"master {name} "):
            self._on_down()
