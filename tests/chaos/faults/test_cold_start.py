"""The cold start's own check works under every variant of a run."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

from chaos.faults.operator.cold_start import _confirm_a_write
from chaos.plan.features import REQUEST_AGE_MS
from ddq.client import Client
from ddq.config import Settings
from tests.support.server import serving


async def test_a_write_is_confirmed_by_servers_with_a_short_retention(store_server):
    async with serving(store_server, Settings(max_request_age_ms=REQUEST_AGE_MS)) as server:

        @asynccontextmanager
        async def connect():
            async with Client(server.address) as client:
                yield [client]

        for _ in range(2):  # A run may have several cold starts.
            await _confirm_a_write(SimpleNamespace(connect=connect))
        async with connect() as (client,):
            assert [topic.name async for topic in client.list_topics()] == ["cold-start"]
