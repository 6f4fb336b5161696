"""A pytest plugin that gives every event loop eager tasks: pytest -p tests.support.eager."""

import asyncio

import pytest


@pytest.fixture(autouse=True, scope="session")
def _eager_tasks():
    create = asyncio.BaseEventLoop.__init__

    def create_eager(loop):
        create(loop)
        loop.set_task_factory(asyncio.eager_task_factory)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(asyncio.BaseEventLoop, "__init__", create_eager)
        yield
