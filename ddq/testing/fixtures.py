"""Offer the embedded queue as pytest fixtures."""

from collections.abc import Iterator

import pytest

from ddq.testing.embedded import emptied_queue, session_server
from ddq.testing.queue import Queue


@pytest.fixture(scope="session")
def ddq_address() -> Iterator[str]:
    """Start a temporary ``ddq dev`` server for the pytest session, and yield its address.

    If ``DDQ_TEST_ADDRESS`` is set, yield that address instead. Its server must have no topics.
    """
    with session_server() as address:
        yield address


@pytest.fixture
def ddq_queue(ddq_address: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Queue]:
    """Yield an empty Queue for one test. Every App, and ``DDQ_ADDRESS``, points to it meanwhile."""
    with emptied_queue(ddq_address, monkeypatch) as queue:
        yield queue
