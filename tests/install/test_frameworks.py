"""A worker integrates with the oldest version of each framework, and leaves an older one alone."""

import os
import subprocess

import pytest

from ddq.client import RetryPolicy, TaskState
from ddq.testing import ddq_address, ddq_queue
from tests.cli.conftest import PROGRAM
from tests.install.conftest import install, run
from tools.repo import ROOT

__all__ = ["ddq_address", "ddq_queue"]
pytestmark = pytest.mark.timeout(300)

# In each program, check() returns whether the task runs with the integration.
FLASK = """
from flask import Flask, g
Flask("shop").app_context().push()
outer = g._get_current_object()
check = lambda: g._get_current_object() is not outer
"""
SEALED = """
db.session.execute(sqlalchemy.text("SELECT 1"))
kept.append(db.session if callable(getattr(db, "get_session", None)) else db.session())
def check():
    db.session.execute(sqlalchemy.text("SELECT 1"))
    errors = []
    for session in kept:
        try:
            session.execute(sqlalchemy.text("SELECT 1"))
        except RuntimeError as error:
            errors.append("load the row in the task" in str(error))
    return errors == [True] * len(kept)
"""
LITE = """
import flask, flask_sqlalchemy_lite, sqlalchemy
web = flask.Flask("shop")
web.config["SQLALCHEMY_ENGINES"] = {"default": "sqlite://"}
web.config["SQLALCHEMY_ASYNC_ENGINES"] = {"default": "sqlite+aiosqlite://"}
db = flask_sqlalchemy_lite.SQLAlchemy(web)
with web.app_context():
    kept = [db.session]
web.app_context().push()
kept += db.get_session("reports"), db.async_session.sync_session
"""
SQLALCHEMY = """
import flask, flask_sqlalchemy, sqlalchemy
web = flask.Flask("shop")
web.config["SQLALCHEMY_DATABASE_URI"] = "sqlite://"
db, kept = flask_sqlalchemy.SQLAlchemy(web), []
web.app_context().push()
"""
DJANGO = """
import django, django.conf, django.urls
django.conf.settings.configure(FORCE_SCRIPT_NAME="/shop")
django.setup(set_prefix=False)
from django.core.cache import cache
check = lambda: cache.set("a", 1) or django.urls.get_script_prefix() == "/shop/"
"""
SENTRY = """
import sentry_sdk
events = []
sentry_sdk.init("http://key@127.0.0.1:1/1", before_send=lambda event, _: events.append(event),
                default_integrations=False)
check = lambda: sentry_sdk.capture_message("a") or "ddq" in events[-1]["contexts"]
"""
TASKS = """
import ddq.app
app = ddq.app.App("shop")
@app.task
def in_thread():
    print(check())
@app.task
async def in_loop():
    print(check())
"""
VERSIONS = {
    "flask==2.2.0 werkzeug==2.2.0": (FLASK, True),
    "flask==2.1.3 werkzeug==2.1.2": (FLASK, True),
    "flask-sqlalchemy-lite aiosqlite": (LITE + SEALED, True),
    "flask-sqlalchemy==3.0.0 sqlalchemy==1.4.18": (SQLALCHEMY + SEALED, True),
    "django==3.2.4": (DJANGO, True),
    "django==3.2.3": (DJANGO, False),
    "django==2.2.28": (DJANGO, False),
    "sentry-sdk==2.0.0": (SENTRY, True),
    "sentry-sdk==1.45.0": (SENTRY, False),
}


@pytest.mark.parametrize("packages", VERSIONS)
def test_tasks_succeed(packages, locked_python, tmp_path, ddq_queue):
    program, is_integrated = VERSIONS[packages]
    install(locked_python, "--target", tmp_path / "old", *packages.split())
    (tmp_path / "shop.py").write_text(program + TASKS)
    for name in (b"in_thread", b"in_loop"):
        call = b'{"function":"%b","arguments":{}}' % name
        ddq_queue.client.enqueue("shop", call, retry_policy=RetryPolicy(max_attempts=1))
    variables = os.environ | {"PYTHONPATH": str(tmp_path / "old")}
    work = [locked_python, *PROGRAM[1:], "work", "shop:app", "--count", "2"]
    worker = subprocess.run(
        work, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=100, check=False
    )
    assert ddq_queue.tasks("shop", TaskState.DEAD) == []
    assert worker.stdout.split() == [str(is_integrated)] * 2, worker.stderr


def test_commits_and_the_outbox_work_with_django_5(locked_python, tmp_path):
    install(locked_python, "--target", tmp_path, "--no-deps", "django==5.2.*")
    options = {"cwd": ROOT, "env": os.environ | {"PYTHONPATH": str(tmp_path)}}
    assert run(locked_python, "-m", "django", "--version", **options).startswith("5.2")
    tests = ["tests/app/test_on_commit.py", "tests/outbox/test_django.py"]
    run(locked_python, "-m", "pytest", "-q", *tests, **options)
