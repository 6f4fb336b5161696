"""The workers' application. Its tasks record each step, and can wait for the test's release."""

import ctypes
import json
import os
import time
from pathlib import Path

from celery import Celery, signals
from celery.worker.request import Request

from tests.celery_ecosystem.differential.journal import Journal

FOLDER, WORKER = Path(os.environ["SHOP_FOLDER"]), os.environ["SHOP_WORKER"]

app = Celery("shop", broker=os.environ["SHOP_BROKER"])
app.conf.update(json.loads(os.environ["SHOP_SETTINGS"]), broker_connection_retry_on_startup=True)


def record(kind, task=""):
    Journal(FOLDER).write(kind, WORKER, task)


class Recorded(Request):
    def on_accepted(self, pid, time_accepted):
        record("accepted", self.id)
        super().on_accepted(pid, time_accepted)

    def acknowledge(self):
        if self.task.acks_late:
            record("acked", self.id)
        super().acknowledge()


def work(task, is_held, blocks_s):
    name = task.request.id
    record("started", name)
    end_s = time.monotonic() + blocks_s
    while time.monotonic() < end_s:
        ctypes.CDLL(None).sleep(1)  # Like a database driver in C, this blocks an event loop.
    while is_held and not (FOLDER / f"release-{name}").exists():
        time.sleep(0.05)
    record("ended", name)


app.task(work, name="early", bind=True, Request=Recorded)
app.task(work, name="late", bind=True, Request=Recorded, acks_late=True)


@signals.task_prerun.connect
def _entered(task_id, **_):
    record("entered", task_id)


@signals.task_postrun.connect
def _left(task_id, state, **_):
    record("skipped" if state == "IGNORED" else "left", task_id)


@signals.worker_ready.connect
def _ready(**_):
    record("ready")


@signals.worker_shutting_down.connect
def _stopping(**_):
    record("stopping")
