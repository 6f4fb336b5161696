"""An application that has only the URL and CELERY_LOADER, or a leftover ``broker_transport``."""

import os
import subprocess
import sys

import pytest
from kombu import Connection

from ddq.celery import launcher, settings
from tests.celery_broker.site import PATIENCE_S, until
from tools.repo import ROOT

LOADER = {"CELERY_LOADER": "ddq.celery:Loader"}
PLAIN = """
from celery import Celery

app = Celery("plain")
"""
DJANGO = """
import os
from celery import Celery

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
app = Celery("project")
app.config_from_object("django.conf:settings", namespace="CELERY")

@app.task(name="note")
def note():
    from django.apps import apps
    open("runs", "w").write(f"ready={apps.ready}")
"""
SUBCLASS = """
from celery import Celery
from celery.loaders.app import AppLoader

class Own(AppLoader):
    def read_configuration(self):
        return {"task_default_queue": "own"}

class App(Celery):
    loader_cls = Own

app = App("own")
"""


def celery(site, *words):
    env = os.environ | LOADER | {"PYTHONPATH": str(ROOT), "SHOP_FOLDER": str(site.folder)}
    command = [sys.executable, "-m", "celery", *words]
    subprocess.run(command, env=env, cwd=site.folder, timeout=PATIENCE_S, check=True)


@pytest.mark.parametrize(
    ("name", "text", "flags", "queue"),
    [
        ("plain", PLAIN, ["-A", "plain"], "celery"),
        ("own", SUBCLASS, ["-A", "own"], "own"),
        ("celeryconfig", "task_default_queue = 'configured'", [], "configured"),
    ],
    ids=["plain", "own loader", "no application"],
)
def test_the_variable_adds_the_scheme_and_keeps_the_settings(site, name, text, flags, queue):
    (site.folder / "celeryconfig.py").write_text("task_default_queue = 'stray'")
    (site.folder / f"{name}.py").write_text(text)
    celery(site, *flags, "-b", site.url, "call", "note")
    assert site.counts(f"{site.namespace}.{queue}").enqueued == 1


def test_a_django_project_runs_with_the_url_and_the_variable(site):
    (site.folder / "project.py").write_text(DJANGO)
    (site.folder / "settings.py").write_text(f"SECRET_KEY = 'a'\nCELERY_BROKER_URL = {site.url!r}")
    site.send("note")
    site.start(sys.executable, "-m", "celery", "-A", "project", "worker", "-P", "solo", env=LOADER)
    assert until(lambda: site.runs) == ["ready=True"]


@pytest.mark.parametrize("url", ["memory://", "redis://localhost/0", "amqp://guest@127.0.0.1//"])
@pytest.mark.parametrize("source", ["settings", "environment"])
def test_another_brokers_url_does_not_lead_to_the_default_address(site, monkeypatch, url, source):
    app = site.publisher(url if source == "settings" else None)
    if source == "settings":
        monkeypatch.setattr("ddq.celery.urls.current_app", app)
    else:
        monkeypatch.setenv("CELERY_BROKER_URL", url)
    monkeypatch.setattr(launcher, "helper_path", lambda *_, **__: pytest.fail("it has connected"))
    # Eager tasks make the transport, and never connect.
    transport = app.connection().create_transport()
    with pytest.raises(ValueError, match="localhost:50051; remove broker_transport"):
        transport.establish_connection()
    assert Connection("ddq://localhost").create_transport().driver_type == "ddq"
    app.conf.broker_transport = None
    assert app.connection().transport_cls == url.partition(":")[0]


@pytest.mark.parametrize(("scheme", "count"), [("redis", 1), ("grpc", 0), ("ddq", 0)])
def test_any_scheme_works_with_the_address_of_a_server(site, monkeypatch, caplog, scheme, count):
    monkeypatch.setattr(settings, "_warned", {})
    app = site.publisher(site.url.replace("ddq", scheme, 1))
    monkeypatch.setattr("ddq.celery.urls.current_app", app)
    app.send_task("note")
    assert (site.counts().enqueued, caplog.text.count("broker_transport selects ddq")) == (1, count)
