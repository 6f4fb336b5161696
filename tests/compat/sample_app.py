"""The calls, results and outbox rows that are recorded.

This module also runs with the code of the recorded commit, so it asks which features exist.
"""

import contextlib
import dataclasses
import enum
import functools
import inspect
import sqlite3
from collections.abc import Sequence
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import sqlalchemy as sa
from pydantic import BaseModel

from ddq.app import App, ArgumentError
from ddq.client import OnConflict, RetryPolicy, SyncClient
from ddq.errors import InvalidArgument
from ddq.testing import Queue
from tests.compat.sample_store import DAY, HOUR, features, plain, read


class Size(enum.Enum):
    LARGE = "large"


@dataclasses.dataclass
class Line:
    sku: str
    price: Decimal


class Order(BaseModel):
    id: UUID
    lines: list[Line]
    note: str = "none"


ID = UUID(int=7)
# Name: (annotation, value). Add to these, and change none: the recordings refer to them.
VALUES = {
    "text": (str, 'ü "\n😀'),
    "integer": (int, -(2**70)),
    "float": (float, 0.1),
    "none": (int | None, None),
    "bytes": (bytes, b"\0\xfb\xff"),
    "enum": (Size, Size.LARGE),
    "set": (set[int], {8, 1, 16}),
    "keys": (dict[UUID, tuple[date, time]], {ID: (date(2030, 1, 2), time(3, 4, 5, 6))}),
    "duration": (timedelta, timedelta(hours=-2, microseconds=5)),
    "utc": (datetime, datetime(2030, 1, 2, 3, tzinfo=UTC)),
    "zone": (datetime, datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))),
    "model": (Order, Order(id=ID, lines=[Line("a", Decimal("1.50"))])),
    "tuple": (Sequence[int], (1, 2)),
    "json": (Any, {"b": [1, 2.0, True, None], "a": "x"}),
    "typed": (Any, [ID, Decimal("1.50"), date(2030, 1, 2), HOUR]),
    "typed keys": (Any, {ID: 1}),
}
OPTIONS = inspect.signature(App.task).parameters


def calls(app, seen):
    """Return (function, args, kwargs) by name. Each function notes its arguments in ``seen``."""

    def echo_of(name, annotation):
        def echo(value):
            seen[name] = repr(value)
            return value

        echo.__annotations__ = {"value": annotation, "return": annotation}
        keeps = {"keep_result": True} if "keep_result" in OPTIONS else {}
        return app.task(name=name.replace(" ", "_"), **keeps)(echo)

    found = {name: (echo_of(name, kind), [value], {}) for name, (kind, value) in VALUES.items()}

    def wrapped(first: int, second: int, third: int = 3): ...

    @app.task(name="wrapped")
    @functools.wraps(wrapped)
    def wrapper(*args, **kwargs):
        seen["wrapped"] = repr((args, kwargs))

    found["wrapped"] = (wrapper, [1], {"second": 2})
    if "variadic" in OPTIONS:

        @app.task(name="variadic", variadic=True)
        def variadic(first: int, *args: UUID, **kwargs: date):
            seen["variadic"] = repr((first, args, kwargs))

        found["variadic"] = (variadic, [1, ID], {"day": date(2030, 1, 2)})
    return found


def run_calls(address):
    """Return the calls and the results by name, each as it is stored and as it arrives."""
    seen, found, results = {}, {}, {}
    with SyncClient(address) as client:
        app, queue = App("shop", address=address), Queue(address, client)
        made = calls(app, seen)
        for name, (function, args, kwargs) in made.items():
            try:
                function.options(task_id=name).enqueue(*args, **kwargs)
            except ArgumentError:
                continue  # this version has no encoding for the value
            found[name] = {"payload": queue.client.get_task("shop", name).payload.decode()}
        queue.run(app)
        for name, stored in found.items():
            function = made[name][0]
            stored["arguments"] = seen[name]
            if "keep_result" in OPTIONS and name in VALUES:
                results[name] = {
                    "result": queue.client.wait("shop", name, timeout_s=30).decode(),
                    "value": repr(function.result(name, timeout_s=30)),
                }
        app.close()
    return found, results


@contextlib.contextmanager
def open_shop(path, client=None):
    from tests.outbox.shop import Shop

    engine = sa.create_engine(f"sqlite:///{path}")
    yield Shop(engine, client)
    engine.dispose()


def write_outbox(path):
    """Return an outbox with rows of each kind and state, as SQL."""
    from ddq.outbox.sqlalchemy import outbox_table
    from tests.outbox.shop import Crash

    def crash(*_):
        raise Crash

    options = {"delay": HOUR, "key": "k"} | ({"key_limit": 2} if "key_limit" in features() else {})
    with open_shop(path) as shop:
        outbox_table(sa.MetaData()).create(shop.engine)
        for task_id in ("retried", "rejected", "superseded"):
            shop.enqueue(task_id, **options)
        shop.relay(lambda requests, _: [InvalidArgument("no ü")] * len(requests))
        shop.table.retry([1])
        shop.enqueue("claimed", **options)
        with contextlib.suppress(Crash):
            shop.relay(crash)
        shop.enqueue("superseded", "later", delay=DAY)
        shop.enqueue("waiting", "ü", **options, expire_after=DAY, retry_policy=RetryPolicy(7))
        shop.enqueue(str(ID), due=datetime.now(UTC) + DAY, headers={"k": "ü"})
        for mode in ("DEBOUNCE", "DEBOUNCE_OR_FOLLOW", "REPLACE_IF_SCHEDULED"):
            shop.enqueue(mode, "first", delay=HOUR)
            shop.enqueue(mode, "second", delay=DAY, on_conflict=OnConflict[mode])
        shop.cancel("cancelled")
        shop.cancel_key("cancelled key")
        shop.cancel_key("revoked key", revoke_lease=True)
    with contextlib.closing(sqlite3.connect(path)) as database:
        return [*database.iterdump()]


def relay_outbox(path, statements):
    """Relay an outbox, retry its rejected rows, and return the rows and tasks at each step."""
    from ddq.outbox import RowState
    from ddq.testing import temporary_queue

    def look():
        rows = {f"row {row.id}": plain(row) for each in RowState for row in shop.table.rows(each)}
        tasks = {name: each for name, each in read(queue.address).items() if "task " in name}
        for each in tasks.values():
            # These depend on the moment of the relay.
            del each["create_time"], each["update_time"], each["incarnation"]
            if each["state"] == "CANCELLED":
                del each["due_time"]
        return rows | tasks

    with contextlib.closing(sqlite3.connect(path)) as database:
        database.executescript("\n".join(statements))
    with temporary_queue() as queue, open_shop(path, queue.client) as shop:
        for name in ("cancelled", "cancelled key", "revoked key"):
            queue.client.enqueue(
                "shop", task_id=name, key=name, due=datetime(2026, 1, 1, tzinfo=UTC)
            )
        steps = [look()]
        shop.relay()
        steps.append(look())
        shop.table.retry()
        shop.relay()
        return [*steps, look()]
