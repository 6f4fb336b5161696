"""Celery's transport with gevent, web servers and Flower: `make test-celery` installs those."""

import contextlib
import json
import shutil
import sys
import urllib.request

import pytest

from tests.bench.processes import free_port
from tests.celery_broker.site import SHOP, until
from tests.celery_broker.test_workers import assert_an_outage_repeats_nothing, assert_features_work
from tools.repo import ROOT


def get(port, path="/"):
    with (
        contextlib.suppress(OSError),
        urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=30) as reply,
    ):
        return reply.read()
    return None


def test_the_gevent_pool(site):
    assert_features_work(site, "gevent")


def test_the_gevent_pool_in_an_outage(site, route):
    assert_an_outage_repeats_nothing(site, route, "gevent")


@pytest.mark.parametrize("preloads", ["", "1"])
@pytest.mark.parametrize("server", ["gunicorn", "gunicorn gevent", "uwsgi"])
def test_a_web_server_publishes_from_its_forks(site, server, preloads):
    port = free_port()
    address = f"127.0.0.1:{port}"
    if server == "uwsgi":
        command = [shutil.which("uwsgi"), "--http-socket", address, "--module", f"{SHOP}:web"]
        command += ["--master", "--processes", "2", "--threads", "2", "--die-on-term"]
        command += ["--virtualenv", sys.prefix, "--chdir", str(ROOT)]
    else:
        command = [sys.executable, "-m", "gunicorn", "--bind", address, "--workers", "2"]
        command += ["-k", "gevent"] if "gevent" in server else ["--threads", "2"]
        command += ["--preload"] * bool(preloads) + [f"{SHOP}:web"]
    process = site.start(*command, env={"SHOP_PRELOADS": preloads})
    until(lambda: get(port))
    assert [get(port) for _ in range(10)] == [b"sent"] * 10
    assert site.counts().enqueued == 11 + bool(preloads)
    assert len(site.helpers) <= (1 if preloads else 2)
    process.terminate()
    until(lambda: process.poll() is not None and not site.helpers)


def test_flower_shows_workers_and_tasks(site):
    port = free_port()
    site.worker("--task-events")
    flags = "--address=127.0.0.1", f"--port={port}"
    site.celery("flower", *flags, env={"FLOWER_UNAUTHENTICATED_API": "true"})

    def api(path):
        return json.loads(get(port, f"/api/{path}") or "{}")

    until(lambda: api("workers?refresh=1").get("one@host", {}).get("stats"))
    until(lambda: site.send("add", 1, 2) and "SUCCESS" in json.dumps(api("tasks")))
    assert all(get(port, page) for page in ("/", "/worker/one@host"))
