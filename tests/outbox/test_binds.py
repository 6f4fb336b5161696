"""A session with several binds writes the row in its transaction on the outbox's database."""

import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from tests.outbox.shop import Shop

pytestmark = pytest.mark.parametrize("engine", ["sqlite"], indirect=True)

UNUSED = sa.create_engine("sqlite:////dev/null/db")
LOG = sa.Table("log", sa.MetaData())
COUNT = sa.text("SELECT COUNT(*) FROM ddq_outbox")


class Order(orm.declarative_base()):
    __tablename__ = "orders"
    id = sa.Column(sa.Integer, primary_key=True)


@pytest.mark.parametrize("default", [None, UNUSED], ids=["unbound", "bound"])
@pytest.mark.parametrize("kind", ["engine", "copy", "connection"])
def test_the_row_shares_the_transaction_of_the_models(engine, kind, default):
    shop = Shop(engine)
    with engine.connect() as connection:
        binds = {"engine": engine, "copy": engine.execution_options(), "connection": connection}
        with orm.Session(default, binds={LOG: UNUSED, Order: binds[kind]}) as session:
            for finish, count in [(session.rollback, 0), (session.commit, 1)]:
                shop.note.options(using=session).enqueue_on_commit("")
                assert session.scalar(COUNT, bind_arguments={"mapper": Order}) == 1
                finish()
                assert shop.table.status().waiting == count


async def test_an_async_session_has_binds_too(engine):
    made = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"), poolclass=sa.NullPool)
    async with AsyncSession(binds={Order: made}) as session, session.begin():
        await Shop(made).note.cancel_on_commit_async("a", using=session)
    assert Shop(engine).table.status().waiting == 1


def test_a_test_may_bind_another_database(engine, ddq_queue):
    note = Shop(UNUSED).note
    with orm.Session(binds={Order: engine}) as session, session.begin():
        note.options(using=session).enqueue_on_commit("")
    assert len(ddq_queue.enqueued(note)) == 1


def test_an_unclear_bind_says_what_to_do(engine):
    shop = Shop(engine)
    binds = {each: engine.execution_options() for each in (Order, LOG)}
    with orm.Session(binds=binds) as session, session.begin():
        with pytest.raises(sa.exc.UnboundExecutionError, match=r"using=session\.connection"):
            shop.note.cancel_on_commit("a", using=session)
        shop.note.cancel_on_commit("a", using=session.connection(bind_arguments={"mapper": Order}))
    assert shop.table.status().waiting == 1


@pytest.mark.parametrize("is_routed", [False, True])
def test_the_sessions_own_choice_of_the_database_is_kept(engine, is_routed):
    class Routed(orm.Session):
        def get_bind(self, *_, **__):
            return engine

    shop, url = Shop(engine), engine.url
    binds = {LOG: sa.create_engine(url, isolation_level="AUTOCOMMIT", poolclass=sa.NullPool)}
    web = sa.create_engine(url.update_query_dict({"timeout": "9"}), poolclass=sa.NullPool)
    with Routed(binds=binds) if is_routed else orm.Session(web, binds=binds) as session:
        for finish, count in [(session.rollback, 0), (session.commit, 1)]:
            shop.note.options(using=session).enqueue_on_commit("")
            finish()
            assert shop.table.status().waiting == count
