"""An App with an outbox, and a relay that a test drives by hand."""

import contextlib
from datetime import timedelta

import sqlalchemy as sa

from ddq.app import App
from ddq.client import OnConflict
from ddq.outbox.background import send_by
from ddq.outbox.relay import Relay
from ddq.outbox.sqlalchemy import SQLAlchemyOutbox
from ddq.outbox.table import RelayTable

HOUR = timedelta(hours=1)
DEBOUNCE = {"on_conflict": OnConflict.DEBOUNCE}


class Crash(BaseException):
    pass


class Shop:
    def __init__(self, engine, client=None):
        self.engine, self.client, self.runs = engine, client, []
        self.app = App("shop", outbox=SQLAlchemyOutbox(engine))
        (self.table,) = self.app.outbox.tables("shop")

        @self.app.task
        def note(text: str):
            self.runs.append(text)

        self.note = note

    def enqueue(self, task_id, text="", **options):
        with self.engine.begin() as using:
            self.note.options(using=using, task_id=task_id, **options).enqueue_on_commit(text)

    def cancel(self, task_id):
        with self.engine.begin() as using:
            self.note.cancel_on_commit(task_id, using=using)

    def cancel_key(self, key, **options):
        with self.engine.begin() as using:
            self.app.cancel_by_key_on_commit(key, using=using, **options)

    def sql(self, statement):
        with self.engine.begin() as connection:
            connection.execute(sa.text(statement))

    def expire_claims(self):
        self.sql("UPDATE ddq_outbox SET claimed_until_ms = 1")

    def send(self, requests, deadline_s):
        return self.client.run(send_by(self.client.client, requests, deadline_s))

    def relay(self, send=None):
        relay = Relay(RelayTable(self.table.database, "shop"), send or self.send)
        while relay.run_round():
            pass

    def get(self, task_id):
        return self.client.get_task("shop", task_id)

    def lease(self):
        (lease,) = self.client.retrieve("shop", wait=timedelta(seconds=30))
        return lease


@contextlib.contextmanager
def locked(engine):
    """Keep all other connections from reading the outbox."""
    with engine.connect() as connection:
        is_sqlite = engine.name == "sqlite"
        connection.exec_driver_sql("BEGIN EXCLUSIVE" if is_sqlite else "LOCK TABLE ddq_outbox")
        yield
