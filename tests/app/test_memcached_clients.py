"""The threads of a task do not share a memcached client that an earlier task has left."""

import subprocess
import sys

import pytest

PROGRAM = """
import asyncio
from unittest import mock
from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.cache import caches
from django.core.cache.backends.memcached import BaseMemcachedCache
from ddq.worker.integrations import DjangoConnections

class Cache(BaseMemcachedCache):
    def __init__(self, *args):
        super().__init__(*args, mock.Mock(), KeyError)

async def task():
    client = sync_to_async(lambda: caches["default"], thread_sensitive=False)
    async with DjangoConnections(None):
        print(len({*await asyncio.gather(client(), client())}))
        await client()

settings.configure(CACHES={"default": {"BACKEND": "__main__.Cache"}})
asyncio.run(task())
asyncio.run(task())
"""


@pytest.mark.slow
def test_each_thread_gets_its_own_client():
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], text=True).split() == ["2", "2"]
