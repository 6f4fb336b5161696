"""Results with each pool class. tests/install runs this file on old versions of SQLAlchemy too."""

import asyncio
import contextlib

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from ddq import errors
from ddq.outbox import Outbox
from ddq.outbox.lookup_pool import BROKEN_MAX_COUNT
from tests.outbox.test_results import pending, upper_of

ASYNC_DRIVERS = {"sqlite": "sqlite+aiosqlite", "postgresql": "postgresql+asyncpg"}
POOLS = ["NullPool", "StaticPool", "AssertionPool"]
ENGINES = [(False, name) for name in [*POOLS, "QueuePool", "SingletonThreadPool"]]
ENGINES += [(True, name) for name in [*POOLS, "AsyncAdaptedQueuePool"]]
if tuple(map(int, sa.__version__.split(".")[:3])) < (2, 0, 29):  # later versions reject these
    ENGINES += [(True, "QueuePool"), (True, "SingletonThreadPool")]
CUT = sa.text(
    "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity "
    "WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"
)

on_postgres = pytest.mark.parametrize("engine", ["postgresql"], indirect=True)


@pytest.fixture(autouse=True)
def as_outside_tests(ddq_queue, monkeypatch):
    monkeypatch.setattr(Outbox, "observer", None)
    monkeypatch.setattr(Outbox, "databases_of_test", None)


@contextlib.asynccontextmanager
async def engine_like(engine, is_async, **options):
    url = engine.url.set(drivername=ASYNC_DRIVERS[engine.name]) if is_async else engine.url
    made = (create_async_engine if is_async else sa.create_engine)(url, **options)
    try:
        yield made
    finally:
        await made.dispose() if is_async else made.dispose()


async def enqueue(note, engine):
    if isinstance(engine, sa.Engine):
        with engine.begin() as connection:
            note.options(using=connection).enqueue_on_commit("x")
    else:
        async with engine.begin() as connection:
            await note.options(using=connection).enqueue_on_commit_async("x")


def query_at_connect(raw, _record):
    """Let other coroutines run while a pool sets up its first connection."""
    for _ in range(20):
        raw.cursor().execute("SELECT 1")
    raw.rollback()


async def kinds_of_ends(note, count):
    waits = [note.result_async("unknown", timeout_s=60) for _ in range(count)]
    return {type(end) for end in await asyncio.gather(*waits, return_exceptions=True)}


@pytest.mark.slow
@pytest.mark.parametrize(("is_async", "pool"), ENGINES)
async def test_the_first_lookups_may_be_concurrent(engine, ddq_queue, is_async, pool):
    options = {"pool_size": 1, "max_overflow": 1} if "Queue" in pool else {}
    async with engine_like(engine, is_async, poolclass=getattr(sa.pool, pool), **options) as made:
        for event in ("first_connect", "connect"):
            sa.event.listen(getattr(made, "sync_engine", made), event, query_at_connect)
        _, note = upper_of(made)
        await enqueue(note, made)
        # A shared connection is replaced too, so every pool opens its first connection below.
        await made.dispose() if is_async else made.dispose()
        assert await kinds_of_ends(note, 8) == {errors.TaskNotFound}
        with pending():
            await note.result_async("a", timeout_s=0)
        relaying, _ = upper_of(engine)
        await relaying.worker(ddq_queue.client.client, max_jobs=1, handle_signals=False).run()
        assert await note.result_async("a", timeout_s=60) == "X"
        if not (is_async and pool == "StaticPool" and engine.name == "postgresql"):  # one loop only
            assert note.result("a", timeout_s=60) == "X"


@pytest.mark.slow
@on_postgres
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("pings", [False, True])
async def test_a_lookup_survives_cut_connections(engine, is_async, pings):
    count = BROKEN_MAX_COUNT + 5
    async with engine_like(engine, is_async, pool_size=count, pool_pre_ping=pings) as made:
        _, note = upper_of(made)
        for _ in range(2):
            assert await kinds_of_ends(note, count) == {errors.TaskNotFound}
            with engine.begin() as connection:
                assert connection.execute(CUT).all()
            assert await kinds_of_ends(note, 1) == {errors.TaskNotFound}


@pytest.mark.slow
@on_postgres
@pytest.mark.parametrize("is_async", [False, True])
async def test_a_database_that_has_gone_down_raises_its_error(engine, postgres, is_async):
    async with engine_like(engine, is_async) as made:
        _, note = upper_of(made)
        assert await kinds_of_ends(note, 2) == {errors.TaskNotFound}
        engine.dispose()
        postgres.control("stop", "--mode", "fast")
        try:
            with pytest.raises((sa.exc.OperationalError, OSError), match="No such file"):
                await note.result_async("a", timeout_s=60)
        finally:
            postgres.start()
        assert await kinds_of_ends(note, 2) == {errors.TaskNotFound}
