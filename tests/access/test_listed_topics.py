"""A list of topics has those that the caller may read, and reveals no other name."""

import asyncio
from datetime import timedelta
from pathlib import Path

from chaos.eventually import eventually
from ddq.client import Access, Client
from tests.support.access import AccessFile
from tests.support.server import serving
from tests.support.store import StoreServer


async def test_pages_and_awaited_topics_follow_the_scopes(
    store_server: StoreServer, tmp_path: Path
) -> None:
    access = AccessFile(tmp_path)
    wide, narrow = access.token("*:all"), access.token("*.mail:read", "*:produce")
    async with (
        serving(store_server, access.settings()) as server,
        Client(server.address, access=Access(token=wide)) as admin,
        Client(server.address, access=Access(token=narrow)) as reader,
    ):
        names = ["a.bill", "a.mail", "b.bill", "b.mail", "c.bill"]
        for name in names:
            await admin.create_topic(name)
        first = await reader.topics_page(page_size=1)
        last = await reader.topics_page(page_size=1, page_token=first.next_page_token)
        assert [topic.name for topic in (*first.items, *last.items)] == ["a.mail", "b.mail"]
        assert not last.next_page_token
        assert [topic.name async for topic in admin.list_topics()] == names

        async def are_awaited() -> bool:
            return await admin.awaited_topics() == ["x.bill", "x.mail"]

        waiting = asyncio.create_task(
            admin.retrieve(["x.bill", "x.mail"], wait=timedelta(seconds=30))
        )
        try:
            await eventually(are_awaited, 30)
            assert await reader.awaited_topics() == ["x.mail"]
        finally:
            waiting.cancel()
            await asyncio.wait([waiting])
