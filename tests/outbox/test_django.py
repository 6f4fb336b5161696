"""The Django adapter and `ddq outbox`, in processes of their own, since settings are global."""

import json
import os
import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest
import sqlalchemy as sa

from tests.outbox.shop import locked

pytestmark = pytest.mark.slow

TASKS = """
from ddq.app import App
from ddq.outbox.django import DjangoOutbox

app = App("shop", outbox=DjangoOutbox("default", "other"))

@app.task
def note(text: str):
    print(text)
"""

PRODUCER = """
import asyncio, django, pytest
django.setup()
from django.core.management import call_command
from django.db import transaction
from tasks import note

for alias in ("default", "other"):
    call_command("migrate", database=alias)
call_command("makemigrations", "--check")
with transaction.atomic():
    note.options(task_id="100% :taken").enqueue_on_commit("committed")
    note.cancel_on_commit(note.enqueue_on_commit("cancelled"))
    with transaction.atomic():
        note.enqueue_on_commit("rolled back")
        note.options(using="other").enqueue_on_commit("other")
        transaction.set_rollback(True)
asyncio.run(note.enqueue_on_commit_async("async"))
with pytest.raises(ValueError, match="DjangoOutbox.'default', 'other', 'third'"):
    note.options(using="third").enqueue_on_commit("")

from django.db import connection
from ddq.errors import OutcomeUnknown
note.options(task_id="direct").enqueue_on_commit("cancelled directly")
note.options(key="direct", using="other").enqueue_on_commit("cancelled directly")
with transaction.atomic():
    note.enqueue_on_commit("rolled back")
    if connection.vendor == "sqlite":
        with pytest.raises(OutcomeUnknown, match="one writer"):
            note.options(timeout_s=1).cancel("direct")
    else:
        assert note.cancel("direct")
    transaction.set_rollback(True)
if connection.vendor == "sqlite":
    note.cancel("direct")
assert asyncio.run(note.cancel_by_key_async("direct")).cancelled == 1

from asgiref.sync import async_to_sync
from ddq.errors import TaskPending
from tasks import app
kept = app.task(note, name="kept", keep_result=True)
with transaction.atomic("other"):
    with pytest.raises(TaskPending):
        kept.result(kept.options(using="other").enqueue_on_commit(""), timeout_s=0)
    task_id = kept.options(using="other").enqueue_on_commit("")
    with pytest.raises(TaskPending, match="has committed"):
        async_to_sync(kept.result_async)(task_id, timeout_s=0)
    transaction.set_rollback(True, "other")
with pytest.raises(TaskPending):
    asyncio.run(kept.result_async("100% :taken", timeout_s=0))

from django.db.backends.signals import connection_created
from ddq.outbox import bounded
bounded.LINGER_S, opened = 3_600, []
connection_created.connect(lambda **_: opened.append(1), weak=False)
for _ in range(20):
    with pytest.raises(TaskPending):
        kept.result("100% :taken", timeout_s=0)
assert len(opened) <= 2 * bounded.THREADS_MAX_COUNT
"""

WAITER = """
import asyncio, django, pytest, sqlite3
django.setup()
from django.db import connection, transaction
from ddq.errors import TaskPending
from tasks import app, note

# Django cannot connect to a locked SQLite file, so this program holds that lock and pauses it.
is_sqlite = connection.vendor == "sqlite"
holder = sqlite3.connect(connection.settings_dict["NAME"] if is_sqlite else ":memory:")
holder.execute("BEGIN EXCLUSIVE")
kept = app.task(note, name="kept", keep_result=True)
with pytest.raises(TaskPending, match="did not reply"):
    asyncio.run(kept.result_async("a", timeout_s=0.05))
for _ in ("not connected", "connected"):
    with pytest.raises(TaskPending, match="did not reply"):
        kept.result("a", timeout_s=0.05)
    holder.rollback()
    connection.ensure_connection()
    holder.execute("BEGIN EXCLUSIVE")
if connection.vendor == "postgresql":
    with transaction.atomic(), connection.cursor() as cursor:
        with pytest.raises(TaskPending, match="did not reply"):
            kept.result("a", timeout_s=0.05)
        cursor.execute("SHOW statement_timeout")
        assert cursor.fetchone() == ("0",)
        cursor.execute("SET LOCAL statement_timeout = 50")
        with pytest.raises(TaskPending, match="did not reply"):
            kept.result("a", timeout_s=3_600)
print("ended")
"""

POLLER = """
import asyncio, django, pytest
django.setup()
from django.db import OperationalError, connection
from ddq.errors import TaskPending
from ddq.outbox import bounded
from tasks import App, DjangoOutbox, note

def cut():
    connection.cursor().execute(
        "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity "
        "WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"
    )

bounded.LINGER_S = 3_600
kept = App("shop", outbox=DjangoOutbox()).task(note, keep_result=True)
task_id = kept.enqueue_on_commit("")
polls = [
    lambda: kept.result(task_id, timeout_s=0),
    lambda: asyncio.run(kept.result_async(task_id, timeout_s=0)),
]
for poll in 2 * polls:
    cut()
    with pytest.raises(TaskPending, match="has committed"):
        poll()
cut()
connection.settings_dict["NAME"] = "gone"
for poll in polls:
    with pytest.raises(OperationalError, match='"gone" does not exist'):
        poll()
print("ended")
"""

