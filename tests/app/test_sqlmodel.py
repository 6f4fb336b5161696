"""SQLModel does not validate a model with table=True, so only JSON's own types arrive."""

from uuid import UUID, uuid4

import pytest
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlmodel import Field, Session, SQLModel, create_engine

from ddq.app import ArgumentError
from ddq.testing import make_job


class OrderData(SQLModel):
    id: UUID = Field(default_factory=uuid4, primary_key=True)


class Order(OrderData, table=True):
    pass


class Tag(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    name: str


class Coupon(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    code: UUID


def arrived(app, annotation, value):
    def take(value: annotation): ...

    task = app.task(take, name=str(len(app.functions)))
    return app.arguments(make_job(task.payload(value)))["value"]


def test_the_advice_for_a_table_model_works(app):
    order = Order()
    with pytest.raises(ArgumentError, match=r"value.0.id: .* Order .* without table=True"):
        arrived(app, list[Order], [order])
    assert arrived(app, UUID, order.id) == order.id
    assert arrived(app, OrderData, OrderData.model_validate(order)).id == order.id


def test_a_table_model_of_json_types_arrives(app):
    assert arrived(app, Tag, Tag(id=1, name="new")).model_dump() == {"id": 1, "name": "new"}


@pytest.fixture
def session():
    engine = create_engine("sqlite://")
    SQLModel.metadata.create_all(engine)
    with Session(engine) as session:
        yield session
    engine.dispose()


def test_a_row_that_a_commit_has_expired_does_not_arrive_empty(app, session):
    session.add_all([Tag(name="old"), tag := Tag(name="new")])
    session.commit()
    assert arrived(app, list[Tag], [tag])[0].model_dump() == {"id": 2, "name": "new"}
    assert not session.in_transaction()
    tag.name = "changed"
    assert arrived(app, Tag, tag).model_dump() == {"id": 2, "name": "changed"}
    assert tag in session.dirty


def test_an_expired_field_that_json_would_change_is_rejected(app, session):
    session.add(coupon := Coupon(code=uuid4()))
    session.commit()
    with pytest.raises(ArgumentError, match=r"value\.code: .* pass the row's id"):
        arrived(app, Coupon, coupon)


def test_an_expired_row_of_a_closed_session_is_rejected(app, session):
    session.add_all([tag := Tag(name="new"), refreshed := Tag(name="new")])
    session.commit()
    session.refresh(refreshed)
    session.close()
    with pytest.raises(ArgumentError, match=r"without id, name.* refresh the row"):
        arrived(app, Tag, tag)
    assert arrived(app, Tag, refreshed).name == "new"


async def test_an_expired_row_of_an_async_session_is_rejected(app):
    engine = create_async_engine("sqlite+aiosqlite://")
    try:
        async with AsyncSession(engine) as session:
            await (await session.connection()).run_sync(SQLModel.metadata.create_all)
            session.add(tag := Tag(name="new"))
            await session.commit()
            with pytest.raises(ArgumentError, match="without id, name"):
                arrived(app, Tag, tag)
            await session.refresh(tag)
            assert arrived(app, Tag, tag).name == "new"
    finally:
        await engine.dispose()
