"""Runs the application of shop.py against a ddq server."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

from celery import Celery

from ddq.base.child import launched
from ddq.errors import TopicNotFound
from tools.repo import ROOT

PATIENCE_S = 60
SHOP = "tests.celery_broker.shop"


def until(condition):
    end_s = time.monotonic() + PATIENCE_S
    while not (found := condition()):
        assert time.monotonic() < end_s, "the condition did not come true"
        time.sleep(0.05)
    return found


def helpers():
    """Return the process id of each live helper, with the folder of its site."""
    found = {}
    for path in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError, StopIteration):
            if (path / "cmdline").read_bytes().endswith(b"ddq-celery-helper\0"):
                names = (path / "environ").read_bytes().decode().split("\0")
                found[int(path.name)] = next(n[12:] for n in names if n[:12] == "SHOP_FOLDER=")
    return found


class Site(contextlib.ExitStack):
    """A namespace with its workers. ``app`` is a publisher in the test's own process."""

    def __init__(self, folder, client, url, backend):
        super().__init__()
        self.folder, self.client, self.url, self.backend = folder, client, url, backend
        self.namespace = url.rpartition("/")[2]
        self.topic = f"{self.namespace}.celery"
        self.app = self.publisher()

    def publisher(self, url=None, **settings):
        app = Celery("shop", backend=self.backend, set_as_current=False)
        settings = {"broker_transport": "ddq.celery:Transport", **settings}
        app.conf.update(broker_url=url or self.url, **settings)
        self.callback(app.close)
        return app

    def send(self, name, *args, **options):
        return self.app.send_task(name, args, **options)

    def start(self, *command, url=None, env=(), **settings):
        path = os.pathsep.join(filter(None, [str(ROOT), os.environ.get("PYTHONPATH")]))
        env = os.environ | dict(env) | {"PYTHONPATH": path, "C_FORCE_ROOT": "1"}
        env |= {"SHOP_FOLDER": str(self.folder), "SHOP_BACKEND": self.backend}
        env |= {"SHOP_BROKER": url or self.url, "SHOP_SETTINGS": json.dumps(settings)}
        with (self.folder / "log").open("a") as log:
            process = subprocess.Popen(
                launched(command), env=env, cwd=self.folder, stdout=log, stderr=log
            )
        self.callback(self.kill, process)
        return process

    def celery(self, *words, **options):
        return self.start(sys.executable, "-m", "celery", "-A", SHOP, *words, **options)

    def worker(self, *words, pool="solo", name="one", **options):
        ready = f"{name}@host ready."
        count = self.log.count(ready)
        flags = "--pool", pool, "--hostname", f"{name}@host", "--loglevel", "info"
        process = self.celery("worker", *flags, *words, **options)
        until(lambda: self.log.count(ready) > count or process.poll() is not None)
        assert process.poll() is None, self.log
        return process

    def kill(self, process):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def end_container(self, worker):
        """Kill a worker and the helpers, as the end of a container does."""
        for pid in self.helpers:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.kill(worker)

    def _text(self, name):
        return (self.folder / name).read_text() if (self.folder / name).exists() else ""

    @property
    def log(self):
        return self._text("log")

    @property
    def runs(self):
        return self._text("runs").split()

    @property
    def helpers(self):
        return [pid for pid, folder in helpers().items() if folder == str(self.folder)]

    def counts(self, topic=None):
        with contextlib.suppress(TopicNotFound):
            return self.client.stats(topic or self.topic).counts
        return None

    def state(self, result):
        """Wait for a task's final state."""
        until(result.ready)
        return result.state
