"""The application of these tests. Its tasks write a line to the file `runs` when they start."""

import ctypes
import json
import os
import sys
import time
from pathlib import Path

from celery import Celery, Task, signals
from kombu import Queue
from kombu.common import Broadcast
from kombu.exceptions import OperationalError

FOLDER = Path(os.environ["SHOP_FOLDER"])

app = Celery("shop", backend=os.environ["SHOP_BACKEND"])
app.conf.update(
    broker_url=os.environ["SHOP_BROKER"],
    broker_transport="ddq.celery:Transport",
    broker_connection_retry_on_startup=True,
    task_queues=[Queue("celery"), Queue("mail out/ü"), Broadcast("everyone")],
    beat_schedule={"tick": {"task": "note", "schedule": 0.5, "args": ["tick"]}},
)
app.conf.update(json.loads(os.environ.get("SHOP_SETTINGS", "{}")))


def write(name):
    with (FOLDER / "runs").open("a") as runs:
        print(name, file=runs)


@app.task(name="note")
def note(name, until=None):
    write(name)
    while until and not (FOLDER / until).exists():
        time.sleep(0.02)
    return name


@app.task(name="late", acks_late=True, bind=True)
def late(self, name, until=None):
    return note(f"{name}{'+' * self.request.delivery_info['redelivered']}", until)


@app.task(name="block")
def block(seconds):
    """Hold up the event loop of gevent or eventlet, as a library in C does."""
    ctypes.CDLL(None).sleep(seconds)


@app.task(name="add")
def add(*numbers):
    return sum(numbers[0] if isinstance(numbers[0], list) else numbers)


@app.task(name="flaky", bind=True)
def flaky(self):
    if self.request.retries < 2:
        raise self.retry(countdown=0.1)
    return self.request.retries, "grpc" in sys.modules


@app.task(name="again", acks_late=True, bind=True)
def again(self, until):
    note(f"try{self.request.retries}", until)
    if not self.request.retries:
        raise self.retry(countdown=0)


@app.task(name="early_again", bind=True)
def early_again(self, until):
    note(f"try{self.request.retries}", until)
    if not self.request.retries:
        raise self.retry(countdown=0)


@app.task(name="swap", bind=True)
def swap(self, until):
    note("first", until)
    return self.replace(note.si("then") | add.si(1))


@app.task(name="fail")
def fail(until):
    raise ValueError(note("first", until))


@app.task(name="rescue")
def rescue(_task_id):
    """Celery publishes an error callback with one parameter, and calls the others itself."""
    write("then")


@app.task(name="forward")
def forward(until):
    note("forward", until)
    try:
        note.delay("forwarded")
    except OperationalError:
        write("outage")


class Static(Task):
    @staticmethod
    def before_start(_task_id, args, _kwargs):
        write(f"before-{args[0]}")


class OfClass(Task):
    @classmethod
    def before_start(cls, _task_id, args, _kwargs):
        write(f"before-{args[0]}")


for base in (Static, OfClass):
    app.task(write, name=base.__name__, base=base)


@signals.celeryd_after_setup.connect
def _register_late(**_):
    app.task(write, name="latecomer")


def web(_environ, respond):
    """Publish a task for each request, as a WSGI application."""
    note.delay("web")
    respond("200 OK", [])
    return [b"sent"]


if os.environ.get("SHOP_PRELOADS"):
    note.delay("preloaded")
