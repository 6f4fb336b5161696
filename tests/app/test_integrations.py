"""Django and Sentry under ddq work. Neither can be unloaded, so each test has its own process."""

import json
import os
import subprocess
import sys
import time

import pytest

pytestmark = pytest.mark.slow

SETTINGS = """
INSTALLED_APPS = ["django.contrib.contenttypes"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}}
FORCE_SCRIPT_NAME = "/shop"
LOGGING = {"version": 1}  # disables the loggers that exist
"""
DJANGO = """
from asgiref.sync import sync_to_async
from django.contrib.contenttypes.models import ContentType  # needs django.setup()
from django.db import connection
from ddq.app import App
app = App("shop")

@app.task
def query():
    print("stale" if connection.connection else "fresh")
    connection.cursor().execute("select 1")
    connection.connection.close()  # as a restart of the database does

@app.task
async def query_async():
    await sync_to_async(query.function)()
"""
SENTRY = """
import json, sentry_sdk
from ddq.app import App

class Printed(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            crumbs = [each["message"] for each in event["breadcrumbs"]["values"]]
            line = json.dumps([event.get("user"), crumbs, event.get("tags") or {}])
            print(line + "\\n", end="")

sentry_sdk.init(dsn="http://key@127.0.0.1/1", transport=Printed)
app = App("shop")

@app.on_error
def report(job, error):
    sentry_sdk.capture_exception(error)
    sentry_sdk.set_tag("set by", "the hook")

@app.task
def fail(user: str | None):
    if user:
        sentry_sdk.set_user({"id": user})
        sentry_sdk.add_breadcrumb(message=user)
    raise ValueError

@app.task
async def fail_async(user: str | None):
    fail(user)
"""


@pytest.fixture
def work(ddq_queue, tmp_path):
    def run(source, calls, **environment):
        (tmp_path / "shop.py").write_text(source)
        (tmp_path / "settings.py").write_text(SETTINGS)
        for function, arguments in calls:
            payload = json.dumps(
                {"function": function, "arguments": arguments}, separators=(",", ":")
            )
            ddq_queue.client.enqueue("shop", payload.encode())
            time.sleep(0.002)  # due times are whole milliseconds
        main = "import sys; from ddq.cli import main; sys.exit(main())"
        return subprocess.run(
            [sys.executable, "-P", "-c", main, "work", "shop:app", "-n", str(len(calls))],
            cwd=tmp_path,
            env=os.environ | environment,
            capture_output=True,
            text=True,
            check=False,
        )

    return run


def test_django_is_set_up_and_no_task_gets_a_lost_connection(work):
    calls = [("query", {}), ("query_async", {})] * 2
    worker = work(DJANGO, calls, DJANGO_SETTINGS_MODULE="settings")
    assert worker.stdout.split() == ["fresh"] * 4, worker.stderr
    assert "4 acked" in worker.stderr


def test_wrong_django_settings_are_named(work):
    source = "from ddq.app import App\napp = App('shop')"
    worker = work(source, [("query", {})], DJANGO_SETTINGS_MODULE="setings")
    assert worker.returncode == 2
    assert "DJANGO_SETTINGS_MODULE=setings" in worker.stderr.splitlines()[-1]


def test_a_sentry_report_has_the_user_and_breadcrumbs_of_its_own_task_only(work):
    users = ["ann", "bob", None, None]
    calls = zip(["fail", "fail_async"] * 2, [{"user": user} for user in users], strict=True)
    worker = work(SENTRY, list(calls))
    assert [json.loads(line) for line in sorted(worker.stdout.splitlines())] == [
        [None, [], {}],
        [None, [], {}],
        [{"id": "ann"}, ["ann"], {}],
        [{"id": "bob"}, ["bob"], {}],
    ], worker.stderr


