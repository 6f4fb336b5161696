"""SQLModel does not validate a model with table=True, so only JSON's own types arrive."""

from uuid import UUID, uuid4

import pytest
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


def test_a_row_that_a_commit_has_expired_does_not_arrive_empty(app):
    engine = create_engine("sqlite://")
    SQLModel.metadata.create_all(engine)
    with Session(engine) as session:
        session.add(tag := Tag(name="new"))
        session.commit()
        with pytest.raises(ArgumentError, match="load it in the task"):
            arrived(app, Tag, tag)
    engine.dispose()
