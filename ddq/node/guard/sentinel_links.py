"""Works around a crash of Sentinel in a coordinated failover (valkey-io/valkey#4066).

A Sentinel of Valkey 9.0 or 9.1 crashes if it sees the promotion while it has no connection for
commands to the old master. A guard's lock closes that connection, but not the Sentinel's
subscription, which therefore shows who has yet to reconnect.
"""

from __future__ import annotations

import asyncio
import contextlib
import re

from ddq.node.guard.link import Link, LinkError, checked

_POLL_S = 0.03
_POLLS_COUNT = 50
"""Enough for a Sentinel, which reconnects at most once a second."""
_NAME = re.compile(rb" name=sentinel-(\w+)-(cmd|pubsub) ")


async def until_sentinels_reconnect(link: Link) -> None:
    """Wait briefly until each Sentinel that subscribes to a node can send it commands again."""
    with contextlib.suppress(LinkError):
        for _ in range(_POLLS_COUNT):
            names = set(_NAME.findall(*checked(await link.send(("CLIENT", "LIST")))))
            if all((sentinel, b"cmd") in names for sentinel, _ in names):
                return
            await asyncio.sleep(_POLL_S)