HOOKS = """
from asgiref.sync import sync_to_async
from django.core.cache import caches
from django.db import connections
from django.urls import get_script_prefix
from ddq.app import App
app = App("shop")
databases, backends = [], [caches["default"]]

def query(*_):
    database = connections["default"]
    database.cursor().execute("select 1")
    databases.append(database)

async def query_async(*_):
    await sync_to_async(query)()

for hook in (query, query_async):
    app.on_start(hook)
app.on_error({error_hook})

@app.on_stop
def report():
    print(len(databases), sum(each.connection is not None for each in databases))
    print(len(backends), len(set(map(id, backends))))

for hook in (query, query_async):
    app.on_stop(hook)

@app.task
def fail():
    backends.append(caches["default"])
    print(get_script_prefix())
    raise ValueError("card " + "declined")

@app.task
async def fail_async():
    fail()
"""


@pytest.mark.parametrize("error_hook", ["query", "query_async"])
def test_hooks_may_query_and_leave_nothing_behind(work, error_hook):
    calls = [("fail", {}), ("fail_async", {})] * 2
    worker = work(HOOKS.format(error_hook=error_hook), calls, DJANGO_SETTINGS_MODULE="settings")
    *prefixes, databases, backends = worker.stdout.splitlines()
    assert prefixes == ["/shop/"] * 4, worker.stderr
    assert databases == "8 0", "eight hooks query, and no connection stays open"
    assert backends == "5 5", "the import and each task have a cache client of their own"
    assert worker.stderr.count("failed in attempt 1: 'ValueError: card declined'") == 4


LATE_SETUP = """
import logging, os
from ddq.app import App
os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
app, log = App("shop"), logging.getLogger(__name__)

@app.task
def fail():
    log.warning("charging")
    raise ValueError("card " + "declined")
"""


def test_logging_settings_silence_neither_the_worker_nor_a_module_imported_earlier(work):
    log = work(LATE_SETUP, [("fail", {})]).stderr
    assert "charging" in log
    assert "card declined" in log


OWN_HANDLERS = """
import logging, sys
from ddq.app import App
app = App("shop")
console, mail = logging.StreamHandler(sys.stderr), logging.StreamHandler(sys.stdout)
mail.setLevel("ERROR")
handlers = {"ddq": console, "own": console, "mail": mail, "library": logging.NullHandler()}
for name, handler in handlers.items():
    logging.getLogger(name).addHandler(handler)

@app.task
def fail():
    for name in ("own.child", "mail", "library", "other"):
        logging.getLogger(name).warning("from %s", name)
    raise ValueError
"""


def test_each_record_is_printed_once_whichever_logger_has_a_handler(work):
    log = work(OWN_HANDLERS, [("fail", {})]).stderr
    for text in ("from own", "from mail", "from library", "from other", "failed in attempt"):
        assert log.count(text) == 1, log


BRIDGES = """
import asyncio, faulthandler, threading
from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from ddq.app import App
from ddq.testing import temporary_queue
settings.configure()
faulthandler.dump_traceback_later(50, exit=True)
app = App("shop")

def bridge():
    print(async_to_sync(asyncio.sleep)(0, threading.current_thread().name))

async def query():
    await sync_to_async(bridge)()

app.on_start(query)
with temporary_queue() as queue:
    for task in (app.task(query), app.task(bridge)):
        task.enqueue()
    queue.run(app)
bridge()
"""


def test_async_to_sync_works_during_and_after_a_run_of_the_test_queue():
    printed = subprocess.check_output([sys.executable, "-c", BRIDGES], text=True)
    assert printed.split() == ["MainThread"] * 4


CACHES = """
from asgiref.local import Local
from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.cache import caches
from ddq.app import App
redis = {"BACKEND": "django.core.cache.backends.redis.RedisCache"}  # never connects here
settings.configure(CACHES={"unused": {"BACKEND": "absent.Cache"}, "default": redis})
app, request, clients = App("shop"), Local(), []

@app.task
def touch():
    clients.append(caches["default"])
    print(clients.index(clients[-1]), hasattr(request, "user"))
    request.user = "ann"

@app.task
async def touch_async():
    await sync_to_async(touch.function)()
"""


def test_cache_clients_are_reused_but_request_state_is_not(work):
    worker = work(CACHES, [("touch", {}), ("touch_async", {})] * 2)
    assert worker.stdout.splitlines() == ["0 False", "1 False"] * 2, worker.stderr
