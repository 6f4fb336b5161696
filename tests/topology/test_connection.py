"""What a connection says of a pipeline that was refused or broke, and what it leaves behind."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest
import redis.exceptions

from ddq.store.connection import Exchange, NotSentError, RedisConnection, ReplyLostError
from ddq.store.topology import Access, StoreUrl
from tests.support.fake_redis import FakeRedis, ReplyError, until

LOADING = "LOADING the dataset is being loaded"


class Store(FakeRedis):
    """Echoes, refuses, or closes the connection, as the command says."""

    def answer(self, command: tuple[str, ...]) -> object:
        name, *rest = command
        if name == "CLOSE":
            self.drop()
        return ReplyError(rest[0]) if name == "REFUSE" else rest[0] if rest else "OK"


@pytest.fixture
async def store() -> AsyncIterator[Store]:
    store = Store()
    await store.start()
    yield store
    await store.stop()


@pytest.fixture
async def connection(store: Store) -> AsyncIterator[RedisConnection]:
    url = StoreUrl("tcp", seeds=(store.node,))
    connection = RedisConnection(lambda: url.connection_to(store.node))
    yield connection
    await connection.close()


async def test_replies_come_in_the_order_of_the_commands(connection: RedisConnection) -> None:
    large = "x" * 3_000_000
    commands = [("ECHO", "a"), ("ECHO", large), ("REFUSE", "ERR wrong type"), ("ECHO", "")]
    first, second, error, last = await connection.send(commands, 10.0)
    assert (first, second, last) == (b"a", large.encode(), b"")
    assert isinstance(error, redis.exceptions.ResponseError)
    assert str(error) == "wrong type"


async def test_a_store_that_loads_its_data_has_run_nothing(connection: RedisConnection) -> None:
    with pytest.raises(NotSentError, match="loaded"):
        await connection.send([("REFUSE", LOADING), ("REFUSE", LOADING)], 10.0)


async def test_a_store_that_begins_to_load_in_the_middle_has_run_what_it_answered(
    connection: RedisConnection,
) -> None:
    with pytest.raises(ReplyLostError):
        await connection.send([("ECHO", "a"), ("REFUSE", LOADING)], 10.0)


async def test_a_connection_that_closes_before_the_reply_leaves_the_outcome_open(
    connection: RedisConnection,
) -> None:
    with pytest.raises(ReplyLostError, match=r"closed|reset"):
        await connection.send([("CLOSE",)], 10.0)
    assert await connection.send([("ECHO", "a")], 10.0) == [b"a"]


async def test_nothing_is_sent_on_a_connection_that_the_store_has_closed(
    store: Store, connection: RedisConnection
) -> None:
    """A caller may repeat that at once, and the outcome of what it had sent would be unknown."""
    await connection.send([("ECHO", "a")], 10.0)
    store.drop()
    await until(lambda: store.open_count == 0)
    # The end of the connection arrives in this process.
    await asyncio.sleep(0.01)
    with pytest.raises(NotSentError, match="has closed"):
        await connection.send([("ECHO", "b")], 10.0)
    assert await connection.send([("ECHO", "c")], 10.0) == [b"c"]


async def test_a_reply_that_comes_too_late_is_not_taken_for_the_next_one(
    store: Store, connection: RedisConnection
) -> None:
    await connection.send([("ECHO", "a")], 10.0)
    store.hangs = True
    with pytest.raises(ReplyLostError, match="no answer in time"):
        await connection.send([("ECHO", "b")], 0.05)
    store.hangs = False
    assert await connection.send([("ECHO", "c")], 10.0) == [b"c"]
    assert store.connections_count == 2


async def test_a_reply_that_is_read_in_the_moment_of_its_timeout_ends_nothing() -> None:
    """They come together in a process that stood still."""

    class Transport(asyncio.Transport):
        def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
            pass

        def write(self, data: object) -> None:
            pass

    exchange = Exchange(Transport())
    for _ in range(2):
        sending = asyncio.create_task(exchange.send([("PING",)], 0.0))
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        # The timer is due now: it runs behind this step, and before the one that has the reply.
        exchange.data_received(b"+OK\r\n")
        assert await sending == [b"OK"]


@pytest.mark.parametrize("end", ["timeout", "cancelled", "closed"])
async def test_a_store_that_hangs_while_a_connection_opens_keeps_no_socket(
    store: Store, end: str
) -> None:
    """A stopped store accepts connections, and answers nothing that is said on them."""
    store.hangs = True
    # With a password there is something to say.
    url = StoreUrl("tcp", seeds=(store.node,), access=Access("user", "secret"))
    connection = RedisConnection(lambda: url.connection_to(store.node))
    sending = asyncio.create_task(connection.send([("PING",)], 0.1 if end == "timeout" else 30.0))
    await until(lambda: store.open_count == 1)
    if end == "cancelled":
        sending.cancel()
    elif end == "closed":
        await connection.close()
    if end != "closed":
        with pytest.raises(NotSentError if end == "timeout" else asyncio.CancelledError):
            await sending
    await until(lambda: store.open_count == 0)
    sending.cancel()
    await asyncio.gather(sending, return_exceptions=True)
