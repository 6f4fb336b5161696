"""Each method reads exactly the options that the table of docs/reference/tasks.md lists for it."""

import asyncio
import inspect
import re
from datetime import UTC, datetime, timedelta

import pytest

from ddq.app import App, AppGroup, TaskFunction
from ddq.app.connection import Connection
from ddq.app.function import Options
from ddq.base.task_options import OPTION_NAMES
from ddq.client import Client, OnConflict, RetryPolicy
from ddq.outbox import Outbox
from ddq.outbox.rows import columns_of
from tools.repo import ROOT

HOUR = timedelta(hours=1)
VALUES = {
    "task_id": "other",
    "delay": HOUR,
    "due": datetime.now(UTC) + HOUR,
    "headers": {"a": "b"},
    "retry_policy": RetryPolicy(max_attempts=2),
    "on_conflict": OnConflict.RETURN_EXISTING,
    "expected_revision": 7,
    "debounce_limit": HOUR,
    "expire_after": HOUR,
    "key": "other",
    "key_limit": 2,
    "cron": "@daily",
    "timezone": "Asia/Tokyo",
    "every": HOUR,
    "timeout_s": 7,
    "using": "other",
}
# An enqueue rejects these options without the given companions.
COMPANIONS = {
    "expected_revision": {"on_conflict": OnConflict.REPLACE_IF_SCHEDULED},
    "debounce_limit": {"on_conflict": OnConflict.DEBOUNCE_OR_FOLLOW},
    "key_limit": {"key": "a"},
    "timezone": {"cron": "@daily"},
    "every": {"due": VALUES["due"]},
}
METHODS = [name for name in vars(TaskFunction) if name[0] != "_" and name != "options"]


def documented():
    page = (ROOT / "docs/reference/tasks.md").read_text()
    section = page.partition("### Options that each method reads")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| (`.*) \| (.*) \|$", section, re.MULTILINE)
    names = re.compile(r"`(\w+)`").findall
    return {method: set(names(options)) for methods, options in rows for method in names(methods)}


def keywords(function):
    found = inspect.signature(function).parameters.values()
    return {each.name for each in found if each.kind is each.KEYWORD_ONLY}


def test_every_method_and_option_is_classified():
    table = documented()
    assert table.keys() == {name.removesuffix("_async") for name in METHODS}
    assert VALUES.keys() == Options.__annotations__.keys() | keywords(TaskFunction.options)
    assert VALUES.keys() == set().union(*table.values())
    for method in ("enqueue", "reschedule", "cancel", "cancel_by_key"):
        assert keywords(getattr(Client, method)) & VALUES.keys() <= table[method]
    assert keywords(Client.enqueue) - {"expected_functions"} <= VALUES.keys()


def test_every_method_of_an_app_is_classified():
    with_options = {"task", "recurring", "enqueue_many"}
    without = {
        *("cancel_by_key", "cancel_by_key_on_commit", "arguments", "function_name", "close"),
        *("middleware", "on_error", "on_start", "on_stop", "worker"),
    }
    members = inspect.getmembers(App) + inspect.getmembers(AppGroup)
    found = {name for name, each in members if name[0] != "_" and callable(each)}
    assert {name.removesuffix("_async") for name in found} == with_options | without


class SentError(Exception):
    """Stops a method at its first request, and holds that request."""


class Recorder(Outbox):
    """Stands in for the connection, its client and the outbox."""

    address = ""

    def __getattr__(self, name):
        async def request(*args, **kwargs):
            raise SentError(name, args, kwargs)

        return request

    def call(self, request):
        return asyncio.run(request(self))

    async def call_async(self, request):
        return await request(self)

    def add(self, request, using):
        raise SentError(columns_of(request), using)

    async def add_async(self, request, using):
        self.add(request, using)

    def _databases(self):
        return []


@pytest.fixture(autouse=True)
def recording(monkeypatch):
    def on_commit(request, _connect, using, **_):
        raise SentError(request, using)

    monkeypatch.setattr(Connection, "override", Recorder())
    monkeypatch.setattr("ddq.app.transactions.on_commit", on_commit)


def effect(app, function, method):
    """Return the request that a method sends, or else the method's result."""
    try:
        if method == "prepare":
            return app.enqueue_many([function.prepare("a")])
        timeout = {"timeout_s": 0} if method.startswith("result") else {}
        result = getattr(function, method)("a", **timeout)
        return asyncio.run(result) if inspect.iscoroutine(result) else result
    except SentError as sent:
        return sent.args
    except ValueError as rejection:
        return str(rejection)


@pytest.mark.parametrize(
    ("method", "has_outbox"),
    [(each, True) for each in METHODS]
    + [(each, False) for each in METHODS if not each.endswith("on_commit_async")],
)
def test_a_method_reads_its_documented_options(method, has_outbox):
    app = App("shop", outbox=Recorder() if has_outbox else None)
    function = app.task(lambda text: text, name="echo", keep_result="result" in method)
    function = function.options(task_id="a")
    expected = documented()[method.removesuffix("_async")]
    read = set()
    for name, value in VALUES.items():
        base = function.options(**COMPANIONS.get(name, {})) if "key" in expected else function
        if effect(app, base.options(**{name: value}), method) != effect(app, base, method):
            read.add(name)
    assert read == (expected - {"timeout_s"} if has_outbox and "on_commit" in method else expected)


@pytest.mark.parametrize("name", [*OPTION_NAMES, "retry_policy"])
def test_an_option_of_a_decorator_reaches_calls_and_occurrences(app, name):
    options = COMPANIONS.get(name, {}) | {name: VALUES[name]}
    plain = app.task(**options)(lambda: None)
    recurring = app.recurring(every=HOUR, name="hourly", **options)(lambda: None)
    occurrence = app._series["hourly"].occurrence(VALUES["due"])
    tasks = plain.prepare().request.task, recurring.prepare().request.task, occurrence
    assert [getattr(task, name) for task in tasks] == [VALUES[name]] * 3
