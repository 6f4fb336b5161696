"""`ddq work` runs a project's tasks from its settings alone."""

import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from chaos.clusters.postgres import running_postgres
from ddq.base.exit_codes import ExitCode

WORK = ["-P", "-c", "import sys; from ddq.cli import main; sys.exit(main())", "work"]
SHELL = ["-m", "django", "shell", "-v0", "-c"]
VIEWS = """
from django.tasks import task

urlpatterns = []

@task
async def in_view():
    print("ran in_view")
"""
PACKAGE_SETTINGS = """
INSTALLED_APPS += ["django.contrib.auth", "django.contrib.contenttypes", "maintenance_tasks"]
TASKS["default"]["OPTIONS"]["imports"] = ["maintenance_tasks.runner"]
"""
BACKFILL = """
from maintenance_tasks import MaintenanceTask

class Backfill(MaintenanceTask):
    def collection(self):
        return ["ann", "bob"]

    def process(self, item):
        print("filled", item)
"""
START_BACKFILL = """
from django.core.management import call_command
from newsletter.tasks import welcome

call_command("migrate")
call_command("maintenance_tasks", "run", "newsletter.maintenance_tasks.Backfill")
welcome.enqueue("cy")
"""
ENQUEUE_IN_BOTH_QUEUES = """
from django.core.management import call_command
from newsletter.tasks import subscribe, welcome

call_command("migrate")
welcome.enqueue("ann")
subscribe.enqueue("bob")
"""
POOL_SETTINGS = """
import psycopg

class WithLogin(psycopg.Connection):
    @classmethod
    def connect(cls, *args, **kwargs):
        return super().connect(*args, **kwargs | {{"user": "{PGUSER}"}})

options = dict(host="{PGHOST}", hostaddr="", port=5432, user="{PGUSER}", pool=dict(min_size=1))
DATABASES["default"] = dict(
    ENGINE="django.db.backends.postgresql", NAME="{PGDATABASE}", OPTIONS=options
)
"""
LOGIN_BY_POOL = 'options["user"] = "unknown"; options["pool"]["connection_class"] = WithLogin'
HOLD_POOL = """
import time
from ddq.outbox.django.models import Row

@task
def hold_pool():
    welcome.enqueue("ann")
    while Row.objects.exists():
        time.sleep(0.05)
"""
START_HOLD_POOL = """
from django.core.management import call_command
from newsletter.tasks import hold_pool

call_command("migrate")
hold_pool.enqueue()
"""
POLL_AFTER_CUT = """
import psycopg
from django.core.management import call_command
from ddq.outbox import bounded
from newsletter.tasks import welcome

bounded.LINGER_S = 3_600
call_command("migrate")
task_id = welcome.enqueue("ann").id
with psycopg.connect("host={PGHOST} user={PGUSER} dbname={PGDATABASE}", autocommit=True) as admin:
    for _ in range(3):
        print(welcome.get_result(task_id).status)
        admin.execute(
            "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity "
            "WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"
        )
"""


@pytest.fixture(autouse=True)
def _project(ddq_queue, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(Path(__file__).with_name("project"), tmp_path / "project"))
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "newsletter.settings")


def append(name, text):
    with Path("newsletter", name).open("a") as file:
        file.write(text)


def python(*arguments, status=0, **environment):
    done = subprocess.run(
        [sys.executable, *arguments],
        env=os.environ | environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_a_worker_of_one_queue_enqueues_for_another_at_its_own_address(ddq_queue):
    append("urls.py", VIEWS)
    append("settings.py", 'INSTALLED_APPS.remove("ddq.outbox.django")\n')
    append("settings.py", 'ROOT_URLCONF = "newsletter.urls"')
    append("tasks.py", 'from ddq.django_tasks import queue_app; queue_app("mail")')
    python(
        *SHELL,
        "from newsletter import tasks, urls;"
        "tasks.welcome.enqueue('ann'); tasks.subscribe.enqueue('bob'); urls.in_view.enqueue()",
    )
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        said = python(
            *WORK,
            "django.tasks:default/default",
            "--count=2",
            f"--address={ddq_queue.address}",
            DDQ_ADDRESS=f"127.0.0.1:{unused.getsockname()[1]}",
        )
    assert "ran in_view" in said
    assert "state=RUNNING" not in said
    assert "2 acked" in said
    assert len(ddq_queue.tasks("mail")) == 2


def test_a_worker_relays_the_rows_of_every_queue(ddq_queue):
    python(*SHELL, ENQUEUE_IN_BOTH_QUEUES)
    assert list(ddq_queue.client.list_topics()) == []
    said = python(*WORK, "django.tasks:default", "--count=2")
    assert "Welcome, ann" in said
    assert "2 acked" in said


def test_a_published_package_runs_through_the_outbox(ddq_queue, monkeypatch):
    """The package is django-maintenance-tasks."""
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "newsletter.production")
    append("production.py", PACKAGE_SETTINGS)
    append("maintenance_tasks.py", BACKFILL)
    assert "filled" not in python(*SHELL, START_BACKFILL)
    assert list(ddq_queue.client.list_topics()) == []
    said = python(*WORK, "django.tasks:default", "--count=2")
    assert "filled ann\nfilled bob\n" in said
    assert "Welcome, cy" in said
    assert said.count("newsletter.tasks.subscribe") == 1
    assert "2 acked" in said


@pytest.mark.parametrize("settings", ["", LOGIN_BY_POOL], ids=["plain", "login_by_pool"])
def test_two_relays_and_a_task_run_with_a_pool_of_one_connection(settings):
    with running_postgres() as server:
        append("settings.py", POOL_SETTINGS.format(**server.environment) + settings)
        append("tasks.py", HOLD_POOL)
        python(*SHELL, START_HOLD_POOL)
        assert "2 acked" in python(*WORK, "django.tasks:default", "--count=2")


@pytest.mark.parametrize("settings", ["", LOGIN_BY_POOL], ids=["plain", "login_by_pool"])
def test_get_result_survives_a_cut_connection(settings):
    with running_postgres() as server:
        append("settings.py", POOL_SETTINGS.format(**server.environment) + settings)
        append("settings.py", '\nTASKS["default"]["OPTIONS"] = {"results": True}')
        assert python(*SHELL, POLL_AFTER_CUT.format(**server.environment)).count("READY") == 3


@pytest.mark.parametrize(
    ("target", "settings", "message"),
    [
        ("django.tasks:default", "", "set DJANGO_SETTINGS_MODULE"),
        ("django.tasks:mail", "newsletter.settings", "TASKS has no backend 'mail'"),
    ],
)
def test_a_mistake_ends_the_command_without_a_traceback(target, settings, message):
    said = python(*WORK, target, status=ExitCode.USAGE, DJANGO_SETTINGS_MODULE=settings)
    assert message in said
    assert "Traceback" not in said
