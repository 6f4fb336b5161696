"""Enqueues and cancels at a commit, with Django's real transactions."""

import json
import re
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from ddq.app import App
from ddq.app.limits import check_task
from ddq.client import NewTask, OnConflict, RetryPolicy
from ddq.config import LIMITS, UNLIMITED_ATTEMPTS
from ddq.errors import InvalidArgument

PROGRAM = """
import django, pytest
from django.conf import settings
from django.db import transaction
from ddq.app import App, ArgumentError

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(DATABASES={"default": dict(database), "other": dict(database)})
django.setup()

@App("shop").task
def ship(orders: list[int]): ...

with transaction.atomic():
    orders = [1]
    print(first := ship.enqueue_on_commit(orders))
    orders.append(2)
    assert ship.cancel(first).name == "NOT_FOUND"
    with pytest.raises(ArgumentError):
        ship.enqueue_on_commit("x")
    with pytest.raises(TypeError, match="timedelta"):
        ship.options(delay=30).enqueue_on_commit([])
with transaction.atomic("other"):
    ship.options(using="other").options(task_id="rolled back").enqueue_on_commit([3])
    ship.options(task_id="at once").enqueue_on_commit([4])
    transaction.set_rollback(True, "other")
"""


@pytest.mark.slow
def test_only_committed_calls_are_enqueued_as_they_were(app, ddq_queue):
    @app.task
    def ship(orders: list[int]): ...

    first = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True).strip()
    found = {call.id: call.arguments["orders"] for call in ddq_queue.enqueued(ship)}
    assert found == {first: [1], "at once": [4]}


def test_without_django_the_error_says_what_to_do(app, monkeypatch):
    monkeypatch.setitem(sys.modules, "django.db", None)
    with pytest.raises(ImportError, match="needs Django; install it, or call enqueue"):
        app.task(lambda: None).enqueue_on_commit()


FAILURES = """
import json, logging, sys
from datetime import timedelta
import django, pytest
from django.conf import settings
from django.db import transaction
from ddq.app import App
from ddq.client import Client, OnConflict
from ddq.errors import DdqError, TaskIdConflict

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
# This LOGGING disables the loggers that exist, as those of ddq do by now.
settings.configure(DATABASES={"default": dict(database), "other": database}, LOGGING={"version": 1})
django.setup()
reports, timeouts, others = [], [], []
handler = logging.Handler()
handler.emit = lambda record: reports.append(record.getMessage())
logging.getLogger().addHandler(handler)

def remind(text: str): ...
app = App("shop")
up = app.task(remind).options(delay=timedelta(hours=1))
down = App("shop", address=sys.argv[1]).task(remind).options(timeout_s=0.4)

for name in ("taken", "cancelled", "kept", "moved"):
    up.options(task_id=name).enqueue("old")
up.options(key="a").enqueue("old")
up.options(key="b", task_id="key kept").enqueue("old")
with pytest.raises(TaskIdConflict, match="but 2 of"), transaction.atomic():
    up.options(task_id="taken").enqueue_on_commit("conflict")
    up.cancel_on_commit("cancelled")
    up.cancel_on_commit("moved")
    up.options(task_id="moved").enqueue_on_commit("conflict")
    up.options(task_id="moved", on_conflict=OnConflict.DEBOUNCE).enqueue_on_commit("new")
    app.cancel_by_key_on_commit("a")
    up.options(key="a", task_id="moved by key").enqueue_on_commit("new")
    with transaction.atomic():
        up.cancel_on_commit("kept")
        transaction.set_rollback(True)
    transaction.on_commit(lambda: others.append("ran"))
with transaction.atomic("other"):
    up.options(using="other").cancel_on_commit("kept")
    up.options(using="other").cancel_by_key_on_commit("b")
    app.cancel_by_key_on_commit("b", using="other")
    up.cancel_on_commit("kept", using="other")
    up.cancel_by_key_on_commit("b", using="other")
    transaction.set_rollback(True, "other")
with pytest.raises(TaskIdConflict), transaction.atomic():
    transaction.on_commit(lambda: up.options(task_id="taken", key="k").enqueue_on_commit("new"))
    up.options(task_id="after a callback").enqueue_on_commit("new")
with transaction.atomic():
    up.enqueue_on_commit("rolled back, so the next failure is raised")
    transaction.set_rollback(True)
with pytest.raises(TaskIdConflict):
    up.options(task_id="taken").enqueue_on_commit("outside a transaction")

enqueue = Client.enqueue
def noting(self, *args, timeout_s, **options):
    timeouts.append(timeout_s)
    return enqueue(self, *args, timeout_s=timeout_s, **options)
Client.enqueue = noting
for commit in range(2):
    with pytest.raises(DdqError, match="but 20 of"), transaction.atomic():
        for number in range(20):
            down.options(task_id=f"lost {commit}.{number}").enqueue_on_commit("")
        up.options(task_id=f"other queue {commit}").enqueue_on_commit("new")
print(json.dumps([reports, timeouts, others]))
"""


