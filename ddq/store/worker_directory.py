"""Shares the sightings of workers between processes, through one expiring hash (ADR 065).

The directory has a connection of its own, waits for no replica, and never reports a node as
suspect. So its failures cannot delay a request.
"""

from __future__ import annotations

import asyncio
import math
import re
import secrets
from time import monotonic

from ddq.config import MS_PER_SECOND
from ddq.errors import StoreUnreachable
from ddq.store.connection import Command, Connection, NotSentError, Reply, ReplyLostError
from ddq.store.schema.keys import WORKERS
from ddq.store.sightings import KEPT_S, Sighting, Sightings, decode, encode
from ddq.store.topology import Node, Topology

TIMEOUT_S = 3.0
CACHE_S = 1.0
"""A list of all topics asks for the workers of each, and needs only one read."""
PROCESSES_MAX_COUNT = 128
WRITE_COMMANDS_COUNT = 6
"""The commands of one write, as INFO commandstats counts them."""

# A script, because a full store rejects a plain HSET, and all workers would seem to be gone.
# A field's name holds the time of its write, so old fields are found without reading any value.
_WRITE = """#!lua flags=allow-oom
local process, kept_ms, most = ARGV[1], tonumber(ARGV[3]), tonumber(ARGV[4])
local time = redis.call('TIME')
local now_ms = time[1] * 1000 + math.floor(time[2] / 1000)
local others, old = {}, {}
for _, field in ipairs(redis.call('HKEYS', KEYS[1])) do
  local writer, written_ms = string.match(field, '^(%x+) (%d+)$')
  if writer and writer ~= process and math.abs(now_ms - written_ms) < kept_ms then
    others[#others + 1] = {field, tonumber(written_ms)}
  else
    old[#old + 1] = field
  end
end
table.sort(others, function(a, b) return a[2] > b[2] end)
while #others >= most do old[#old + 1] = table.remove(others)[1] end
if #old > 0 then redis.call('HDEL', KEYS[1], unpack(old, 1, math.min(#old, 1000))) end
redis.call('HSET', KEYS[1], string.format('%s %d', process, now_ms), ARGV[2])
redis.call('PEXPIRE', KEYS[1], ARGV[3])
return #others + 1
"""
_READ = """#!lua flags=no-writes
return {redis.call('TIME'), redis.call('HGETALL', KEYS[1])}
"""
_FIELD = re.compile(rb"([0-9a-f]+) (\d{1,15})")


class WorkerDirectory:
    """Writes this process's sightings, and reads those of the others."""

    def __init__(self, topology: Topology) -> None:
        self._topology = topology
        self._process = secrets.token_hex(8)
        self._lock = asyncio.Lock()
        self._open: tuple[Node, Connection] | None = None
        self._cached = Sightings()
        self._cached_until_s = -math.inf

    async def write(self, sightings: Sightings) -> int:
        """Replace this process's sightings, and return the number of processes that have some.

        Raises:
            StoreUnreachable: the write may have failed.
        """
        async with self._lock:
            now_s = monotonic()
            data, kept_ms = encode(sightings, now_s), int(KEPT_S * MS_PER_SECOND)
            write = ("EVAL", _WRITE, 1, WORKERS, self._process, data, kept_ms, PROCESSES_MAX_COUNT)
            count = await self._send(write, now_s + TIMEOUT_S)
        return int(count)

    async def read(self) -> Sightings:
        """Return the sightings of all other processes.

        Raises:
            StoreUnreachable: they cannot be read.
        """
        deadline_s = monotonic() + TIMEOUT_S
        async with self._lock:
            if monotonic() >= self._cached_until_s:
                time, pairs = await self._send(("EVAL", _READ, 1, WORKERS), deadline_s)
                store_ms = int(time[0]) * MS_PER_SECOND + int(time[1]) // 1_000
                self._cached = self._parse(pairs, store_ms, monotonic())
                self._cached_until_s = monotonic() + CACHE_S
            return self._cached

    async def close(self) -> None:
        """Close the connection; a later call opens it again."""
        opened, self._open = self._open, None
        if opened is not None:
            await opened[1].close()

    def _parse(self, pairs: list[bytes], store_ms: int, now_s: float) -> Sightings:
        items: list[Sighting] = []
        truncated = len(pairs) // 2 >= PROCESSES_MAX_COUNT
        for field, data in zip(pairs[::2], pairs[1::2], strict=True):
            name = _FIELD.fullmatch(field)
            if name is None or name[1].decode() == self._process:
                continue
            age_s = (store_ms - int(name[2])) / MS_PER_SECOND
            if abs(age_s) < KEPT_S:
                found = decode(data, now_s - max(0.0, age_s))
                items += found.items
                truncated |= found.truncated
        return Sightings(items, truncated)

    async def _send(self, command: Command, deadline_s: float) -> Reply:
        """Send a command, and retry once: the store may have closed the connection, or moved."""
        failure = "no answer in time"
        for _ in range(2):
            if monotonic() >= deadline_s:
                break
            node = await self._topology.node_of(WORKERS, deadline_s)
            if self._open is None or self._open[0] != node:
                await self.close()
                self._open = node, self._topology.connect(node)
            try:
                (reply,) = await self._open[1].send([command], max(0.0, deadline_s - monotonic()))
            except (NotSentError, ReplyLostError) as error:
                failure = str(error)
                continue
            if not isinstance(reply, Exception):
                return reply
            self._topology.redirected(node, reply)
            failure = str(reply)
        raise StoreUnreachable(f"cannot reach the list of workers in the store: {failure}")