TESTS = """
from datetime import timedelta
from contextlib import nullcontext
from django.db import transaction
from django.db.transaction import atomic
from django.test import TestCase, TransactionTestCase
from ddq.testing import temporary_queue
from tasks import app, note

def renew(name, outer, inner):
    with outer():
        for _ in range(2):
            with inner():
                note.cancel_on_commit(name)
                note.options(task_id=name).enqueue_on_commit("")

def renew_all():
    renew("one block", atomic, nullcontext)
    renew("nested", atomic, atomic)
    renew("no savepoint", lambda: atomic(savepoint=False), atomic)
    renew("two blocks", nullcontext, atomic)
    renew("no block", nullcontext, nullcontext)

class Base:
    def setUp(self):
        self.queue = self.enterContext(temporary_queue())

    def assert_only_single_transactions_renew(self):
        self.assertEqual([row.task_id for row in self.queue.rejected()], ["two blocks", "no block"])
        ids = {task.id for task in self.queue.tasks("shop")}
        self.assertEqual(ids, {"one block", "nested", "no savepoint"})

class Committing(Base, TransactionTestCase):
    def test_transactions(self):
        renew_all()
        self.assert_only_single_transactions_renew()

    def test_manual_commit(self):
        transaction.set_autocommit(False)
        renew("a", nullcontext, nullcontext)
        renew("b", nullcontext, atomic)
        transaction.commit()
        transaction.set_autocommit(True)
        assert len(self.queue.tasks("shop")) == 2

class Test(Base, TestCase):
    def test_transactions(self):
        with self.captureOnCommitCallbacks() as callbacks:
            renew_all()
        assert callbacks == []
        self.assert_only_single_transactions_renew()
        with self.assertNumQueries(1):
            note.enqueue_on_commit("")

    def test_a_rollback_does_not_undo_a_direct_cancel(self):
        task_id = note.enqueue_on_commit("a")
        with atomic():
            assert note.cancel(task_id)
            transaction.set_rollback(True)
        assert self.queue.enqueued(note) == []

    def test_sync(self):
        note.options(delay=timedelta(hours=1)).enqueue_on_commit("a")
        assert [call.delay for call in self.queue.enqueued(note)] == [timedelta(hours=1)]
        assert len(self.queue.run(app)) == 1

    async def test_async(self):
        await note.enqueue_on_commit_async("a")
        with self.assertRaisesMessage(RuntimeError, "relay_async"):
            self.queue.enqueued(note)
        await self.queue.relay_async()
        assert len(self.queue.enqueued(note)) == 1
        await note.enqueue_on_commit_async("b")
        assert len(await self.queue.run_async(app)) == 2
"""


@pytest.fixture
def run(engine, tmp_path, ddq_queue):
    url = engine.url
    other = {"ENGINE": "django.db.backends.sqlite3", "NAME": "other.db"}
    default = other | {"NAME": url.database}
    if engine.name == "postgresql":
        default |= {
            "ENGINE": "django.db.backends.postgresql",
            "HOST": url.query["host"],
            "USER": url.username,
        }
    databases = {"default": default, "other": other}
    settings = f"INSTALLED_APPS = ['ddq.outbox.django']\nDATABASES = {databases}"
    for name, text in {"settings": settings, "tasks": TASKS, "tests": TESTS}.items():
        (tmp_path / f"{name}.py").write_text(text)

    def run(program, *words, status=0):
        done = subprocess.run(
            [Path(sys.executable).with_name(program), *words],
            cwd=tmp_path,
            env=os.environ | {"DJANGO_SETTINGS_MODULE": "settings"},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == status, done.stderr
        return done.stderr if status else done.stdout

    return run


def schema(engine):
    found = sa.inspect(engine)
    columns = [(c["name"], str(c["type"]), c["nullable"]) for c in found.get_columns("ddq_outbox")]
    return columns, {each["name"]: each["column_names"] for each in found.get_indexes("ddq_outbox")}


def test_a_worker_relays_the_committed_rows_of_each_database(run, engine):
    def outbox(command, *words, status=0):
        return run("ddq", "outbox", command, "tasks:app", *words, status=status)

    of_sqlalchemy = schema(engine)
    with engine.begin() as connection:
        connection.execute(sa.text("DROP TABLE ddq_outbox"))
    assert "manage.py migrate" in outbox("status", status=1)
    run("python", "-c", PRODUCER)
    assert schema(engine) == of_sqlalchemy
    statuses = [json.loads(line) for line in outbox("status", "--json").splitlines()]
    assert [(each["waiting"], each["oldest_age_s"] > 0) for each in statuses] == [(4, 1), (1, 1)]

    ran = run("ddq", "work", "tasks:app", "--count", "3", "--concurrency", "1")
    assert sorted(ran.split()) == ["async", "committed", "other"]
    assert "give --database" in outbox("retry", "2", status=2)


def test_a_locked_table_ends_a_wait_and_lets_the_process_exit(run, engine):
    with nullcontext() if engine.name == "sqlite" else locked(engine):
        assert "ended" in run("python", "-c", WAITER)


@pytest.mark.parametrize("engine", ["postgresql"], indirect=True)
def test_a_lookup_survives_a_cut_connection_but_reports_a_lost_database(run, engine):
    engine.dispose()  # The program would cut the fixture's idle connection too.
    assert "ended" in run("python", "-c", POLLER)


def test_the_test_queue_sees_the_rows_of_a_test_case(run):
    assert "Found 6 test(s)" in run("python", "-m", "django", "test")