@pytest.mark.slow
def test_every_request_of_a_commit_is_tried_and_each_failure_is_logged(app, ddq_queue, tmp_path):
    @app.task
    def remind(text: str): ...

    command = [sys.executable, "-c", FAILURES, f"unix:{tmp_path}/none"]
    reports, timeouts, others = json.loads(subprocess.check_output(command))
    assert {call.id: call.arguments["text"] for call in ddq_queue.enqueued(remind)} == {
        **dict.fromkeys(["taken", "kept", "key kept"], "old"),
        **dict.fromkeys(["moved", "moved by key", "other queue 0", "other queue 1"], "new"),
        "after a callback": "new",
    }
    assert others == ["ran"]
    lost = [f"lost {commit}.{number}" for commit in range(2) for number in range(20)]
    failed = [re.search("enqueue remind as the task (.*?) failed", each)[1] for each in reports]
    assert failed == ["taken", "moved", "taken with the key k", *lost]
    assert "not sent" in reports[-1]
    assert "taken effect" not in reports[-1]
    assert "give on_conflict=OnConflict.DEBOUNCE" in reports[1]
    # Each commit waits once for the queue that is down, and allows the other queue its full time.
    assert [each for each in timeouts if each > 0.1] == [0.4, 15, 0.4, 15]
    assert len(timeouts) > 4


@pytest.mark.slow
def test_failures_and_batches_of_commits():
    cases = Path(__file__).with_name("commit_cases.py")
    subprocess.run([sys.executable, "-m", "pytest", "-p", "no:cacheprovider", cases], check=True)


MS, YEARS = timedelta(milliseconds=1), timedelta(milliseconds=LIMITS.delay_max_ms)
DEBOUNCE = {"on_conflict": OnConflict.DEBOUNCE}
EDGES = [
    *({"delay": each} for each in (-MS / 2, 0 * MS, YEARS, YEARS + MS / 2)),
    *({"due": datetime.now(UTC) + each * YEARS} for each in (-1, 0.99, 1.01)),
    *({"expire_after": each} for each in (-MS, 0 * MS, MS / 2, YEARS, YEARS + MS)),
    *({name: text} for name in ("id", "key") for text in ("ü" * 128, "ü" * 129, "a\n", "\x85")),
    {"key": ""},
    *({"payload": b"x" * (LIMITS.payload_max_bytes + more)} for more in (0, 1)),
    *({"headers": dict.fromkeys(map(str, range(count)), "")} for count in (64, 65)),
    *({"headers": {"k" * size: ""}} for size in (0, 128, 129)),
    *({"headers": {"k": "v" * (LIMITS.headers_max_bytes - less)}} for less in (0, 1)),
    *({"on_conflict": each} for each in (0, 99)),
    {"expected_revision": 1},
    {"debounce_limit": MS},
    *(
        {"on_conflict": OnConflict.DEBOUNCE_OR_FOLLOW, "debounce_limit": each}
        for each in (None, MS)
    ),
    *(DEBOUNCE | {"debounce_limit": each} for each in (0 * MS, MS, YEARS + MS)),
    *(
        {"retry_policy": RetryPolicy(**{name: value})}
        for name, values in {
            "max_attempts": (0, 1, 10_000, 10_001, UNLIMITED_ATTEMPTS),
            "initial_backoff": (-MS, 0 * MS, timedelta(days=1), timedelta(days=2)),
            "max_backoff": (-MS, timedelta(days=30), timedelta(days=31)),
            "multiplier": (0.5, 1, 100, 101, float("nan")),
            "jitter": (-0.1, 0, 1, 1.1),
        }.items()
        for value in values
    ),
    {"retry_policy": RetryPolicy(initial_backoff=2 * MS, max_backoff=MS)},
]


def test_the_checks_before_a_commit_agree_with_the_server(ddq_queue):
    def rejection(call, *args, **options):
        try:
            call(*args, **options)
        except InvalidArgument as error:
            return type(error), error.violations[0].field
        return None

    rejected = 0
    for number, edge in enumerate(EDGES):
        options = dict(edge)
        task_id = options.pop("id", str(number))
        expected = rejection(ddq_queue.client.enqueue, "shop", task_id=task_id, **options)
        assert rejection(check_task, NewTask(**options), task_id) == expected, str(edge)[:99]
        rejected += expected is not None
    assert 0 < rejected < len(EDGES)


def test_a_bad_request_fails_before_django_is_asked(app):
    task = app.task(lambda: None)
    for request, message in [
        (task.options(delay=-MS).enqueue_on_commit, "delay: is negative; give 0"),
        (lambda: task.cancel_on_commit(""), "id: has 0 bytes"),
        (lambda: task.cancel_by_key_on_commit("a\n"), "key: has control characters"),
        (lambda: app.cancel_by_key_on_commit(""), "key: has 0 bytes"),
        (App("a b").task(lambda: None).enqueue_on_commit, "topic: has to be"),
    ]:
        with pytest.raises(InvalidArgument, match=message):
            request()
    with pytest.raises(TypeError, match=r"options\(using="):
        task.enqueue_on_commit(using="other")
    with pytest.raises(TypeError, match="id"):
        task.cancel_on_commit(7)
    with pytest.raises(TypeError, match="timeout_s"):
        task.options(timeout_s=MS).enqueue_on_commit()
