"""Queries several servers in rounds, over links that stay open between the rounds."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from typing import Generic, TypeVar

from ddq.node.guard.link import Link, LinkError
from ddq.store.topology.query_connection import RETRIES_MAX_COUNT

T = TypeVar("T")

RETRY_S = 0.25
"""The pause between attempts to reach a server that has failed."""


class Poller(Generic[T]):
    """Queries servers concurrently. A lost host delays one round only.

    A server that fails is left out, and is retried in the background until it responds.

    Attributes:
        failures: why each server is left out, as the rest of a sentence about that server.
        loading: the servers among them that are loading their data.
    """

    def __init__(
        self,
        connect: Callable[[str], Awaitable[Link]],
        query: Callable[[str, Link], Awaitable[T]],
    ) -> None:
        self.failures: dict[str, str] = {}
        self.loading: set[str] = set()
        self._connect, self._query = connect, query
        self._links: dict[str, Link] = {}
        self._retries: dict[str, asyncio.Task[None]] = {}

    async def poll(self, addresses: Collection[str]) -> dict[str, T]:
        """Return the response of each server that responds."""
        for address in {*self._links, *self._retries} - set(addresses):
            self._forget(address)
        asked = [address for address in sorted(addresses) if address not in self._retries]
        responses = await asyncio.gather(*map(self._try, asked))
        for address in self.failures.keys() - self._retries.keys():
            self._retries[address] = asyncio.create_task(self._retry(address))
        return {at: each for at, each in zip(asked, responses, strict=True) if each is not None}

    def close(self) -> None:
        """Close all links, and stop the retries."""
        for address in {*self._links, *self._retries}:
            self._forget(address)

    def _forget(self, address: str) -> None:
        self.failures.pop(address, None)
        self.loading.discard(address)
        if retry := self._retries.pop(address, None):
            retry.cancel()
        if link := self._links.pop(address, None):
            link.close()

    async def _retry(self, address: str) -> None:
        try:
            while await self._try(address, 0) is None:  # noqa: ASYNC110 - no event reports it
                await asyncio.sleep(RETRY_S)
        finally:
            if self._retries.get(address) is asyncio.current_task():
                del self._retries[address]

    async def _try(self, address: str, retries_count: int = RETRIES_MAX_COUNT) -> T | None:
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        try:
            if address not in self._links:
                self._links[address] = await self._connect(address)
            response = await self._query(address, self._links[address])
        except LinkError as error:
            if link := self._links.pop(address, None):
                link.close()
            if retries_count and loop.time() < began_s + RETRY_S:
                # Sentinels and other guards close the connections of a healthy node.
                return await self._try(address, retries_count - 1)
            self.failures[address] = str(error)
            (self.loading.add if error.code == "LOADING" else self.loading.discard)(address)
            return None
        self.failures.pop(address, None)
        self.loading.discard(address)
        return response
